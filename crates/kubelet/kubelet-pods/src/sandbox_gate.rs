//! Holds back new sandboxes while this node has one whose address the CNI plugin may have forgotten.
//!
//! After a restore the plugin can be reached before the pod informer has relisted, so the check reads the API itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cri::v1::{ListPodSandboxRequest, PodSandboxState};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kubelet_runtime::ipam::Ipam;
use podsync::{labels, pod as spec};
use tokio::time::{Instant, timeout};

use crate::manager::{ApiPodUids, Pods, key};
use crate::runtime_status::addresses;

const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long new sandboxes wait for an orphaned one to stop. It may belong to a force-deleted pod whose process cannot
/// be killed, which must not block the node forever.
const MAX_ORPHAN_WAIT: Duration = Duration::from_secs(300);

/// Fails with the reason if a sandbox for `pod` must not be created yet.
pub(crate) async fn check_sandbox_allowed(
    api: &kube::Client,
    cri: &cri::Client,
    node: &str,
    pods: &Pods,
    pod: &Pod,
) -> Result<(), String> {
    if spec::host_network(pod) || pods.ipam(cri).await.map_err(|it| it.to_string())?.is_none_or(|it| it == Ipam::Local)
    {
        return Ok(());
    }
    if spec::is_static(pod) && !pods.sources_are_ready() && list_node_pods(api, node).await.is_err() {
        // Static pods start without an API server. A plugin that needs one fails by itself.
        return Ok(());
    }
    pods.wait_for_sources().await;
    for entry in pods.all() {
        entry.wait_for_first_sync().await;
    }
    match mark_stale_sandboxes(api, node, pods).await {
        Err(_) if spec::is_static(pod) => {}
        Err(error) => return Err(format!("failed to check that the API knows this node's sandboxes: {error}")),
        Ok(uids) if !spec::is_static(pod) && !uids.contains(spec::uid(pod)) => {
            return Err("the pod no longer exists in the API".to_owned());
        }
        Ok(_) => {}
    }
    let stale = pods.all().into_iter().find(|entry| entry.sandbox.is_stale());
    let blocker = match stale {
        Some(entry) => Some(spec::name(&entry.desired().pod).to_owned()),
        None => find_orphan(cri, pods).await.map_err(|error| error.to_string())?,
    };
    // The blocking pod's name is only logged, because users of another namespace can read the event.
    blocker.map_or(Ok(()), |blocker| {
        tracing::info!(pod = spec::name(pod), blocker, "waiting for a sandbox that the API does not know to stop");
        Err("waiting for sandboxes that the API does not know to stop, because their IPs could be reused".to_owned())
    })
}

/// Marks the sandboxes that the API no longer knows. Concurrent callers share a pod list begun after their call.
async fn mark_stale_sandboxes(api: &kube::Client, node: &str, pods: &Pods) -> ApiPodUids {
    let state = &pods.network;
    let begun_before = state.audits.load(Ordering::SeqCst);
    let mut last = state.last_audit.lock().await;
    if let Some((_, outcome)) = last.as_ref().filter(|(number, _)| *number >= begun_before) {
        return outcome.clone();
    }
    let number = state.audits.fetch_add(1, Ordering::SeqCst);
    let tracked = Vec::from_iter(pods.all().into_iter().filter_map(|entry| Some((entry.sandbox.get()?, entry))));
    let outcome = list_node_pods(api, node).await.map(|listed| {
        for (tracked, entry) in tracked {
            let pod = entry.desired().pod;
            // A pod that was deleted by force is being killed, and its address is still allocated.
            let is_forced = pod.metadata.deletion_timestamp.is_some() && entry.desired().removed;
            if !is_forced && tracked.is_unknown_to_api(&pod, listed.get(&key(&pod))) {
                entry.sandbox.set_stale(&tracked);
                entry.wake();
            }
        }
        Arc::new(listed.values().map(|pod| spec::uid(pod).to_owned()).collect())
    });
    *last = Some((number, outcome.clone()));
    outcome
}

/// Reads the node's pods consistently, by namespace and name.
async fn list_node_pods(api: &kube::Client, node: &str) -> Result<BTreeMap<(String, String), Pod>, String> {
    let (api, params) = (Api::<Pod>::all(api.clone()), ListParams::default().fields(&format!("spec.nodeName={node}")));
    let listed = timeout(LIST_TIMEOUT, api.list(&params)).await.map_err(|error| error.to_string())?;
    Ok(listed.map_err(|error| error.to_string())?.items.into_iter().map(|pod| (key(&pod), pod)).collect())
}

/// Returns the ID of a ready sandbox that has an address but no pod. Housekeeping removes those.
async fn find_orphan(cri: &cri::Client, pods: &Pods) -> cri::Result<Option<String>> {
    let mut orphans = cri.list_pod_sandbox(ListPodSandboxRequest::default()).await?.items;
    orphans.retain(|sandbox| {
        let is_unknown = sandbox.labels.get(labels::POD_UID).is_some_and(|uid| pods.get(uid).is_none());
        is_unknown && sandbox.state() == PodSandboxState::SandboxReady
    });
    pods.network.orphans.lock().retain(|id, _| orphans.iter().any(|sandbox| sandbox.id == *id));
    let mut blocker = None;
    for sandbox in orphans {
        let since = *pods.network.orphans.lock().entry(sandbox.id.clone()).or_insert_with(Instant::now);
        if since.elapsed() < MAX_ORPHAN_WAIT && addresses(cri, &sandbox.id).await?.is_some_and(|ips| !ips.is_empty()) {
            blocker = Some(sandbox.id);
        }
    }
    Ok(blocker)
}

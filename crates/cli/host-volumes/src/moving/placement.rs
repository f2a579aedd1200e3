//! Asks the scheduler's filters whether pods could run on a node once their volumes are there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::meta;
use host_setup::rest::{Api, each};
use k8s_openapi::api::core::v1::{Namespace, Node};
use scheduling::labels::Labels;
use scheduling::profile::ProfileConfig;
use scheduling::{NodeInfo, PodInfo, Profile, Snapshot};
use serde_json::Value;

use super::pods;
use crate::objects::{self, decode};

/// Plugins whose inputs the snapshot lacks.
const SKIPPED_PLUGINS: [&str; 3] = ["DefaultPreemption", "DynamicResources", "NodeVolumeLimits"];

/// Returns, by node name, why one of `users` could not run there. `moving` are the PVCs that would be on that node.
/// `planned` are pods that are about to run on the named nodes.
pub fn unfit_nodes(
    api: &Api,
    nodes: &[Node],
    users: &[Value],
    moving: &BTreeSet<String>,
    planned: &[(String, Value)],
) -> anyhow::Result<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    if users.is_empty() {
        return Ok(found);
    }
    let (mut snapshot, mut config) = (snapshot(api, nodes, users)?, ProfileConfig::default());
    for (node, pod) in planned {
        let mut pod: k8s_openapi::api::core::v1::Pod = decode(pod)?;
        // The snapshot has the same pod on its old node.
        pod.metadata.uid = pod.metadata.uid.map(|uid| uid + "-planned");
        snapshot.add_pod(node, Arc::new(PodInfo::new(&pod)));
    }
    config.multi_point.disabled = SKIPPED_PLUGINS.map(str::to_owned).into();
    let profile = Profile::new(&config)?;
    for user in users {
        let (mut pod, mut staying) = (PodInfo::new(&decode(user)?), Vec::new());
        for key in objects::claims(user).filter(|key| !moving.contains(key)) {
            let Some((claim, volume)) = objects::bound_pvc_and_pv(api, &key)? else { continue };
            let name: Box<str> = claim.metadata.name.as_deref().unwrap_or_default().into();
            snapshot.storage.volumes.insert(api::volumes::volume_name(&claim).into(), Arc::new(volume));
            snapshot.storage.claims.insert((pod.namespace.clone(), name.clone()), Arc::new(claim));
            staying.push(name);
        }
        pod.claims = staying.into();
        for result in scheduling::explain::explain(&profile, &snapshot, &pod, None).nodes {
            let pinned = sets_node_name(user).then(|| "its template sets nodeName".to_owned());
            let reason = result.against.into_iter().map(|(_, why)| why).next().or(pinned);
            found.extend(
                reason.map(|why| (result.node.to_string(), format!("pod {} would not fit: {why}", pods::key(user)))),
            );
        }
    }
    Ok(found)
}

/// Binding a pod records no field manager, so one that owns the field set it at the pod's creation.
fn sets_node_name(pod: &Value) -> bool {
    each(&pod["metadata"]["managedFields"]).any(|entry| entry["fieldsV1"]["f:spec"].get("f:nodeName").is_some())
}

/// Returns the cluster without the pods in `users`.
fn snapshot(api: &Api, nodes: &[Node], users: &[Value]) -> anyhow::Result<Snapshot> {
    let mut snapshot = Snapshot::default();
    nodes.iter().for_each(|node| snapshot.set_node(NodeInfo::new(node)));
    for pod in api.list_paged("/api/v1/pods") {
        let pod = &pod?;
        let stays = !pods::is_finished(pod) && users.iter().all(|user| meta::uid(user) != meta::uid(pod));
        if let Some(node) = pods::node(pod).filter(|_| stays) {
            snapshot.add_pod(node, Arc::new(PodInfo::new(&decode(pod)?)));
        }
    }
    for Namespace { metadata, .. } in objects::list(api, "/api/v1/namespaces")? {
        snapshot
            .namespaces_mut()
            .insert(metadata.name.unwrap_or_default().into(), Labels::from(metadata.labels.as_ref()));
    }
    Ok(snapshot)
}

//! The attach/detach controller's event handlers. Nodes and volumes share one queue, with different key namespaces. A
//! volume's key is its unique name, so that two PVs of one disk cannot attach it to two nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::volumes::volume_name;
use client::Key;
use client::kube::api::ListParams;
use client::kube::{Api, Client};
use controllers::meta::Meta;
use controllers::volume::attach::{
    self, ClusterView, DetachState, NodeAttachments, ObservedState, unique_name, volumes_of,
};
use controllers::volume::metrics;
use controllers::{Failure, Plan, pods};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use parking_lot::Mutex;

use super::volume_binder::claim_key;
use super::{Built, Setup, built};
use crate::index::Index;
use crate::informers::{Caches, Object, Source};
use crate::work::{Controller, WorkQueue};

const NODE_KEYS: &str = "nodes";
const VOLUME_KEY_NAMESPACE: &str = "volumes";
/// How often to check an attachment whose PV is gone. Its deletion queues no volume.
const ORPHAN_RECHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct VolumeState {
    caches: Caches,
    /// Only pods that may need an attachment.
    pods_by_node: Index<Pod>,
    pods_by_claim: Index<Pod>,
    by_node: Index<VolumeAttachment>,
    by_volume: Index<VolumeAttachment>,
    /// PVs by their unique names.
    by_unique_name: Index<PersistentVolume>,
    /// Pods and attachments by the unique names of their inline volumes.
    inline_users: Index<Pod>,
    by_inline: Index<VolumeAttachment>,
    work: WorkQueue,
}

/// The VolumeAttachments that a plan detaches by force, and the pods that it was based on.
type ForcedDetaches = (Vec<String>, Vec<Arc<Pod>>);

struct AttachDetachController {
    state: VolumeState,
    may_force: bool,
    unneeded: Mutex<HashMap<Key, DetachState>>,
    forced: Mutex<HashMap<Key, ForcedDetaches>>,
}

pub fn build(setup: &mut Setup) -> Built {
    let (work, sources) = (setup.work_queue("attachdetach"), &mut *setup.informers);
    let state = VolumeState {
        caches: setup.caches.clone(),
        pods_by_node: Index::new(&mut sources.pods, |pod| {
            may_attach(pod).then(|| pods::node_name(pod).to_owned()).filter(|node| !node.is_empty())
        }),
        pods_by_claim: setup.indexes.pods_by_claim.clone(),
        by_node: Index::new(&mut sources.attachments, |of| Some(of.spec.node_name.clone())),
        by_volume: Index::new(&mut sources.attachments, |of| of.spec.source.persistent_volume_name.clone()),
        by_unique_name: Index::new(&mut sources.volumes, unique_name),
        inline_users: Index::new(&mut sources.pods, inline_volume_names),
        by_inline: Index::new(&mut sources.attachments, inline_volume_name),
        work: work.clone(),
    };
    let named = |name: &str| vec![name.to_owned()];
    state.on_volume_change(&mut sources.pods, |state, pod| {
        // Queue the node directly, because the pod's PVC or PV may already be gone.
        if may_attach(pod) && state.by_node.count(pods::node_name(pod)) > 0 {
            state.work.add(Key::new(NODE_KEYS, pods::node_name(pod)));
        }
        state.enqueue_volumes(inline_volume_names(pod));
        volumes_of(pod, state)
    });
    state.on_volume_change(&mut sources.claims, move |_, claim| named(volume_name(claim)));
    state.on_volume_change(&mut sources.volumes, move |_, volume| named(volume.name()));
    state.on_volume_change(&mut sources.drivers, |state, _| {
        state.enqueue_volumes(state.inline_users.bucket_keys());
        state.caches.volumes.list().iter().map(|of| of.name().to_owned()).collect()
    });
    state.on_volume_change(&mut sources.attachments, |state, of| {
        state.work.add(Key::new(NODE_KEYS, &of.spec.node_name));
        state.enqueue_volumes(inline_volume_name(of));
        Vec::from_iter(of.spec.source.persistent_volume_name.clone())
    });
    state.on_volume_change(&mut sources.nodes, |state, node| {
        state.work.add(Key::new(NODE_KEYS, node.name()));
        let pods = state.pods_on(node.name());
        state.enqueue_volumes(pods.iter().flat_map(|pod| inline_volume_names(pod)));
        pods.iter().flat_map(|pod| volumes_of(pod, state)).collect()
    });
    setup.samples.time_operation(&mut sources.attachments, metrics::attach_sample, |now| now.is_some());
    setup.samples.time_operation(&mut sources.attachments, metrics::detach_sample, |now| now.is_none());
    setup.samples.record_on_change(&mut sources.attachments, metrics::failure_samples);
    built(
        work,
        4,
        AttachDetachController {
            state,
            may_force: !setup.flags.disable_force_detach_on_timeout,
            unneeded: Mutex::default(),
            forced: Mutex::default(),
        },
    )
}

fn may_attach(pod: &Pod) -> bool {
    controllers::protection::pvc_names(pod).next().is_some() || attach::inline_volumes(pod).next().is_some()
}

fn inline_volume_names(pod: &Pod) -> Vec<String> {
    attach::inline_volumes(pod).filter_map(|volume| unique_name(&volume)).collect()
}

fn inline_volume_name(of: &VolumeAttachment) -> Option<String> {
    attach::inline_source(of).and_then(|volume| unique_name(&volume))
}

impl VolumeState {
    /// Queues volumes by their unique names, and the nodes to which they are attached as inline volumes.
    fn enqueue_volumes(&self, names: impl IntoIterator<Item = String>) {
        for name in names {
            self.work.add(Key::new(VOLUME_KEY_NAMESPACE, &name));
            self.by_inline.get(&name).iter().for_each(|of| self.work.add(Key::new(NODE_KEYS, &of.spec.node_name)));
        }
    }

    /// On each change, queues the PVs that `volumes` returns and the nodes to which they are attached.
    fn on_volume_change<K: Object>(
        &self,
        source: &mut Source<K>,
        volumes: impl Fn(&VolumeState, &K) -> Vec<String> + Send + Sync + 'static,
    ) {
        let state = self.clone();
        source.on_change(move |change| {
            for volume in volumes(&state, change.object()).iter().filter(|name| !name.is_empty()) {
                let name = state.volume(volume).and_then(|volume| unique_name(&volume));
                state.enqueue_volumes(name.clone());
                let by_unique_name =
                    name.iter().flat_map(|name| state.by_unique_name.get(name)).filter(|pv| pv.name() != volume);
                let attached =
                    by_unique_name.flat_map(|pv| state.by_volume.get(pv.name())).chain(state.by_volume.get(volume));
                attached.for_each(|of| state.work.add(Key::new(NODE_KEYS, &of.spec.node_name)));
            }
        });
    }
}

impl ClusterView for VolumeState {
    fn node(&self, name: &str) -> Option<Arc<Node>> {
        self.caches.nodes.get(&Key::new("", name))
    }

    fn pods_on(&self, node: &str) -> Vec<Arc<Pod>> {
        self.pods_by_node.get(node)
    }

    fn claim(&self, namespace: &str, name: &str) -> Option<Arc<PersistentVolumeClaim>> {
        self.caches.claims.get(&Key::new(namespace, name))
    }

    fn volume(&self, name: &str) -> Option<Arc<PersistentVolume>> {
        self.caches.volumes.get(&Key::new("", name))
    }

    fn driver(&self, name: &str) -> Option<Arc<CSIDriver>> {
        self.caches.drivers.get(&Key::new("", name))
    }
}

impl Controller for AttachDetachController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        if &*key.namespace == VOLUME_KEY_NAMESPACE {
            return self.plan_volume(&key.name, now);
        }
        let mut unneeded = self.unneeded.lock().remove(key).unwrap_or_default();
        let at = NodeAttachments {
            name: &key.name,
            attachments: &self.state.by_node.get(&key.name),
            may_force: self.may_force,
        };
        let pods = self.state.pods_on(&key.name);
        let plan = attach::plan_node(&at, &self.state, &mut unneeded, now);
        if !unneeded.forced_detaches().is_empty() {
            self.forced.lock().insert(key.clone(), (unneeded.forced_detaches().to_vec(), pods));
        }
        if !unneeded.is_empty() {
            self.unneeded.lock().insert(key.clone(), unneeded);
        }
        plan
    }

    fn confirm_plan(&self, key: &Key, _plan: &Plan, client: &Client) -> Option<BoxFuture<'static, bool>> {
        let (attachments, pods) = self.forced.lock().remove(key)?;
        let (node, client) = (key.name.clone(), client.clone());
        Some(Box::pin(async move {
            let is_current = has_no_other_pods(client, &node, &pods).await;
            if is_current {
                tracing::warn!(%node, ?attachments, "force detaching volumes that may still be mounted");
            }
            is_current
        }))
    }
}

/// Whether the API server confirms that the node's pods with attachable volumes are all among `known`.
async fn has_no_other_pods(client: Client, node: &str, known: &[Arc<Pod>]) -> bool {
    let live = Api::<Pod>::all(client).list(&ListParams::default().fields(&format!("spec.nodeName={node}"))).await;
    let is_new = |pod: &Pod| may_attach(pod) && known.iter().all(|it| it.uid() != pod.uid());
    live.inspect_err(|error| tracing::warn!(%error, node, "failed to list pods before a forced detach"))
        .is_ok_and(|live| !live.items.iter().any(is_new))
}

impl AttachDetachController {
    fn plan_volume(&self, name: &str, now: Timestamp) -> Plan {
        let state = &self.state;
        let by_unique_name = state.by_unique_name.get(name);
        let (mut users, mut attachments) = (state.inline_users.get(name), state.by_inline.get(name));
        users.retain(|pod| !pods::node_name(pod).is_empty());
        let inline =
            || attach::inline_volumes(users.first()?).find(|volume| unique_name(volume).as_deref() == Some(name));
        let Some(volume) = by_unique_name.first().cloned().or_else(inline) else {
            return Plan::default();
        };
        for pv in &by_unique_name {
            let claim = claim_key(pv).unwrap_or_default().to_string();
            let uses = |pod: &Arc<Pod>| volumes_of(pod, state).iter().any(|used| used == pv.name());
            users.extend(
                state.pods_by_claim.get(&claim).into_iter().filter(|pod| !pods::node_name(pod).is_empty() && uses(pod)),
            );
            attachments.extend(state.by_volume.get(pv.name()));
        }
        users.sort_by(|a, b| (a.created(), a.name()).cmp(&(b.created(), b.name())));
        let observed = ObservedState { volume: &volume, attachments: &attachments, users: &users };
        let mut plan = attach::plan_volume(&observed, state);
        if !plan.ops.is_empty() {
            // The disk may still be attached through a PV that has been deleted or replaced.
            let names = state.by_node.bucket_keys().into_iter().filter_map(|node| attach::attachment_on(name, &node));
            let orphans = names.filter(|name| attachments.iter().all(|of| of.name() != name));
            let mut all = Vec::from_iter(orphans.filter_map(|name| state.caches.attachments.get(&Key::new("", &name))));
            if !all.is_empty() {
                all.extend_from_slice(&attachments);
                plan = attach::plan_volume(&ObservedState { attachments: &all, ..observed }, state);
                plan.requeue(ORPHAN_RECHECK_INTERVAL);
            }
        }
        attach::report_timeouts(&observed, now, &mut plan);
        plan
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_forced_detach_waits_for_a_pod_that_is_not_cached() {
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        let pod = |uid: &str| json!({"metadata": {"name": "db-0", "uid": uid}, "spec": {"containers": [], "volumes": volumes}});
        let state = [Arc::new(serde_json::from_value(pod("old")).expect("a pod"))];
        for (code, live, expected) in [(200, "old", true), (200, "new", false), (500, "old", false)] {
            let (executor, _asked) = crate::testing::executor(code, json!({"metadata": {}, "items": [pod(live)]}));
            assert_eq!(has_no_other_pods(executor.client().clone(), "a", &state).await, expected, "{code} {live}");
        }
    }
}

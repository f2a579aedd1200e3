//! Applies informer events to the snapshot and the queue, and requeues the pods that an event may make schedulable.

use std::sync::Arc;
use std::time::Instant;

use api::workloads::PodGroup;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim};
use scheduling::devices::Devices;
use scheduling::key::Key;
use scheduling::labels::Labels;
use scheduling::storage::Storage;
use scheduling::{Event, NodeInfo, PodInfo};

use super::Core;
use crate::extender;
use crate::queue::State;

impl Core {
    /// Handles an added or updated pod. A finished pod is treated as deleted.
    pub fn pod_changed(&mut self, pod: Arc<PodInfo>, now: Instant) {
        if pod.finished {
            return self.pod_deleted(&pod, now);
        }
        self.update_group_member(&pod, !pod.terminating, now);
        if pod.node_name.is_empty() { self.pending_pod_changed(pod, now) } else { self.assigned_pod_changed(pod, now) }
    }

    fn pending_pod_changed(&mut self, pod: Arc<PodInfo>, now: Instant) {
        // A pod stays in the queue while it is being bound. It must be updated there, in case the binding fails.
        let is_bound = self.cache.contains(&pod.uid) && self.queue.get(&pod.uid).is_none();
        if self.profiles.get(&pod).is_none() || is_bound {
            return;
        }
        if pod.terminating {
            self.queue.remove(&pod.uid);
            self.release_node(&pod, now);
            self.metrics.update_queue_gauges(&mut self.queue);
            return;
        }
        let (started, gated) = (Instant::now(), self.is_gated(&pod));
        let status = if gated { "UnschedulableAndUnresolvable" } else { "Success" };
        self.metrics.record_extension_point("PreEnqueue", status, &pod.scheduler_name, started.elapsed());
        if !gated {
            self.restore_nomination(&pod);
        }
        let was_nominated = self.queue.get(&pod.uid).map(|old| !old.nominated_node.is_empty());
        // Requeue pods only once the status shows that this pod lost its nomination. If it were retried earlier, the
        // pending write that clears its old nomination would erase its new one.
        if was_nominated == Some(true) && pod.nominated_node.is_empty() {
            self.requeue(Event::AssignedPodDeleted(&pod), now);
        }
        // Retry the pod if its annotations changed, because extenders may read them and have no queueing hints.
        if self.queue.get(&pod.uid).is_some_and(|old| old.annotations != pod.annotations)
            && extender::any_interested(&self.extenders, &pod)
        {
            self.queue.force_retry(&pod.uid, now);
        }
        let event = if was_nominated.is_some() { "UnschedulablePodUpdate" } else { "UnschedulablePodAdd" };
        if let Some(place) = self.queue.add_or_update(pod, gated, now) {
            self.metrics.record_incoming_pods(event, &[place]);
        }
        self.metrics.update_queue_gauges(&mut self.queue);
    }

    fn assigned_pod_changed(&mut self, pod: Arc<PodInfo>, now: Instant) {
        self.queue.remove(&pod.uid);
        // Another client may have bound the pod to a node other than the reserved, nominated or assumed one.
        let is_other = |node: &str| *node != *pod.node_name;
        if let Some(node) = self.waiting_pods.remove(&mut self.snapshot, &pod.uid).filter(|node| is_other(node)) {
            self.binders.unreserve(&pod, &node, &self.metrics);
            self.requeue(Event::AssignedPodDeleted(&pod), now);
        }
        self.clear_nomination(&pod, Some(&pod.node_name), now);
        self.snapshot.remove_nomination(&pod.uid);
        if let Some(node) = self.cache.assumed_node(&pod.uid).filter(|node| is_other(node)) {
            self.binders.unreserve(&pod, node, &self.metrics);
        }
        match self.cache.add_bound(&mut self.snapshot, &pod, now) {
            // Nothing that plugins read has changed, as in most status updates from the kubelet.
            Some(old)
                if (&old.labels, old.terminating, &old.requests) == (&pod.labels, pod.terminating, &pod.requests) => {}
            Some(old) => self.requeue(Event::AssignedPodUpdated { old: &old, new: &pod }, now),
            None => self.requeue(Event::AssignedPodAdded(&pod), now),
        }
    }

    pub fn pod_deleted(&mut self, pod: &PodInfo, now: Instant) {
        self.queue.remove(&pod.uid);
        self.update_group_member(pod, false, now);
        self.release_node(pod, now);
        if let Some(node) = self.cache.assumed_node(&pod.uid).filter(|node| **node != *pod.node_name) {
            self.binders.unreserve(pod, node, &self.metrics);
        }
        match self.cache.remove(&mut self.snapshot, &pod.uid) {
            Some(removed) => self.requeue(Event::AssignedPodDeleted(&removed), now),
            None => self.metrics.update_queue_gauges(&mut self.queue),
        }
    }

    /// Handles an added or updated node.
    pub fn node_changed(&mut self, node: &NodeInfo, now: Instant) {
        let old = self.snapshot.node(&node.name).cloned();
        if old.as_ref().is_some_and(|old| old.has_same_node_fields(node)) {
            return;
        }
        self.snapshot.set_node(node.clone());
        let event = old.as_ref().map_or(Event::NodeAdded(node), |old| Event::NodeUpdated { old, new: node });
        if event.node_changed(|it| (&it.taints, it.unschedulable, &it.labels, &it.allocatable, &it.features)) {
            self.retry_nominated(&node.name, now);
        }
        self.requeue(event, now);
    }

    pub fn node_deleted(&mut self, name: &str, now: Instant) {
        // Reservations must not carry over to a new node with the same name.
        for uid in self.waiting_pods.uids_on(name) {
            self.waiting_pods.remove(&mut self.snapshot, &uid);
            if let Some(pod) = self.queue.get(&uid) {
                self.binders.unreserve(pod, name, &self.metrics);
            }
            self.queue.force_retry(&uid, now);
        }
        self.retry_nominated(name, now);
        self.snapshot.remove_node(name);
        self.requeue(Event::NodeDeleted, now);
    }

    pub fn namespace_changed(&mut self, name: &str, labels: &Labels, now: Instant) {
        let old = self.snapshot.namespaces_mut().insert(name.into(), labels.clone());
        if old.as_ref() != Some(labels) {
            self.requeue(Event::NamespaceLabelled { name, labels }, now);
        }
    }

    /// Handles a PVC event. `claim` is `None` for a deletion.
    pub fn claim_changed(&mut self, key: Key, claim: Option<Arc<PersistentVolumeClaim>>, now: Instant) {
        let (namespace, name) = &key;
        let provisioner_rejected_node = self.assumed_pvcs.update(&mut self.snapshot.storage, &key, claim);
        if provisioner_rejected_node {
            let uses_pvc = |pod: &Arc<PodInfo>| pod.namespace == *namespace && pod.claims.contains(name);
            self.waiting_pods.fail_provisioning(name, |uid| self.queue.get(uid).is_some_and(uses_pvc));
        }
        self.requeue(Event::ClaimChanged { namespace, name }, now);
    }

    /// Applies a change to PVs, StorageClasses or CSI objects.
    pub fn volumes_changed(&mut self, change: impl FnOnce(&mut Storage), now: Instant) {
        change(&mut self.snapshot.storage);
        self.requeue(Event::VolumesChanged, now);
    }

    /// Handles a ResourceClaim event. `claim` is `None` for a deletion.
    pub fn device_claim_changed(&mut self, key: &Key, claim: Option<Arc<ResourceClaim>>, now: Instant) {
        let freed = self.snapshot.devices.set_claim(key, claim);
        self.requeue(Event::DeviceClaimChanged { namespace: &key.0, name: &key.1, freed }, now);
    }

    /// Handles a DeviceClass event. `class` is `None` for a deletion.
    pub fn device_class_changed(&mut self, name: &str, class: Option<&DeviceClass>, now: Instant) {
        // A DeviceClass decides whether DRA serves an extended resource, which changes cached filter results.
        self.algorithm.clear_cache();
        self.devices_changed(|devices| devices.set_class(name, class), now);
    }

    /// Applies a change to ResourceSlices or DeviceClasses.
    pub fn devices_changed(&mut self, change: impl FnOnce(&mut Devices), now: Instant) {
        change(&mut self.snapshot.devices);
        self.requeue(Event::DevicesChanged, now);
    }

    /// Handles a PodGroup event. `object` is `None` for a deletion.
    pub fn group_changed(&mut self, key: Key, object: Option<Arc<PodGroup>>, now: Instant) {
        let Some(groups) = &mut self.groups else { return };
        let affected = groups.set_pod_group(key, object, &self.queue, now);
        self.update_gating(affected, now);
    }

    fn update_group_member(&mut self, pod: &PodInfo, is_member: bool, now: Instant) {
        let Some(groups) = self.groups.as_mut().filter(|_| pod.group.is_some()) else { return };
        let affected = groups.set_member(pod, is_member, &self.queue);
        self.update_gating(affected, now);
        let Some(groups) = &mut self.groups else { return };
        groups.check_nomination_later(pod, is_member);
        // The removed pod may have blocked its group. Retrying one member retries them all.
        if !is_member
            && let Some(uid) = groups.members(pod).find(|uid| self.queue.state(uid) == Some(State::Unschedulable))
        {
            self.queue.force_retry(uid, now);
        }
    }

    /// Gates or ungates the queued members of a pod group that has become incomplete or complete.
    fn update_gating(&mut self, members: Vec<Arc<PodInfo>>, now: Instant) {
        for pod in members {
            let gated = self.is_gated(&pod);
            if gated {
                if let Some(groups) = &mut self.groups {
                    groups.check_nomination_later(&pod, true);
                }
                self.release_node(&pod, now);
            } else {
                self.restore_nomination(&pod);
            }
            self.queue.add_or_update(pod, gated, now);
        }
        self.metrics.update_queue_gauges(&mut self.queue);
    }

    /// Whether a `preEnqueue` plugin or an incomplete pod group keeps the pod out of the active queue.
    fn is_gated(&self, pod: &PodInfo) -> bool {
        self.profiles.gating_plugin(pod).is_some()
            || self.groups.as_ref().is_some_and(|groups| groups.is_incomplete(pod))
    }

    /// Requeues each unschedulable pod for which a plugin that rejected it returns a positive queueing hint. Upstream
    /// calls this `MoveAllToActiveOrBackoffQueue`.
    pub(super) fn requeue(&mut self, event: Event<'_>, now: Instant) {
        // Most events are about assigned pods, and matter only to pod affinity and topology spread. They skip the scan
        // unless one of those plugins has rejected a pod.
        if !event.only_affects_pod_counting_plugins() || self.queue.has_pods_waiting_for_pods() {
            // The latency of queueing hints is measured for the first pod only.
            let mut timed = Some(&self.metrics);
            let is_victim = event.deleted_pod().is_some_and(|deleted| deleted.preempted);
            let places = self.queue.retry_matching(now, |pod, plugins, victims| {
                // A preemptor waits for the last of its victims. Retried earlier, it would evict again the victims
                // that the informer has not yet reported as terminating.
                if is_victim && victims.iter().any(|uid| self.cache.contains(uid)) {
                    return false;
                }
                let profile = self.profiles.get(pod);
                let hint = |plugin| profile.is_some_and(|profile| profile.queueing_hint(plugin, pod, event));
                plugins.is_empty()
                    || match timed.take() {
                        Some(metrics) => plugins.iter().any(|plugin| metrics.time_hint(plugin, event.name(), hint)),
                        None => plugins.iter().copied().any(hint),
                    }
            });
            self.metrics.record_incoming_pods(event.name(), &places);
        }
        self.metrics.update_queue_gauges(&mut self.queue);
    }
}

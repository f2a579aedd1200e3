//! Replacing the pods of older templates, within maxUnavailable or maxSurge.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::RollingUpdateDaemonSet;
use k8s_openapi::api::core::v1::Pod;

use super::{DaemonSetSync, placement};
use crate::meta::{Meta, Rounding, scaled_value};
use crate::pods;

/// The new and the old pod of one node, not counting terminating pods. Duplicates are removed by `sync_nodes` first.
struct NodePods<'a> {
    new: Option<&'a Arc<Pod>>,
    old: Option<&'a Arc<Pod>>,
}

impl<'a> DaemonSetSync<'a> {
    fn rolling_strategy(&self) -> Option<RollingUpdateDaemonSet> {
        let strategy = self.set.spec.update_strategy.clone().unwrap_or_default();
        (strategy.type_.as_deref() != Some("OnDelete")).then(|| strategy.rolling_update.unwrap_or_default())
    }

    pub(super) fn max_surge(&self) -> i32 {
        let surge = self.rolling_strategy().and_then(|rolling| rolling.max_surge);
        surge.map_or(0, |value| scaled_value(&value, self.desired, Rounding::Up))
    }

    fn max_unavailable(&self) -> i32 {
        let value = self.rolling_strategy().and_then(|rolling| rolling.max_unavailable);
        let count = value.map_or(1, |value| scaled_value(&value, self.desired, Rounding::Up));
        if count == 0 && self.max_surge() == 0 { 1 } else { count }
    }

    pub(super) fn rolling_update(&mut self) {
        if self.rolling_strategy().is_none() {
            return;
        }
        if self.max_surge() == 0 {
            return self.replace_without_surge();
        }
        let (irreplaceable, unready): (Vec<_>, Vec<_>) =
            self.irreplaceable_pods().into_iter().partition(|pod| pods::is_ready(pod));
        unready.into_iter().for_each(|pod| self.changes.delete(pod));
        let unavailable_on_tainted = self.unavailable_on_tainted();
        self.replace_with_surge(unavailable_on_tainted);
        let spare = if unavailable_on_tainted == 0 { self.surplus_available_nodes() } else { 0 };
        irreplaceable.into_iter().take(spare).for_each(|pod| self.changes.delete(pod));
    }

    /// Returns the old pods that cannot get a replacement because of a NoSchedule taint.
    fn irreplaceable_pods(&self) -> Vec<&'a Arc<Pod>> {
        let lone_old = self.on_tainted_nodes().filter_map(|pair| pair.old.filter(|_| pair.new.is_none()));
        lone_old.filter(|pod| pods::is_active(pod)).collect()
    }

    /// Counts the unavailable new pods on nodes with an untolerated NoSchedule taint. They count against maxSurge,
    /// because they may have broken their nodes, and the rollout would break the next one.
    fn unavailable_on_tainted(&self) -> i32 {
        self.on_tainted_nodes().filter_map(|pair| pair.new).map(|new| i32::from(!self.available(new))).sum()
    }

    fn on_tainted_nodes(&self) -> impl Iterator<Item = NodePods<'a>> {
        let tainted = placement::Eligibility { should_run: false, should_continue: true };
        let nodes = self.nodes.iter().filter(move |node| placement::eligibility(self.set, node) == tainted);
        nodes.filter_map(|node| self.new_and_old_pod(self.by_node.get(node.name())?))
    }

    /// Returns by how many the nodes with an available pod exceed the desired number.
    fn surplus_available_nodes(&self) -> usize {
        let serves =
            |pod: &Pod| !pod.deleting() && self.available(pod) && !self.changes.delete.contains_key(pod.name());
        let served = self.by_node.values().filter(|pods| pods.iter().any(|pod| serves(pod))).count();
        served.saturating_sub(usize::try_from(self.desired).unwrap_or_default())
    }

    fn new_and_old_pod(&self, pods: &[&'a Arc<Pod>]) -> Option<NodePods<'a>> {
        let (new, old): (Vec<&Arc<Pod>>, Vec<&Arc<Pod>>) =
            pods.iter().copied().filter(|pod| !pod.deleting()).partition(|pod| self.updated(pod));
        (new.len() <= 1 && old.len() <= 1).then(|| NodePods { new: new.first().copied(), old: old.first().copied() })
    }

    /// Deletes old pods: unready ones at once, others as far as maxUnavailable allows. A node with a terminating,
    /// missing or duplicate pod counts as unavailable. That includes nodes that are deleted or no longer eligible,
    /// because the rollout may have broken them.
    fn replace_without_surge(&mut self) {
        let empty = self.nodes.iter().filter(|node| !self.by_node.contains_key(node.name()));
        let missing: i32 = empty.map(|node| i32::from(placement::eligibility(self.set, node).should_run)).sum();
        let (mut unavailable, mut unready, mut candidates) = (missing, Vec::new(), Vec::new());
        for pods in self.by_node.values() {
            match self.new_and_old_pod(pods) {
                Some(NodePods { new: Some(new), old: None }) => {
                    unavailable += i32::from(!self.available(new));
                }
                Some(NodePods { new: None, old: Some(old) }) if pods::is_terminal(old) => {
                    // `sync_nodes` deletes finished pods, with a backoff.
                    unavailable += 1;
                }
                Some(NodePods { new: None, old: Some(old) }) if !pods::is_ready(old) => {
                    unavailable += 1;
                    unready.push(old);
                }
                Some(NodePods { new: None, old: Some(old) }) => candidates.push(old),
                _ => unavailable += 1,
            }
        }
        // A Ready pod gets traffic even before minReadySeconds, so it counts against the limit. Such pods go first.
        candidates.sort_by_key(|pod| self.available(pod));
        let budget = usize::try_from(self.max_unavailable() - unavailable).unwrap_or_default();
        unready.into_iter().chain(candidates.into_iter().take(budget)).for_each(|pod| self.changes.delete(pod));
    }

    /// Starts new pods beside the old ones. `sync_nodes` deletes an old pod once its replacement is available.
    fn replace_with_surge(&mut self, unavailable_on_tainted: i32) {
        let (mut surging, mut urgent, mut candidates) = (unavailable_on_tainted, Vec::new(), Vec::new());
        for node in self.nodes.iter().filter(|node| placement::eligibility(self.set, node).should_run) {
            let pods = self.by_node.get(node.name()).map(Vec::as_slice).unwrap_or_default();
            match self.new_and_old_pod(pods) {
                None => surging += 1,
                Some(NodePods { old: None, .. }) => {}
                Some(NodePods { new: Some(new), old: Some(_) }) => surging += i32::from(!self.available(new)),
                Some(NodePods { new: None, old: Some(old) }) if !pods::is_ready(old) => {
                    urgent.push(node.name().to_owned())
                }
                Some(NodePods { new: None, old: Some(_) }) => candidates.push(node.name().to_owned()),
            }
        }
        let budget = usize::try_from(self.max_surge() - surging).unwrap_or_default();
        self.changes.create.extend(urgent.into_iter().chain(candidates.into_iter().take(budget)));
    }
}

//! Pod counting and scaling, shared by ReplicaSets and ReplicationControllers.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use serde::Serialize;

use crate::meta::{Meta, Object};
use crate::metrics::DELETION_AGE;
use crate::plan::Plan;
use crate::selector::{self, Labels};
use crate::{pods, rejected_pods};

/// At most this many pods are created or deleted for one set at a time.
pub(crate) const BURST_REPLICAS: usize = 500;

/// The pod counts for the status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub replicas: i32,
    pub fully_labeled: i32,
    pub ready: i32,
    pub available: i32,
    pub terminating: i32,
}

/// The common fields of a ReplicaSet and a ReplicationController.
pub(crate) struct ReplicaSpec<'a, O> {
    pub owner: &'a O,
    pub replicas: i32,
    pub min_ready_seconds: i32,
    pub template: &'a PodTemplateSpec,
}

impl<O: Object + Serialize> ReplicaSpec<'_, O> {
    pub fn count(&self, pods: &[Arc<Pod>], now: jiff::Timestamp) -> Counts {
        let empty = Labels::new();
        let wanted = self.template.metadata.as_ref().and_then(|meta| meta.labels.as_ref()).unwrap_or(&empty);
        let mut counts = Counts::default();
        for pod in pods {
            counts.terminating += i32::from(pods::is_terminating(pod));
            if pods::is_active(pod) {
                counts.replicas += 1;
                counts.fully_labeled += i32::from(selector::contains(pod.meta().labels.as_ref(), wanted));
                counts.ready += i32::from(pods::is_ready(pod));
                counts.available += i32::from(pods::is_available(pod, self.min_ready_seconds, now));
            }
        }
        counts
    }

    /// Creates missing pods or deletes surplus ones. `related` are the pods of all sets with the same owner: pods on
    /// nodes with many of them are deleted first.
    pub fn scale(&self, owned: &[Arc<Pod>], related: &[Arc<Pod>], now: jiff::Timestamp, plan: &mut Plan) {
        let active: Vec<&Arc<Pod>> = owned.iter().filter(|pod| pods::is_active(pod)).collect();
        let wanted = usize::try_from(self.replicas).unwrap_or_default();
        if active.len() < wanted {
            let missing = (wanted - active.len()).min(BURST_REPLICAS);
            let create = pods::create(&pods::from_template(self.template, self.owner), self.owner);
            plan.ops.extend(std::iter::repeat_n(create, missing));
        } else if active.len() > wanted {
            let surplus = (active.len() - wanted).min(BURST_REPLICAS);
            let ranked = rank_for_deletion(active, related, now);
            let age =
                |pod: &Pod| pods::is_ready(pod).then(|| now.duration_since(pod.created()).as_secs_f64().max(0.001));
            let youngest = ranked.iter().filter_map(|pod| age(pod)).fold(f64::MAX, f64::min);
            let ratio = |pod: &Pod| age(pod).map(|age| DELETION_AGE.of(age / youngest));
            plan.ops.extend(
                ranked.into_iter().take(surplus).map(|pod| pods::delete(pod, self.owner).with_samples(ratio(pod))),
            );
        }
    }

    /// Whether missing pods must wait because kubelets rejected the last ones. If so, requeues the set. `all` includes
    /// the pods that have ended.
    pub(crate) fn requeue_if_backing_off(
        &self,
        all: &[Arc<Pod>],
        owned: &[Arc<Pod>],
        now: jiff::Timestamp,
        plan: &mut Plan,
    ) -> bool {
        let active = owned.iter().filter(|pod| pods::is_active(pod)).count();
        active < usize::try_from(self.replicas).unwrap_or_default()
            && rejected_pods::creation_delayed_until(self.owner.uid(), all, now)
                .inspect(|until| plan.requeue_at(*until, now))
                .is_some()
    }
}

/// Omits finished pods, which are neither adopted nor released. Adopting one would delete it with the set.
pub(crate) fn claimable_pods(all: &[Arc<Pod>]) -> Vec<Arc<Pod>> {
    all.iter().filter(|pod| !pods::is_terminal(pod)).cloned().collect()
}

fn rank_for_deletion<'a>(active: Vec<&'a Arc<Pod>>, related: &[Arc<Pod>], now: jiff::Timestamp) -> Vec<&'a Arc<Pod>> {
    let mut per_node: HashMap<&str, usize> = HashMap::new();
    for pod in related.iter().filter(|pod| pods::is_active(pod)) {
        *per_node.entry(pods::node_name(pod)).or_default() += 1;
    }
    let rank = |pod: &Pod| per_node.get(pods::node_name(pod)).copied().unwrap_or_default();
    let mut ranked = active;
    ranked.sort_by(|a, b| pods::deletion_order((a, rank(a)), (b, rank(b)), now));
    ranked
}

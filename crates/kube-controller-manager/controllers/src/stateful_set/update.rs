//! Rolling a StatefulSet to a new template, from the highest ordinal down to the partition.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSetSpec};
use k8s_openapi::api::core::v1::Pod;

use super::{Health, StatefulSetSync, identity};
use crate::meta::{Meta, Rounding, scaled_value};
use crate::plan::Plan;
use crate::revision::{self, HASH_LABEL};

pub fn max_unavailable(spec: &StatefulSetSpec) -> usize {
    let given =
        spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref()?.max_unavailable.as_ref());
    let count = given.map_or(1, |value| scaled_value(value, spec.replicas.unwrap_or(1), Rounding::Down));
    usize::try_from(count).unwrap_or_default().max(1)
}

impl StatefulSetSync<'_> {
    pub(super) fn is_rolling(&self) -> bool {
        self.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
    }

    fn rolling_strategy(&self) -> RollingUpdateStatefulSetStrategy {
        let strategy = self.spec.update_strategy.as_ref();
        strategy.and_then(|strategy| strategy.rolling_update.clone()).unwrap_or_default()
    }

    fn first_updated(&self) -> i32 {
        identity::ordinals(self.spec).start.saturating_add(self.rolling_strategy().partition.unwrap_or_default())
    }

    /// Without `rollingUpdate`, if N pods have the current revision, the lowest N ordinals are recreated with it. A
    /// parallel set is exempt, because it replaces broken pods out of order and would recreate them unchanged forever.
    fn stays_at_current_revision(&self, ordinal: i32) -> bool {
        let bare = self.spec.update_strategy.as_ref().is_some_and(|strategy| strategy.rolling_update.is_none());
        let current =
            self.replicas.values().filter(|pod| !pod.deleting() && pod.label(HASH_LABEL) == Some(self.current.name()));
        bare && self.ordered() && (identity::ordinals(self.spec).start..ordinal).len() < current.count()
    }

    /// Builds the pod of an ordinal. Below the partition, it gets the current revision instead of the update revision.
    pub(super) fn pod_for(&self, ordinal: i32) -> Pod {
        let old = self.is_rolling() && (ordinal < self.first_updated() || self.stays_at_current_revision(ordinal));
        let template = if old { revision::template_of(&self.current) } else { None };
        match template {
            Some(template) => identity::pod(self.set, &template, self.current.name(), ordinal),
            None => identity::pod(self.set, &self.spec.template, self.update.name(), ordinal),
        }
    }

    pub(super) fn rolling_update(&self, plan: &mut Plan) {
        if !self.is_rolling() {
            return;
        }
        let is_unavailable = |pod: &Pod| self.health(pod) != Health::Available;
        // Pods below the partition count as unavailable only if `maxUnavailable` is set.
        let all = identity::ordinals(self.spec);
        let first = if self.rolling_strategy().max_unavailable.is_some() { all.start } else { self.first_updated() };
        let counted = || self.replicas.range(first..).map(|(_, pod)| pod);
        let unavailable = counted().filter(|pod| is_unavailable(pod)).count();
        let missing = (first..all.end).len() - counted().count();
        let mut room = max_unavailable(self.spec).saturating_sub(unavailable + missing);
        let is_under_way = |pod: &&&Arc<Pod>| pod.deleting() || (self.is_updated(pod) && is_unavailable(pod));
        let under_way = missing + counted().filter(is_under_way).count();
        let serves = |pod: &Pod| matches!(self.health(pod), Health::Ready | Health::Available);
        let rolled = self.replicas.range(self.first_updated()..).rev().map(|(_, pod)| pod);
        let mut old = Vec::from_iter(rolled.filter(|pod| !self.is_updated(pod) && !pod.deleting()));
        // Unready old pods are replaced first, because that costs no availability. A pod that is ready but not yet
        // available counts as serving.
        old.sort_by_key(|pod| serves(pod));
        for pod in old.into_iter().take(max_unavailable(self.spec).saturating_sub(under_way)) {
            if serves(pod) {
                if room == 0 {
                    return;
                }
                room -= 1;
            }
            plan.push(self.delete_pod(pod));
        }
    }

    /// Whether the unready pod that blocks an ordered set should be replaced, because its template was undone or
    /// superseded. Upstream waits for it indefinitely. Parallel sets replace such pods in [`Self::rolling_update`].
    pub(super) fn is_left_by_abandoned_rollout(&self, ordinal: i32, pod: &Pod) -> bool {
        let (current, update) = (self.current.name(), self.update.name());
        let is_abandoned = pod.label(HASH_LABEL).is_some_and(|revision| revision != current && revision != update);
        // A new revision that may itself be broken must not spread to a pod that could recover.
        let is_failing = |other: &&Arc<Pod>| self.is_updated(other) && self.health(other) != Health::Available;
        is_abandoned
            && self.ordered()
            && self.is_rolling()
            && ordinal >= self.first_updated()
            && (current == update || !self.replicas.values().any(is_failing))
    }

    fn is_updated(&self, pod: &Arc<Pod>) -> bool {
        pod.label(HASH_LABEL) == Some(self.update.name())
    }
}

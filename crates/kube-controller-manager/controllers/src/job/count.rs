//! Counting terminated pods, each exactly once.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use k8s_openapi::api::batch::v1::UncountedTerminatedPods;
use k8s_openapi::api::core::v1::Pod;

use super::policy::{FailureAction, policy_sample};
use super::{JobSync, TRACKING_FINALIZER, indexes, is_untracked_and_deleted, remove_tracking_finalizer, to_i32};
use crate::meta::Meta;
use crate::plan::Target;
use crate::pods;

/// The maximum number of UIDs in `uncountedTerminatedPods`. Further pods wait for the next sync.
const MAX_UNCOUNTED: usize = 500;

impl JobSync<'_> {
    /// Step 3: moves uncounted pods that have lost their finalizer, or are gone, into the counters.
    pub(super) fn count_finalized_pods(&mut self) {
        let tracked: HashSet<&str> =
            self.pods.iter().filter(|pod| pod.has_finalizer(TRACKING_FINALIZER)).map(|pod| pod.uid()).collect();
        let [succeeded, failed] = [&mut self.uncounted_succeeded, &mut self.uncounted_failed]
            .map(|uids| to_i32(uids.extract_if(.., |uid| !tracked.contains(uid.as_str())).count()));
        if !self.is_indexed() && succeeded > 0 {
            *self.status.succeeded.get_or_insert_default() += succeeded;
        }
        if failed > 0 {
            *self.status.failed.get_or_insert_default() += failed;
        }
    }

    /// Step 1: adds newly terminated pods to the uncounted lists. Succeeded indexes are recorded directly, because that
    /// is idempotent.
    pub(super) fn collect_terminated(&mut self) {
        let recorded: Vec<String> = self.uncounted().into_iter().map(str::to_owned).collect();
        let fresh: Vec<Arc<Pod>> = self
            .pods
            .iter()
            .filter(|pod| pod.has_finalizer(TRACKING_FINALIZER) && !recorded.iter().any(|uid| uid == pod.uid()))
            .filter(|pod| pods::is_succeeded(pod) || self.counts_as_failed(pod))
            .cloned()
            .collect();
        for pod in fresh {
            let is_full = self.uncounted_failed.len() + self.uncounted_succeeded.len() >= MAX_UNCOUNTED;
            if is_full && !(self.is_indexed() && pods::is_succeeded(&pod)) {
                self.has_unrecorded |= !self.is_indexed();
            } else if !pods::is_succeeded(&pod) {
                if !self.is_ignored(&pod) {
                    self.uncounted_failed.insert(pod.uid().to_owned());
                }
            } else if !self.is_indexed() {
                self.uncounted_succeeded.insert(pod.uid().to_owned());
            } else if let Some(index) = indexes::of_pod(&pod).filter(|index| Some(*index) < self.completions()) {
                self.succeeded_indexes.insert(index);
            }
        }
        if self.is_indexed() {
            self.status.succeeded = Some(to_i32(self.succeeded_indexes.len())).filter(|count| *count > 0);
            let text = indexes::format(&self.succeeded_indexes);
            self.status.completed_indexes = (!text.is_empty()).then_some(text);
            self.record_failed_indexes();
        }
    }

    /// A terminating pod counts as failed, unless `podReplacementPolicy` is `Failed`.
    pub(super) fn counts_as_failed(&self, pod: &Pod) -> bool {
        let only_failed = self.spec.pod_replacement_policy.as_deref() == Some("Failed");
        !is_untracked_and_deleted(pod)
            && (pods::is_failed(pod) || pod.deleting() && !only_failed && !pods::is_succeeded(pod))
    }

    /// Whether the pod failure policy ignores the pod, or its index is out of range.
    fn is_ignored(&self, pod: &Pod) -> bool {
        self.failure_action(pod) == FailureAction::Ignore
            || self.is_indexed() && indexes::of_pod(pod).is_none_or(|index| Some(index) >= self.completions())
    }

    /// Counts the remaining pods of a failed Job as failed, however they terminate.
    pub(super) fn fail_remaining_pods(&mut self) {
        let recorded = self.uncounted();
        let rest = self.pods.iter().filter(|pod| pod.has_finalizer(TRACKING_FINALIZER) && !pods::is_terminal(pod));
        let rest = rest.map(|pod| pod.uid()).filter(|uid| !recorded.contains(uid));
        let rest = Vec::from_iter(rest.take(MAX_UNCOUNTED.saturating_sub(recorded.len())).map(str::to_owned));
        self.uncounted_failed.extend(rest);
    }

    pub(super) fn store_uncounted(&mut self) {
        let list = |uids: &BTreeSet<String>| (!uids.is_empty()).then(|| uids.iter().cloned().collect::<Vec<_>>());
        self.status.uncounted_terminated_pods = Some(UncountedTerminatedPods {
            succeeded: list(&self.uncounted_succeeded),
            failed: list(&self.uncounted_failed),
        });
    }

    /// Step 2: removes the finalizers of the recorded pods, after the status update that records them.
    pub(super) fn remove_recorded_finalizers(&mut self) {
        let recorded = self.uncounted();
        let latest =
            if self.is_outcome_decided() || self.job.deleting() { BTreeMap::new() } else { self.latest_failures() };
        let release = |pod: &&Arc<Pod>| {
            let ignored = self.counts_as_failed(pod) && self.is_ignored(pod);
            let by_index = self.is_indexed()
                && pods::is_succeeded(pod)
                && indexes::of_pod(pod)
                    .is_none_or(|index| self.succeeded_indexes.contains(&index) || Some(index) >= self.completions());
            let is_unneeded =
                (self.job.deleting() || self.condition("SuccessCriteriaMet").is_some()) && !pods::is_terminal(pod);
            let counted = recorded.contains(pod.uid()) || by_index || ignored || is_unneeded;
            pod.has_finalizer(TRACKING_FINALIZER) && counted && latest.values().all(|kept| kept.uid() != pod.uid())
        };
        let policy = self.spec.pod_failure_policy.as_ref();
        let remove_finalizer = |pod: &Pod| {
            remove_tracking_finalizer(pod)
                .independent()
                .depending_on([Target::of(self.job)])
                .with_samples(policy_sample(policy, pod))
        };
        let ops: Vec<_> = self.pods.iter().filter(release).map(|pod| remove_finalizer(pod)).collect();
        self.plan.ops.extend(ops);
    }
}

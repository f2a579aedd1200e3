//! `backoffLimitPerIndex` (KEP-3850). An index's failure count is an annotation of its latest pod, so a failed pod
//! keeps its finalizer until its replacement exists.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::manage::{backoff, finished_at};
use super::policy::FailureAction;
use super::{JobSync, TRACKING_FINALIZER, indexes, to_i32};
use crate::meta::Meta;

const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

fn annotated_count(pod: &Pod, annotation: &str) -> i32 {
    pod.annotation(annotation).and_then(|text| text.parse().ok()).unwrap_or_default()
}

impl JobSync<'_> {
    /// Records the indexes that will not be retried.
    pub(super) fn record_failed_indexes(&mut self) {
        let Some(limit) = self.spec.backoff_limit_per_index else { return };
        let is_exhausted = |pod: &&Arc<Pod>| {
            pod.has_finalizer(TRACKING_FINALIZER)
                && self.counts_as_failed(pod)
                && match self.failure_action(pod) {
                    FailureAction::FailIndex => true,
                    FailureAction::Ignore => false,
                    FailureAction::Count | FailureAction::FailJob(_) => annotated_count(pod, FAILURE_COUNT) >= limit,
                }
        };
        let failed: Vec<i32> = self.pods.iter().filter(is_exhausted).filter_map(|pod| indexes::of_pod(pod)).collect();
        let known = |index: &i32| Some(*index) < self.completions() && !self.succeeded_indexes.contains(index);
        let failed: Vec<i32> = failed.into_iter().filter(known).collect();
        self.failed_indexes.extend(failed);
        // A terminating pod that counted as failed may still succeed, and an index must not be in both lists.
        self.failed_indexes.retain(|index| !self.succeeded_indexes.contains(index));
        self.status.failed_indexes = Some(indexes::format(&self.failed_indexes));
    }

    /// Returns the reason and message if failed indexes make the Job fail.
    pub(super) fn failed_indexes_reason(&self) -> Option<(&'static str, String)> {
        let failed = to_i32(self.failed_indexes.len());
        if self.spec.max_failed_indexes.is_some_and(|most| failed > most) {
            let why = "Job has exceeded the specified maximal number of failed indexes";
            return Some(("MaxFailedIndexesExceeded", why.to_owned()));
        }
        let done = Some(failed + self.succeeded()) >= self.completions();
        (failed > 0 && done).then(|| ("FailedIndexes", "Job has failed indexes".to_owned()))
    }

    /// Returns the latest failed pod of each unfinished index that has no active pod.
    pub(super) fn latest_failures(&self) -> BTreeMap<i32, &Arc<Pod>> {
        let mut latest: BTreeMap<i32, &Arc<Pod>> = BTreeMap::new();
        if self.spec.backoff_limit_per_index.is_none() {
            return latest;
        }
        let busy: HashSet<i32> = self.active().filter_map(|pod| indexes::of_pod(pod)).collect();
        let is_finished = |index: i32| {
            Some(index) >= self.completions()
                || self.succeeded_indexes.contains(&index)
                || self.failed_indexes.contains(&index)
        };
        let tries = |pod: &Pod| annotated_count(pod, FAILURE_COUNT) + annotated_count(pod, IGNORED_FAILURE_COUNT);
        for pod in self.pods.iter().filter(|pod| self.counts_as_failed(pod)) {
            let Some(index) = indexes::of_pod(pod).filter(|index| !busy.contains(index) && !is_finished(*index)) else {
                continue;
            };
            if latest.get(&index).is_none_or(|known| tries(known) <= tries(pod)) {
                latest.insert(index, pod);
            }
        }
        latest
    }

    /// Returns when the replacement of a failed pod may start.
    pub(super) fn retry_time(&self, failed: &Pod) -> Timestamp {
        let tries = annotated_count(failed, FAILURE_COUNT) + annotated_count(failed, IGNORED_FAILURE_COUNT) + 1;
        backoff(finished_at(failed), usize::try_from(tries).unwrap_or_default())
    }

    /// Annotates a new pod with the failure counts of its index.
    pub(super) fn annotate_failure_counts(&self, pod: &mut Pod, failed: Option<&Pod>) {
        if self.spec.backoff_limit_per_index.is_none() {
            return;
        }
        let before = failed.map_or((0, 0), |failed| {
            let ignored = self.failure_action(failed) == FailureAction::Ignore;
            (
                annotated_count(failed, FAILURE_COUNT) + i32::from(!ignored),
                annotated_count(failed, IGNORED_FAILURE_COUNT) + i32::from(ignored),
            )
        });
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(FAILURE_COUNT.to_owned(), before.0.to_string());
        if before.1 > 0 {
            annotations.insert(IGNORED_FAILURE_COUNT.to_owned(), before.1.to_string());
        }
    }
}

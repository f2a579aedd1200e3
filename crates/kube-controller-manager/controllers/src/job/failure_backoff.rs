//! The backoff after a Job's pod failures since its last success. The failures are kept in memory, because counted pods
//! may be deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::manage::{backoff, finished_at};
use crate::meta::Meta;
use crate::pods;

/// The number of failures at which the backoff reaches its maximum.
const MAX_FAILURES: usize = 7;

/// The caller keeps one per Job. After a restart, it is rebuilt from the remaining pods.
#[derive(Debug, Default)]
pub struct FailureBackoff {
    success: Option<Timestamp>,
    /// The failure times by pod UID.
    failures: BTreeMap<String, Timestamp>,
}

impl FailureBackoff {
    pub(super) fn record(&mut self, pods: &[Arc<Pod>], has_failed: impl Fn(&Pod) -> bool) {
        let successes = pods.iter().filter(|pod| pods::is_succeeded(pod)).map(|pod| finished_at(pod));
        self.success = self.success.max(successes.max());
        let failed = pods.iter().filter(|pod| has_failed(pod));
        self.failures.extend(failed.map(|pod| (pod.uid().to_owned(), finished_at(pod))));
        let mut times: Vec<Timestamp> = self.failures.values().copied().collect();
        times.sort_unstable();
        let oldest = times.iter().rev().nth(MAX_FAILURES - 1).copied();
        self.failures.retain(|_, at| Some(*at) > self.success && Some(*at) >= oldest);
    }

    /// Returns the time before which no pod may be created.
    pub(super) fn backoff_until(&self) -> Option<Timestamp> {
        Some(backoff(*self.failures.values().max()?, self.failures.len()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, object};

    fn ended(phase: &str, second: i64) -> Arc<Pod> {
        let state = json!({"terminated": {"exitCode": 1, "finishedAt": at(second)}});
        let container =
            json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
        let status = json!({"phase": phase, "containerStatuses": [container]});
        Arc::new(object(json!({"metadata": {"uid": second.to_string()}, "status": status})))
    }

    #[test]
    fn failures_count_when_their_pods_are_gone_until_a_success() {
        let mut failures = FailureBackoff::default();
        for (second, wait) in (1..).zip([10, 20, 40, 80, 160, 320, 600, 600, 600]) {
            failures.record(&[ended("Failed", second)], pods::is_failed);
            failures.record(&[ended("Failed", second)], pods::is_failed);
            assert_eq!(failures.backoff_until(), Some(at(second + wait)));
        }
        assert_eq!(failures.failures.len(), MAX_FAILURES);
        failures.record(&[ended("Succeeded", 20)], pods::is_failed);
        failures.record(&[ended("Failed", 9)], pods::is_failed);
        assert_eq!(failures.backoff_until(), None);
    }
}

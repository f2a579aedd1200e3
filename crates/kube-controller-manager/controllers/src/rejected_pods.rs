//! Delays the replacement of pods that a kubelet rejected at admission.
//!
//! The replacement is likely to be rejected too, within milliseconds. The delays follow from the pods alone, so they
//! survive a restart of the controller. DaemonSets and Jobs have a backoff for all failed pods instead.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::meta::{Meta, after_seconds};
use crate::pods;

/// How the status message of a rejected pod begins, with our kubelet and upstream's.
const MESSAGE_PREFIX: &str = "Pod was rejected";
/// The delay doubles from 1 s to 64 s.
const MAX_DOUBLINGS: usize = 6;
/// Older rejections do not lengthen the delay.
const WINDOW_SECONDS: i64 = 600;
/// A StatefulSet deletes each rejected pod, so it has no history to count.
const STATEFUL_SET_DELAY_SECONDS: i64 = 5;

fn is_rejected(pod: &Pod) -> bool {
    let message = pod.status.as_ref().and_then(|status| status.message.as_deref());
    pods::is_failed(pod) && message.is_some_and(|message| message.starts_with(MESSAGE_PREFIX))
}

/// Returns the time before which the set with the UID `owner` must create no pods, if that is in the future.
///
/// Pods that were created in the same second count as one attempt. A newer pod that runs resets the delay.
pub(crate) fn creation_delayed_until(owner: &str, all: &[Arc<Pod>], now: Timestamp) -> Option<Timestamp> {
    let owned = || all.iter().filter(|pod| pod.controlled_by(owner));
    let running = owned().filter(|pod| pods::phase(pod) == "Running").map(|pod| pod.created());
    let since = running.fold(after_seconds(now, -WINDOW_SECONDS), Timestamp::max);
    let rejected = owned().filter(|pod| is_rejected(pod)).map(|pod| pod.created());
    let attempts: BTreeSet<Timestamp> = rejected.filter(|created| *created >= since).collect();
    let last = *attempts.last()?;
    Some(after_seconds(last, 1 << (attempts.len() - 1).min(MAX_DOUBLINGS))).filter(|until| *until > now)
}

/// Returns the time before which a StatefulSet must not replace `pod`, if that is in the future.
pub(crate) fn replacement_delayed_until(pod: &Pod, now: Timestamp) -> Option<Timestamp> {
    Some(after_seconds(pod.created(), STATEFUL_SET_DELAY_SECONDS)).filter(|until| is_rejected(pod) && *until > now)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::meta::time;
    use crate::testing::{at, object, writes};
    use crate::{Plan, replica_set, replication_controller, stateful_set};

    fn pod(owner: &str, phase: &str, message: &str, created: i64) -> Arc<Pod> {
        let mut pod = Pod::clone(&crate::testing::pod("set-0", owner, json!({"a": "b"}), phase, false));
        pod.metadata.creation_timestamp = Some(time(at(created)));
        pod.status.get_or_insert_default().message = Some(message.into());
        Arc::new(pod)
    }

    fn rejected(created: i64) -> Arc<Pod> {
        pod("u", "Failed", "Pod was rejected: Pod was rejected as the node is shutting down.", created)
    }

    fn set<K: serde::de::DeserializeOwned>(selector: serde_json::Value) -> K {
        object(json!({
            "metadata": {"name": "set", "namespace": "ns", "uid": "u"},
            "spec": {"replicas": 1, "selector": selector,
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}},
        }))
    }

    /// Rejects each pod at once for 200 s, and returns the seconds at which the controller created one.
    fn creations(plan: impl Fn(&[Arc<Pod>], Timestamp) -> Plan) -> Vec<i64> {
        let (mut seconds, mut now) = (Vec::new(), 0);
        while now < 200 && seconds.len() < 100 {
            let plan = plan(&Vec::from_iter(seconds.iter().copied().map(rejected)), at(now));
            if writes(&plan).is_empty() {
                now += i64::try_from(plan.requeue_after.expect("a retry").as_secs()).expect("small");
            } else {
                seconds.push(now);
            }
        }
        seconds
    }

    #[test]
    fn replica_sets_and_replication_controllers_back_off() {
        let (set, controller) = (&set(json!({"matchLabels": {"a": "b"}})), &set(json!({"a": "b"})));
        let expected = [0, 1, 3, 7, 15, 31, 63, 127, 191];
        let of_set = creations(|pods, now| {
            replica_set::plan(&replica_set::Observed { set, pods, related: pods, failure: None }, now)
        });
        assert_eq!(of_set, expected);
        let of_controller = creations(|pods, now| {
            replication_controller::plan(&replication_controller::Observed { controller, pods, failure: None }, now)
        });
        assert_eq!(of_controller, expected);
    }

    #[test]
    fn only_recent_attempts_of_the_same_set_count() {
        let until = |pods: &[Arc<Pod>]| creation_delayed_until("u", pods, at(1000)).map(Timestamp::as_second);
        assert_eq!(until(&[rejected(998), rejected(999), rejected(1000)]), Some(1004));
        assert_eq!(until(&[rejected(1000), rejected(1000), rejected(1000)]), Some(1001));
        assert_eq!(until(&[rejected(1), rejected(2), rejected(1000)]), Some(1001));
        assert_eq!(until(&[rejected(997), rejected(998), pod("u", "Running", "", 999)]), None);
        assert_eq!(until(&[pod("u", "Failed", "The node was low on resource: memory.", 1000)]), None);
        assert_eq!(until(&[pod("other", "Failed", MESSAGE_PREFIX, 1000)]), None);
    }

    #[test]
    fn a_stateful_set_waits_before_it_replaces_a_rejected_pod() {
        let (set, pods) = (&set(json!({"matchLabels": {"a": "b"}})), &[rejected(1000)]);
        let observed = stateful_set::Observed { set, pods, revisions: &[], name_taken: &|_| false, claims: &[] };
        let deletes = |plan: &Plan| writes(plan).contains(&"delete pods/set-0".to_owned());
        let early = stateful_set::plan(&observed, at(1001));
        assert_eq!((deletes(&early), early.requeue_after.map(|after| after.as_secs())), (false, Some(4)));
        assert!(deletes(&stateful_set::plan(&observed, at(1005))));
    }
}

//! Delays the replacement of pods that a kubelet rejected at admission.
//!
//! The replacement is likely to be rejected too, within milliseconds. The delays follow from the pods alone, so they
//! survive a restart of the controller. DaemonSets and Jobs have a backoff for all failed pods instead.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::meta::{Meta, after_seconds, delay_end, is_from_wrong_clock};
use crate::pods;

/// The start of a rejected pod's status message, which is the same with our kubelet and upstream's.
const MESSAGE_PREFIX: &str = "Pod was rejected";
/// The delay doubles from 1 s to 64 s.
const MAX_BACKOFF_DOUBLINGS: usize = 6;
/// Older rejections do not lengthen the delay.
const REJECTION_WINDOW_SECONDS: i64 = 600;
/// The fixed delay for StatefulSets, which delete each rejected pod and so have no rejections to count.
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
    let since = running.fold(after_seconds(now, -REJECTION_WINDOW_SECONDS), Timestamp::max);
    let rejected = owned().filter(|pod| is_rejected(pod)).map(|pod| pod.created());
    let attempts: BTreeSet<Timestamp> =
        rejected.filter(|created| *created >= since && !is_from_wrong_clock(*created, now)).collect();
    let last = *attempts.last()?;
    Some(after_seconds(last, 1 << (attempts.len() - 1).min(MAX_BACKOFF_DOUBLINGS))).filter(|until| *until > now)
}

/// Returns the time before which a StatefulSet must not replace `pod`, if that is in the future.
pub(crate) fn replacement_delayed_until(pod: &Pod, now: Timestamp) -> Option<Timestamp> {
    Some(delay_end(pod.created(), STATEFUL_SET_DELAY_SECONDS, now)).filter(|until| is_rejected(pod) && *until > now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, pod_with_message as pod, rejected};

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
}

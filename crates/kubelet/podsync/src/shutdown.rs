//! The order and grace periods in which pods terminate at graceful node shutdown.
//! <https://kubernetes.io/docs/concepts/cluster-administration/node-shutdown/>

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::reason::Reason;
use crate::victim::CRITICAL_PRIORITY;

pub(crate) const TERMINATED: &str = "Terminated";

/// The grace period of the pods from this priority up to the next period's. The lowest period also covers all below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Period {
    pub priority: i32,
    pub shutdown_grace_period_seconds: u32,
}

/// Returns the periods, lowest priority first, from either form of configuration. Empty if graceful shutdown is off.
pub fn periods(total: Duration, critical: Duration, by_priority: &[Period]) -> Result<Vec<Period>, &'static str> {
    let period = |priority, time: Duration| Period {
        priority,
        shutdown_grace_period_seconds: time.as_secs().try_into().unwrap_or(u32::MAX),
    };
    let rest = total
        .checked_sub(critical)
        .ok_or("shutdownGracePeriodCriticalPods: must not be more than shutdownGracePeriod")?;
    let mut all = match (total.is_zero(), by_priority) {
        (true, given) => given.to_vec(),
        (false, []) => vec![period(0, rest), period(CRITICAL_PRIORITY, critical)],
        (false, _) => return Err("shutdownGracePeriodByPodPriority: cannot be set together with shutdownGracePeriod"),
    };
    all.sort_by_key(|period| period.priority);
    Ok(all)
}

/// Returns the index of the period that the pod belongs to.
pub fn period_index(periods: &[Period], pod: &Pod) -> usize {
    let priority = crate::pod::priority(pod);
    periods.partition_point(|period| period.priority <= priority).saturating_sub(1)
}

pub fn termination_reason() -> Reason {
    Reason::new(TERMINATED, "Pod was terminated in response to imminent node shutdown.")
}

pub fn rejection_reason() -> Reason {
    Reason::new("NodeShutdown", "Pod was rejected as the node is shutting down.")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod_of;

    #[test]
    fn critical_pods_terminate_last_in_their_own_period() {
        let seconds = Duration::from_secs;
        let two = periods(seconds(30), seconds(10), &[]).expect("valid");
        assert_eq!(two.iter().map(|period| period.shutdown_grace_period_seconds).collect::<Vec<_>>(), [20, 10]);
        let turns = [-5, CRITICAL_PRIORITY - 1, CRITICAL_PRIORITY]
            .map(|priority| period_index(&two, &pod_of(json!({"priority": priority, "containers": []}))));
        assert_eq!(turns, [0, 0, 1]);
        assert_eq!(periods(Duration::ZERO, Duration::ZERO, &[two[1], two[0]]), Ok(two.clone()));
        assert!(periods(seconds(5), seconds(10), &[]).is_err() && periods(seconds(5), seconds(1), &two).is_err());
    }
}

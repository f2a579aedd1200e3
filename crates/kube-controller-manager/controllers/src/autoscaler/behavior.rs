//! `spec.behavior`: the stabilization windows, and the policies that limit the change in replicas per period.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerBehavior};

const DEFAULT_SCALE_DOWN_WINDOW_SECONDS: i32 = 300;

/// The recent recommendations and scale events of one HPA.
#[derive(Clone, Debug, Default)]
pub struct ScaleHistory {
    recommended: Vec<(Timestamp, i32)>,
    /// Changes of the replica count, negative for a scale-down.
    changes: Vec<(Timestamp, i32)>,
    /// The scale-down stabilization window in seconds, for HPAs that set none. Defaults to five minutes.
    down_window: Option<i32>,
}

const MAX_HISTORY_AGE: SignedDuration = SignedDuration::from_hours(1);

fn policy(kind: &str, value: i32) -> HPAScalingPolicy {
    HPAScalingPolicy { period_seconds: 15, type_: kind.to_owned(), value }
}

/// Fills in the default stabilization window and policies.
fn rules_with_defaults(given: Option<&HPAScalingRules>, up: bool, window: i32) -> HPAScalingRules {
    let mut rules = given.cloned().unwrap_or_default();
    rules.stabilization_window_seconds.get_or_insert(window);
    if rules.policies.as_ref().is_none_or(Vec::is_empty) {
        let mut policies = vec![policy("Percent", 100)];
        if up {
            policies.push(policy("Pods", 4));
        }
        rules.policies = Some(policies);
    }
    rules
}

fn seconds_before(now: Timestamp, seconds: i32) -> Timestamp {
    now - SignedDuration::from_secs(seconds.into())
}

impl ScaleHistory {
    pub fn new(down_window: std::time::Duration) -> Self {
        Self { down_window: down_window.as_secs().try_into().ok(), ..Self::default() }
    }

    /// Returns the replica count that the policies allow, and the stabilized recommendation before that limit.
    pub(super) fn apply_behavior(
        &mut self,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        current: i32,
        wanted: i32,
        now: Timestamp,
    ) -> (i32, i32) {
        let up = rules_with_defaults(behavior.and_then(|behavior| behavior.scale_up.as_ref()), true, 0);
        let down = rules_with_defaults(
            behavior.and_then(|behavior| behavior.scale_down.as_ref()),
            false,
            self.down_window.unwrap_or(DEFAULT_SCALE_DOWN_WINDOW_SECONDS),
        );
        // Recommendations from before the controller started are unknown, so the current count is used instead.
        if self.recommended.is_empty() {
            self.recommended.push((now, current));
        }
        let oldest = seconds_before(now, self.down_window.unwrap_or(DEFAULT_SCALE_DOWN_WINDOW_SECONDS))
            .min(now - MAX_HISTORY_AGE);
        self.recommended.retain(|(at, _)| *at > oldest);
        self.changes.retain(|(at, _)| *at > now - MAX_HISTORY_AGE);
        let within = |rules: &HPAScalingRules| {
            let from = seconds_before(now, rules.stabilization_window_seconds.unwrap_or_default());
            self.recommended.iter().filter(move |(at, _)| *at > from).map(|(_, replicas)| *replicas)
        };
        let least = within(&up).chain([wanted]).min().unwrap_or(wanted);
        let most = within(&down).chain([wanted]).max().unwrap_or(wanted);
        let recommended = if behavior.is_none() { most } else { current.clamp(least, most) };
        self.recommended.push((now, wanted));
        let bounded = match recommended {
            // Without `spec.behavior`, each sync may at most double the count, or raise it to 4.
            recommended if recommended > current && behavior.is_none() => {
                recommended.min(current.saturating_mul(2).max(4))
            }
            recommended if recommended > current => recommended.min(self.policy_limit(&up, current, true, now)),
            recommended => recommended.max(self.policy_limit(&down, current, false, now)),
        };
        (bounded, recommended)
    }

    pub(super) fn record_scale(&mut self, change: i32, now: Timestamp) {
        self.changes.push((now, change));
    }

    /// Returns the highest replica count that the policies allow if `up`, and otherwise the lowest.
    fn policy_limit(&self, rules: &HPAScalingRules, current: i32, up: bool, now: Timestamp) -> i32 {
        let limit = |policy: &HPAScalingPolicy| {
            let from = seconds_before(now, policy.period_seconds);
            let changed: i32 = self.changes.iter().filter(|(at, _)| *at > from).map(|(_, change)| *change).sum();
            let start = current - changed;
            let share = f64::from(start) * f64::from(policy.value) / 100.0;
            let by = if policy.type_ == "Pods" { policy.value } else { share.ceil() as i32 };
            if up { start.saturating_add(by).max(current) } else { (start - by).max(0).min(current) }
        };
        let limits = rules.policies.iter().flatten().map(limit);
        // `Max` selects the policy that allows the largest change, and `Min` the one that allows the smallest.
        let selected = match (rules.select_policy.as_deref(), up) {
            (Some("Disabled"), _) => None,
            (Some("Min"), true) => limits.min(),
            (Some("Min"), false) | (_, true) => limits.max(),
            (_, false) => limits.min(),
        };
        selected.unwrap_or(current)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn scale_up_is_immediate_and_scale_down_is_stabilized() {
        let mut history = ScaleHistory::default();
        assert_eq!(history.apply_behavior(None, 10, 12, at(0)), (12, 12));
        assert_eq!(history.apply_behavior(None, 12, 3, at(60)), (12, 12));
        assert_eq!(history.apply_behavior(None, 12, 3, at(301)), (3, 3));
        assert_eq!(ScaleHistory::default().apply_behavior(None, 8, 1, at(0)), (8, 8), "also at first");
    }

    #[test]
    fn policies_bound_a_change() {
        let mut history = ScaleHistory::default();
        assert_eq!(ScaleHistory::default().apply_behavior(None, 1, 50, at(0)), (4, 50));
        // The default allows doubling, or four more pods, per 15 seconds, whichever is more.
        let usual = Some(&HorizontalPodAutoscalerBehavior::default());
        assert_eq!(history.apply_behavior(usual, 2, 50, at(0)), (6, 50));
        history.record_scale(4, at(0));
        assert_eq!(history.apply_behavior(usual, 6, 50, at(5)), (6, 50));
        assert_eq!(history.apply_behavior(usual, 6, 50, at(15)), (12, 50));
        let slow = json!({"scaleDown": {"stabilizationWindowSeconds": 0, "policies": [
            {"type": "Pods", "value": 1, "periodSeconds": 60}]}});
        let slow: HorizontalPodAutoscalerBehavior = object(slow);
        assert_eq!(ScaleHistory::default().apply_behavior(Some(&slow), 5, 1, at(0)), (4, 1));
        let never = object(json!({"scaleUp": {"selectPolicy": "Disabled"}}));
        assert_eq!(ScaleHistory::default().apply_behavior(Some(&never), 5, 9, at(0)), (5, 9));
    }

    #[test]
    fn without_a_behavior_the_highest_recent_recommendation_applies() {
        let mut history = ScaleHistory::default();
        history.apply_behavior(None, 8, 8, at(0));
        assert_eq!(history.apply_behavior(None, 5, 3, at(15)), (8, 8));
        assert_eq!(history.apply_behavior(Some(&HorizontalPodAutoscalerBehavior::default()), 5, 3, at(30)), (5, 5));
    }

    #[test]
    fn the_default_window_may_exceed_the_maximum_of_a_behavior() {
        let mut history = ScaleHistory::new(std::time::Duration::from_secs(7000));
        assert_eq!([0, 6999, 7000].map(|second| history.apply_behavior(None, 8, 1, at(second)).0), [8, 8, 1]);
    }
}

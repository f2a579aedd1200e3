//! The replica count for one metric. Pods without a metric and unready pods get assumed values that can only dampen the
//! change.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;

use crate::meta::{Meta, is_from_wrong_clock};
use crate::pods;

/// The periods after a pod's start in which its CPU usage is not representative.
#[derive(Clone, Copy, Debug)]
pub struct CpuWarmUp {
    pub period: Duration,
    /// A readiness change within this time of the pod's start is treated as its initial readiness.
    pub readiness_delay: Duration,
}

impl Default for CpuWarmUp {
    fn default() -> Self {
        Self { period: Duration::from_secs(300), readiness_delay: Duration::from_secs(30) }
    }
}

/// One usage sample, with the time and window of its measurement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct UsageSample {
    pub value: f64,
    pub at: Timestamp,
    pub window: SignedDuration,
}

/// One pod's input for a metric. Amounts are integer milli-units, as upstream, because truncation affects the result
/// near the tolerance and when rounding up.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct PodMetric {
    pub value: Option<i128>,
    /// The pod's resource request. Only used for a utilization target.
    pub request: i128,
    pub ready: bool,
}

/// The target of a per-pod metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum MetricGoal {
    /// A percentage of the pods' requests.
    Utilization(i128),
    Average(i128),
}

/// The pods' current usage, as an average and as a percentage of their requests.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CurrentUsage {
    pub average: i128,
    pub percent: i128,
}

impl CurrentUsage {
    /// `metrics` must not be empty.
    fn of(metrics: &[PodMetric]) -> CurrentUsage {
        let used: i128 = metrics.iter().filter_map(|share| share.value).sum();
        let requested: i128 = metrics.iter().map(|share| share.request).sum();
        CurrentUsage {
            average: used / metrics.len().max(1) as i128,
            percent: (100 * used).checked_div(requested).unwrap_or(0),
        }
    }

    pub(crate) fn ratio(self, goal: MetricGoal) -> f64 {
        match goal {
            MetricGoal::Utilization(percent) => self.percent as f64 / percent.max(1) as f64,
            MetricGoal::Average(average) => self.average as f64 / average.max(1) as f64,
        }
    }
}

/// Converts to milli-units, rounding up. Quantities have nano precision, and the limit of 10^24 keeps sums from
/// overflowing.
pub(super) fn to_milli(value: f64) -> i128 {
    ((value.clamp(-1e24, 1e24) * 1e9).round() / 1e6).ceil() as i128
}

/// The relative deviation above and below the target that causes no scaling.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Tolerance {
    pub up: f64,
    pub down: f64,
}

impl Tolerance {
    pub(super) fn contains(self, ratio: f64) -> bool {
        (1.0 - self.down..=1.0 + self.up).contains(&ratio)
    }
}

/// Whether a pod counts as ready for this reading.
pub(super) fn is_ready(pod: &Pod, reading: Option<UsageSample>, cpu: Option<CpuWarmUp>, now: Timestamp) -> bool {
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| time.0);
    let condition = pods::condition(pod, "Ready");
    let since = condition.and_then(|condition| condition.last_transition_time.as_ref()).map(|time| time.0);
    let Some(warm_up) = cpu.filter(|_| pods::phase(pod) != "Pending") else { return pods::phase(pod) != "Pending" };
    let Some((started, condition)) = started.zip(condition) else { return false };
    let ready = condition.status != "False";
    if is_from_wrong_clock(started, now) {
        return ready;
    }
    let age = |at: Timestamp| Duration::try_from(at.duration_since(started)).unwrap_or_default();
    if age(now) < warm_up.period {
        let covered = reading.zip(since).is_some_and(|(reading, since)| reading.at >= since + reading.window);
        return ready && covered;
    }
    // A pod that has never been ready is still starting.
    ready || since.is_some_and(|since| age(since) >= warm_up.readiness_delay)
}

pub(super) fn is_counted(pod: &Pod) -> bool {
    !pod.deleting() && !pods::is_failed(pod)
}

/// Returns the replica count that brings the per-pod usage to the target, and the current usage of the ready pods.
pub(super) fn propose_replicas(
    current: i32,
    metrics: &[PodMetric],
    goal: MetricGoal,
    tolerance: Tolerance,
) -> Result<(i32, CurrentUsage), String> {
    let ready = Vec::from_iter(metrics.iter().copied().filter(|share| share.ready && share.value.is_some()));
    if ready.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    if matches!(goal, MetricGoal::Utilization(_)) && ready.iter().all(|share| share.request == 0) {
        return Err("no metrics returned matched known pods".to_owned());
    }
    let current_usage = CurrentUsage::of(&ready);
    let ratio = current_usage.ratio(goal);
    let counts_unready = ratio > 1.0 && metrics.iter().any(|share| share.value.is_some() && !share.ready);
    if !counts_unready && metrics.iter().all(|share| share.value.is_some()) {
        return Ok((
            if tolerance.contains(ratio) { current } else { scaled_replicas(ratio, ready.len()) },
            current_usage,
        ));
    }
    let assumed = |share: &PodMetric| match (share.value, goal) {
        (None, MetricGoal::Utilization(percent)) if ratio < 1.0 => Some(share.request * percent.max(100) / 100),
        (None, MetricGoal::Average(average)) if ratio < 1.0 => Some(average),
        (None, _) => (ratio > 1.0).then_some(0),
        (Some(_), _) if !share.ready => counts_unready.then_some(0),
        (value, _) => value,
    };
    let filled = Vec::from_iter(metrics.iter().filter_map(|it| Some(PodMetric { value: Some(assumed(it)?), ..*it })));
    let conservative_ratio = CurrentUsage::of(&filled).ratio(goal);
    let reverses_direction = (ratio < 1.0 && conservative_ratio > 1.0) || (ratio > 1.0 && conservative_ratio < 1.0);
    let wanted = scaled_replicas(conservative_ratio, filled.len());
    let against = (conservative_ratio < 1.0 && wanted > current) || (conservative_ratio > 1.0 && wanted < current);
    Ok((
        if tolerance.contains(conservative_ratio) || reverses_direction || against { current } else { wanted },
        current_usage,
    ))
}

pub(super) fn scaled_replicas(ratio: f64, pods: usize) -> i32 {
    (ratio * pods as f64).ceil().min(f64::from(i32::MAX)) as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOLERANCE: Tolerance = Tolerance { up: 0.1, down: 0.1 };

    fn share(value: Option<f64>, ready: bool) -> PodMetric {
        PodMetric { value: value.map(to_milli), request: 0, ready }
    }

    fn check(current: i32, metrics: &[PodMetric], expected: i32) {
        assert_eq!(
            propose_replicas(current, metrics, MetricGoal::Average(1000), TOLERANCE).expect("a proposal").0,
            expected,
            "{metrics:?}"
        );
    }

    #[test]
    fn use_and_target_give_the_replicas() {
        check(2, &[share(Some(2.0), true), share(Some(2.0), true)], 4);
        check(2, &[share(Some(1.05), true), share(Some(1.05), true)], 2);
        check(4, &[share(Some(0.3), true); 4], 2);
        assert!(propose_replicas(1, &[share(None, true)], MetricGoal::Average(1000), TOLERANCE).is_err());
    }

    #[test]
    fn missing_metrics_dampen_scaling() {
        // Usage is three times the target, but only one of the two pods has metrics.
        check(2, &[share(Some(3.0), true), share(None, true)], 3);
        check(2, &[share(Some(1.5), true), share(None, true)], 2);
        check(2, &[share(Some(0.1), true), share(None, true)], 2);
        check(2, &[share(Some(3.0), true), share(Some(9.0), false)], 3);
        check(2, &[share(Some(0.4), true), share(Some(9.0), false)], 1);
    }

    #[test]
    fn a_utilization_is_whole_percent() {
        let replicas = |pods: usize, used: f64, request: i128, percent: i128| {
            let metrics = vec![PodMetric { value: Some(to_milli(used)), request, ready: true }; pods];
            propose_replicas(2, &metrics, MetricGoal::Utilization(percent), TOLERANCE)
                .ok()
                .map(|(replicas, _)| replicas)
        };
        assert_eq!(replicas(3, 0.1, 100, 60), Some(5));
        assert_eq!(replicas(2, 1.009, 1000, 50), Some(4));
        assert_eq!(replicas(2, 0.559, 1000, 50), Some(2));
        assert_eq!(replicas(2, 0.1, 0, 50), None);
    }
}

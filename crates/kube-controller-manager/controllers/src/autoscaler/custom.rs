//! Pods, Object and External metrics, which come from the custom and external metrics APIs.

use std::collections::BTreeMap;

use api::quantity::{Format, Quantity};
use k8s_openapi::api::autoscaling::v2::{
    ExternalMetricStatus, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ObjectMetricStatus,
    PodsMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use super::replicas::{MetricGoal, PodMetric, Tolerance, is_counted, is_ready, propose_replicas, scaled_replicas};
use super::{Failed, HpaSync, Proposal, messages};
use crate::meta::Meta;

/// The fetched values of a metric, in milli-units.
#[derive(Clone, Debug, PartialEq)]
pub enum Values {
    /// One value per pod name.
    Pods(BTreeMap<String, i64>),
    One(i64),
}

/// The fetched metrics, or the fetch errors, by their index in `spec.metrics`.
pub type CustomMetrics = BTreeMap<usize, Result<Values, String>>;

fn milli_quantity(value: i64) -> Text {
    Quantity::from_milli(value, Format::DecimalSi).into()
}

/// Parses a target value, which validation requires to be positive, into milli-units.
fn milli_target(text: Option<&Text>) -> i64 {
    text.and_then(|text| text.0.parse::<Quantity>().ok()).map_or(1, |value| value.milli_value())
}

fn average_status(value: i64) -> MetricValueStatus {
    MetricValueStatus { average_value: Some(milli_quantity(value)), ..Default::default() }
}

fn value_status(value: i64) -> MetricValueStatus {
    MetricValueStatus { value: Some(milli_quantity(value)), ..Default::default() }
}

impl HpaSync<'_> {
    pub(super) fn custom_proposal(&self, at: usize, metric: &MetricSpec, current: i32) -> Result<Proposal, Failed> {
        let reason = match metric.type_.as_str() {
            "Pods" => "FailedGetPodsMetric",
            "Object" => "FailedGetObjectMetric",
            _ => "FailedGetExternalMetric",
        };
        let failed = |why: String| (reason, why);
        let values =
            self.observed.custom.get(&at).cloned().unwrap_or_else(|| Err("the metric was not fetched".to_owned()));
        let values = values.map_err(|why| failed(messages::fetch_error(metric, self.hpa.namespace(), &why)))?;
        match (&metric.pods, &metric.object, &metric.external, values) {
            (Some(of), _, _, Values::Pods(values)) => {
                let (replicas, ratio, value) = self.for_pods(&values, &of.target, current).map_err(failed)?;
                let pods = Some(PodsMetricStatus { metric: of.metric.clone(), current: average_status(value) });
                let status = MetricStatus { type_: metric.type_.clone(), pods, ..Default::default() };
                Ok(proposal(replicas, ratio, format!("pods metric {}", of.metric.name), status))
            }
            (_, Some(of), _, Values::One(value)) => {
                let target = target_by_type(&of.target).ok_or_else(|| failed(messages::NO_TARGET.to_owned()))?;
                let (replicas, ratio, current) = self.replicas_for_value(value, &target, current).map_err(failed)?;
                let (described_object, metric_of) = (of.described_object.clone(), of.metric.clone());
                let object = Some(ObjectMetricStatus { current, described_object, metric: metric_of });
                let status = MetricStatus { type_: metric.type_.clone(), object, ..Default::default() };
                let name = match target.average_value {
                    Some(_) => messages::external_metric_name(&of.metric),
                    None => format!("{} metric {}", of.described_object.kind, of.metric.name),
                };
                Ok(proposal(replicas, ratio, name, status))
            }
            (_, _, Some(of), Values::One(value)) => {
                let (replicas, ratio, current) = self.replicas_for_value(value, &of.target, current).map_err(failed)?;
                let external = Some(ExternalMetricStatus { current, metric: of.metric.clone() });
                let status = MetricStatus { type_: metric.type_.clone(), external, ..Default::default() };
                Ok(proposal(replicas, ratio, messages::external_metric_name(&of.metric), status))
            }
            _ => Err(failed(format!("unknown metric source type {:?}", metric.type_))),
        }
    }

    /// Computes the replica count that brings the average of a Pods metric to its target.
    fn for_pods(
        &self,
        values: &BTreeMap<String, i64>,
        target: &MetricTarget,
        current: i32,
    ) -> Result<(i32, f64, i64), String> {
        self.require_pods()?;
        let goal = MetricGoal::Average(milli_target(target.average_value.as_ref()).into());
        let share = |pod: &std::sync::Arc<k8s_openapi::api::core::v1::Pod>| {
            let value = values.get(pod.name()).copied().map(i128::from);
            let value = value.or((crate::pods::phase(pod) == "Pending").then_some(0));
            PodMetric { value, request: 0, ready: is_ready(pod, None, None, self.now) }
        };
        let metrics: Vec<PodMetric> = self.observed.pods.iter().filter(|pod| is_counted(pod)).map(share).collect();
        let (replicas, current_usage) = propose_replicas(current, &metrics, goal, self.tolerance())?;
        Ok((replicas, current_usage.ratio(goal), i64::try_from(current_usage.average).unwrap_or(i64::MAX)))
    }

    /// Computes the replica count for a single-valued metric, whose target is either a total or an average per replica.
    fn replicas_for_value(
        &self,
        value: i64,
        target: &MetricTarget,
        current: i32,
    ) -> Result<(i32, f64, MetricValueStatus), String> {
        let tolerance = self.tolerance();
        if target.average_value.is_some() {
            let (wanted, running) = (milli_target(target.average_value.as_ref()) as f64, self.observed.scale.current);
            let ratio = value as f64 / (wanted * f64::from(running));
            let replicas = if tolerance.contains(ratio) { running } else { scaled_replicas(value as f64 / wanted, 1) };
            let among = i64::from(running.max(1));
            return Ok((replicas, ratio, average_status(value / among + i64::from(value % among > 0))));
        }
        let ratio = value as f64 / milli_target(target.value.as_ref()) as f64;
        if current != 0 && !tolerance.contains(ratio) {
            self.require_pods().map_err(|why| format!("unable to calculate ready pods: {why}"))?;
        }
        Ok((self.replicas_for_ratio(ratio, current, tolerance), ratio, value_status(value)))
    }

    fn replicas_for_ratio(&self, ratio: f64, current: i32, tolerance: Tolerance) -> i32 {
        if current == 0 {
            return scaled_replicas(ratio, 1);
        }
        let ready = |pod: &&std::sync::Arc<_>| is_counted(pod) && crate::pods::is_ready(pod);
        let ready = self.observed.pods.iter().filter(ready).count();
        if tolerance.contains(ratio) { current } else { scaled_replicas(ratio, ready) }
    }
}

/// An Object metric's target may set both `value` and `averageValue`. Keeps only the one that its type selects.
pub(super) fn target_by_type(target: &MetricTarget) -> Option<MetricTarget> {
    let value = target.value.clone().filter(|_| target.type_ == "Value");
    let average_value = target.average_value.clone().filter(|_| target.type_ == "AverageValue");
    (value.is_some() || average_value.is_some()).then(|| MetricTarget { value, average_value, ..target.clone() })
}

fn proposal(replicas: i32, ratio: f64, name: String, status: MetricStatus) -> Proposal {
    Proposal { replicas, is_above_target: ratio > 1.0, name, status }
}

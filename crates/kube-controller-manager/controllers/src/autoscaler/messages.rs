//! Upstream's wording for metric names, metric errors and the HPA's conditions.

use std::cmp::Ordering;

use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec};

use super::custom::target_by_type;
use crate::selector::go_string;

pub const NO_PODS: &str = "no pods returned by selector while calculating replica count";
pub const NO_TARGET: &str = "invalid object metric source: neither a value target nor an average value target was set";

pub fn external_metric_name(metric: &MetricIdentifier) -> String {
    format!("external metric {}({})", metric.name, go_string(metric.selector.as_ref()))
}

/// Returns the error for a custom or external metric that could not be fetched.
pub fn fetch_error(metric: &MetricSpec, namespace: &str, why: &str) -> String {
    match metric {
        MetricSpec { pods: Some(of), .. } => format!("unable to get metric {}: {why}", of.metric.name),
        MetricSpec { object: Some(of), .. } => {
            let (name, object) = (&of.metric.name, &of.described_object);
            format!("unable to get metric {name}: {} on {namespace} {}/{why}", object.kind, object.name)
        }
        MetricSpec { external: Some(of), .. } => {
            let (name, selector) = (&of.metric.name, go_string(of.metric.selector.as_ref()));
            format!("unable to get external metric {namespace}/{name}/{selector}: {why}")
        }
        _ => why.to_owned(),
    }
}

/// Returns the description of a failed metric that follows "first error is:" in the Event.
pub fn invalid_metric(metric: &MetricSpec, why: &str) -> String {
    let (what, within) = match metric {
        MetricSpec { resource: Some(of), .. } => (format!("{} resource", of.name), None),
        MetricSpec { container_resource: Some(of), .. } => (format!("{} container", of.container), None),
        MetricSpec { object: Some(of), .. } => {
            let average = target_by_type(&of.target).and_then(|target| target.average_value);
            ("object".to_owned(), average.map(|_| format!("{} object metric", of.metric.name)))
        }
        MetricSpec { external: Some(of), .. } => match (&of.metric.name, &of.target.average_value) {
            (name, Some(_)) => (format!("{name} external"), Some(format!("{name} external metric"))),
            (name, None) => (format!("{name} external"), Some(format!("external metric {name}"))),
        },
        _ => ("pods".to_owned(), None),
    };
    let within = within.map(|what| format!("failed to get {what}: ")).unwrap_or_default();
    format!("failed to get {what} metric value: {within}{why}")
}

/// Reason and message of `AbleToScale`.
pub fn able_to_scale(proposed: i32, recommended: i32) -> (&'static str, &'static str) {
    match recommended.cmp(&proposed) {
        Ordering::Less => (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        ),
        Ordering::Greater => (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        ),
        Ordering::Equal => ("ReadyForNewScale", "recommended size matches current size"),
    }
}

/// Reason and message of `ScalingLimited`.
pub fn scaling_limited(recommended: i32, allowed: i32, least: i32, most: i32) -> (&'static str, &'static str) {
    match recommended.cmp(&allowed) {
        Ordering::Greater if allowed == most => {
            ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
        }
        Ordering::Less if allowed == least => {
            ("TooFewReplicas", "the desired replica count is less than the minimum replica count")
        }
        Ordering::Greater => {
            ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
        }
        Ordering::Less => {
            ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
        }
        Ordering::Equal => ("DesiredWithinRange", "the desired count is within the acceptable range"),
    }
}

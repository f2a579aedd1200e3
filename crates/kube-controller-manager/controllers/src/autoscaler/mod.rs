//! HorizontalPodAutoscaler: computes the replica count that brings each metric to its target.
//!
//! The caller fetches the metrics and passes them to [`plan`]. Each metric proposes a replica count and the largest
//! wins. [`behavior`] then limits how fast the count changes.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::quantity::Quantity;
use features::{Features, Gate};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec, MetricStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use crate::meta::time;
use crate::metrics::COMPUTATIONS;
use crate::plan::{Op, Plan, normal, reference, warning};

pub mod behavior;
pub mod custom;
mod gated;
mod messages;
pub mod replicas;
mod resource;

pub use behavior::ScaleHistory;
pub use custom::{CustomMetrics, Values};
use replicas::{CpuWarmUp, Tolerance, UsageSample};

const FAILED_COMPUTE_REASON: &str = "FailedComputeMetricsReplicas";

/// The replica counts in the target's `scale` subresource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scale {
    /// The desired number of replicas, from `spec.replicas`.
    pub wanted: i32,
    /// The actual number of replicas, from `status.replicas`.
    pub current: i32,
}

/// Resource usage by pod and container name, and then by resource.
pub type Usage = BTreeMap<(String, String), BTreeMap<String, UsageSample>>;

pub struct Observed<'a> {
    pub scale: &'a Scale,
    /// The pods that match the target's selector.
    pub pods: &'a [Arc<Pod>],
    /// The resource metrics, or the error from fetching them.
    pub usage: &'a Result<Usage, String>,
    pub custom: &'a CustomMetrics,
    pub tolerance: f64,
    pub warm_up: CpuWarmUp,
    /// The label selector in the target's `scale` subresource.
    pub selector: &'a str,
    /// The HPAs that select any of these pods, as `namespace/name`.
    pub selecting_hpas: &'a [String],
    /// The error from updating the scale. After such an error, the caller plans again to report it in the status.
    pub update_error: Option<&'a str>,
}

/// The plan, and the new replica count if it changes.
pub struct ScalingDecision {
    pub plan: Plan,
    pub replicas: Option<i32>,
}

type Failed = (&'static str, String);

struct Proposal {
    replicas: i32,
    is_above_target: bool,
    name: String,
    status: MetricStatus,
}

/// The working state of one HPA sync.
struct HpaSync<'a> {
    hpa: &'a HorizontalPodAutoscaler,
    spec: &'a HorizontalPodAutoscalerSpec,
    observed: &'a Observed<'a>,
    updated: HorizontalPodAutoscaler,
    plan: Plan,
    now: Timestamp,
    features: Features,
    /// The types of the conditions that this sync has set.
    set_conditions: Vec<&'static str>,
}

/// Computes the new replica count and the status of an HPA.
pub fn plan(
    features: Features,
    hpa: &HorizontalPodAutoscaler,
    observed: &Observed,
    history: &mut ScaleHistory,
    now: Timestamp,
) -> ScalingDecision {
    let mut sync = HpaSync::new(features, hpa, observed, now);
    let message = "the HPA controller was able to get the target's current scale";
    sync.set_condition("AbleToScale", true, "SucceededGetScale", message);
    let replicas = sync.decide_replicas(history);
    sync.finish(replicas)
}

/// Reports that the target's scale could not be read.
pub fn scale_unreadable(features: Features, hpa: &HorizontalPodAutoscaler, why: &str, now: Timestamp) -> Plan {
    let (usage, custom) = (Ok(Usage::new()), CustomMetrics::new());
    let (scale, usage, custom) = (&Scale::default(), &usage, &custom);
    let observed = Observed {
        scale,
        pods: &[],
        usage,
        custom,
        tolerance: 0.0,
        warm_up: CpuWarmUp::default(),
        selector: "",
        selecting_hpas: &[],
        update_error: None,
    };
    let mut sync = HpaSync::new(features, hpa, &observed, now);
    let message = format!("the HPA controller was unable to get the target's current scale: {why}");
    sync.set_condition("AbleToScale", false, "FailedGetScale", &message);
    sync.plan.events.push(warning(&reference(hpa), "FailedGetScale", why.to_owned()));
    sync.write_status();
    sync.plan
}

impl<'a> HpaSync<'a> {
    fn new(features: Features, hpa: &'a HorizontalPodAutoscaler, observed: &'a Observed<'a>, now: Timestamp) -> Self {
        let (spec, updated, plan) = (&hpa.spec, hpa.clone(), Plan::default());
        Self { hpa, spec, observed, updated, plan, now, features, set_conditions: Vec::new() }
    }

    fn set_condition(&mut self, kind: &'static str, is_true: bool, reason: &str, message: &str) {
        self.set_conditions.push(kind);
        let status = if is_true { "True" } else { "False" };
        let conditions = self.updated.status.get_or_insert_default().conditions.get_or_insert_default();
        let known = conditions.iter().find(|condition| condition.type_ == kind);
        let since = known.filter(|known| known.status == status).and_then(|known| known.last_transition_time.clone());
        let new_condition = HorizontalPodAutoscalerCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: Some(since.unwrap_or_else(|| time(self.now))),
            observed_generation: self.hpa.metadata.generation.filter(|_| self.features.is_on(Gate::HPAGeneration)),
        };
        match conditions.iter_mut().find(|condition| condition.type_ == kind) {
            Some(condition) => *condition = new_condition,
            None => conditions.push(new_condition),
        }
    }

    /// Returns the new replica count, or `None` to keep the current one.
    fn decide_replicas(&mut self, history: &mut ScaleHistory) -> Option<i32> {
        let current = self.observed.scale.wanted;
        let (least, most) = (self.spec.min_replicas.unwrap_or(1), self.spec.max_replicas);
        self.updated.status.get_or_insert_default().current_metrics = None;
        if current == 0 && self.is_paused(least) {
            let message = "scaling is disabled since the replica count of the target is zero";
            self.set_condition("ScalingActive", false, "ScalingDisabled", message);
            return None;
        }
        if current > most {
            return self.rescale(most, "Current number of replicas above Spec.MaxReplicas", history);
        }
        if current < least {
            return self.rescale(least, "Current number of replicas below Spec.MinReplicas", history);
        }
        let proposal = self.best_proposal(current)?;
        let (limited, recommended) =
            history.apply_behavior(self.spec.behavior.as_ref(), current, proposal.replicas, self.now);
        let (reason, message) = messages::able_to_scale(proposal.replicas, recommended);
        self.set_condition("AbleToScale", true, reason, message);
        let wanted = limited.clamp(least, most);
        let (reason, message) = messages::scaling_limited(recommended, wanted, least, most);
        self.set_condition("ScalingLimited", reason != "DesiredWithinRange", reason, message);
        let why = match proposal.replicas.cmp(&current) {
            Ordering::Greater => format!("{} above target", proposal.name),
            Ordering::Less => "All metrics below target".to_owned(),
            Ordering::Equal => String::new(),
        };
        self.rescale(wanted, &why, history)
    }

    fn rescale(&mut self, wanted: i32, why: &str, history: &mut ScaleHistory) -> Option<i32> {
        let current = self.observed.scale.wanted;
        if wanted == current || (wanted == 0 && !self.prepare_scale_to_zero()) {
            return None;
        }
        if let Some(error) = self.observed.update_error {
            let message = format!("the HPA controller was unable to update the target scale: {error}");
            self.set_condition("AbleToScale", false, "FailedUpdateScale", &message);
            let message = format!("New size: {wanted}; reason: {why}; error: {error}");
            self.plan.events.push(warning(&reference(self.hpa), "FailedRescale", message));
            return None;
        }
        history.record_scale(wanted - current, self.now);
        let message = format!("the HPA controller was able to update the target scale to {wanted}");
        self.set_condition("AbleToScale", true, "SucceededRescale", &message);
        let message = format!("New size: {wanted}; reason: {why}");
        self.plan.events.push(normal(&reference(self.hpa), "SuccessfulRescale", message));
        self.updated.status.get_or_insert_default().last_scale_time = Some(time(self.now));
        Some(wanted)
    }

    /// Returns an error if the selector is missing or invalid, or if another HPA selects the same pods.
    fn selector_error(&self) -> Option<Failed> {
        let Observed { selector, selecting_hpas, .. } = self.observed;
        if selector.is_empty() {
            return Some(("InvalidSelector", "the HPA target's scale is missing a selector".to_owned()));
        }
        if let Err(error) = api::selector::Selector::parse(selector) {
            let why = format!("couldn't convert selector into a corresponding internal selector object: {error}");
            return Some(("InvalidSelector", why));
        }
        let all = selecting_hpas.join(" ");
        (selecting_hpas.len() > 1).then(|| {
            ("AmbiguousSelector", format!("pods by selector {selector} are controlled by multiple HPAs: [{all}]"))
        })
    }

    /// Returns the largest proposal of all metrics. A metric that cannot be read prevents scaling down, but not up.
    fn best_proposal(&mut self, current: i32) -> Option<Proposal> {
        if let Some((reason, why)) = self.selector_error() {
            self.set_condition("ScalingActive", false, reason, &why);
            let (reason, why) = if self.observed.selector.is_empty() {
                ("SelectorRequired", "selector is required")
            } else {
                (reason, &*why)
            };
            self.warn(reason, why);
            self.warn(FAILED_COMPUTE_REASON, why);
            return None;
        }
        let metrics = self.spec.metrics.iter().flatten().enumerate();
        let all = Vec::from_iter(metrics.map(|(at, metric)| {
            self.resource_proposal(metric, current).unwrap_or_else(|| self.custom_proposal(at, metric, current))
        }));
        self.record_computations(&all, current);
        // Clients match a status to its metric by index.
        let statuses = all.iter().map(|one| one.as_ref().map(|proposal| proposal.status.clone()).unwrap_or_default());
        self.updated.status.get_or_insert_default().current_metrics = (!all.is_empty()).then(|| statuses.collect());
        let (count, failed) = (all.len(), Vec::from_iter(all.iter().filter_map(|one| one.as_ref().err().cloned())));
        failed.iter().for_each(|(reason, why)| self.warn(reason, why));
        let first = self
            .spec
            .metrics
            .iter()
            .flatten()
            .zip(&all)
            .find_map(|(of, one)| Some(messages::invalid_metric(of, &one.as_ref().err()?.1)));
        let best = all.into_iter().flatten().rev().max_by_key(|proposal| (proposal.replicas, proposal.is_above_target));
        if let Some(best) = best.filter(|best| failed.is_empty() || best.replicas >= current) {
            let message = format!("the HPA was able to successfully calculate a replica count from {}", best.name);
            self.set_condition("ScalingActive", true, "ValidMetricFound", &message);
            return Some(best);
        }
        let (reason, why) = failed.first()?;
        self.set_condition(
            "ScalingActive",
            false,
            reason,
            &format!("the HPA was unable to compute the replica count: {why}"),
        );
        self.warn(
            FAILED_COMPUTE_REASON,
            &format!("invalid metrics ({} invalid out of {count}), first error is: {}", failed.len(), first?),
        );
        None
    }

    /// Records one computation sample per metric, in the order of `spec.metrics`.
    fn record_computations(&mut self, all: &[Result<Proposal, Failed>], current: i32) {
        for (metric, outcome) in self.spec.metrics.iter().flatten().zip(all) {
            let (action, error) =
                outcome.as_ref().map_or(("none", "internal"), |of| (action_label(current, of.replicas), "none"));
            self.plan.samples.push(
                COMPUTATIONS.of(1).with("action", action).with("error", error).with("metric_type", &metric.type_),
            );
        }
    }

    fn require_pods(&self) -> Result<(), String> {
        if self.observed.pods.is_empty() { Err(messages::NO_PODS.to_owned()) } else { Ok(()) }
    }

    fn write_status(&mut self) {
        if self.has_status_changed() {
            let failed = warning(&reference(self.hpa), "FailedUpdateStatus", "{error}");
            self.plan.push(Op::update_status(&self.updated).on_failure(failed));
        }
    }

    fn warn(&mut self, reason: &'static str, message: &str) {
        self.plan.events.push(warning(&reference(self.hpa), reason, message));
    }

    fn tolerance(&self) -> Tolerance {
        let behavior = self.spec.behavior.as_ref();
        let of = |rules: Option<&k8s_openapi::api::autoscaling::v2::HPAScalingRules>| {
            let given =
                rules.and_then(|rules| rules.tolerance.as_ref()).and_then(|text| text.0.parse::<Quantity>().ok());
            given.map_or(self.observed.tolerance, |given| given.as_f64())
        };
        Tolerance {
            up: of(behavior.and_then(|behavior| behavior.scale_up.as_ref())),
            down: of(behavior.and_then(|behavior| behavior.scale_down.as_ref())),
        }
    }

    fn finish(mut self, replicas: Option<i32>) -> ScalingDecision {
        self.reset_scaled_to_zero(replicas);
        let scale = self.observed.scale;
        let status = self.updated.status.get_or_insert_default();
        status.current_replicas = Some(scale.wanted);
        // After a failure to compute or apply a replica count, `desiredReplicas` keeps its old value.
        let is_failure = |why: &str| why.starts_with("Failed") || why.ends_with("Selector");
        if !status.conditions.iter().flatten().any(|it| it.reason.as_deref().is_some_and(is_failure)) {
            status.desired_replicas = scale.wanted;
        }
        status.desired_replicas = replicas.unwrap_or(status.desired_replicas);
        status.observed_generation = self.hpa.metadata.generation;
        self.write_status();
        ScalingDecision { plan: self.plan, replicas }
    }
}

/// Returns the value of the `action` metric label.
pub fn action_label(from: i32, to: i32) -> &'static str {
    match to.cmp(&from) {
        Ordering::Greater => "scale_up",
        Ordering::Less => "scale_down",
        Ordering::Equal => "none",
    }
}

fn parse_quantity(text: Option<&Text>) -> f64 {
    text.and_then(|text| text.0.parse::<Quantity>().ok()).map_or(0.0, |value| value.as_f64())
}

#[cfg(test)]
mod tests;

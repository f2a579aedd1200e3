//! HorizontalPodAutoscaler: as many replicas as bring what pods use to its target.
//!
//! Whoever reads metrics asks [`queries`] what to read; [`plan`] decides on the answers. Every metric proposes a number, and the
//! largest counts; how fast it is followed is the matter of [`pace`].

use std::collections::BTreeMap;
use std::sync::Arc;

use api::quantity::Quantity;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition,
    HorizontalPodAutoscalerSpec, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use crate::meta::{Meta, time};
use crate::plan::{Op, Plan, normal, reference, warning};

pub mod custom;
pub mod pace;
pub mod replicas;

pub use custom::{Custom, Values};
pub use pace::Memory;
use replicas::{Reading, Share, Tolerance, counts, is_ready, propose};

/// What the scaled object says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scale {
    /// `spec.replicas`
    pub wanted: i32,
    /// `status.replicas`
    pub current: i32,
}

/// Readings by pod and container.
pub type Usage = BTreeMap<(String, String), BTreeMap<String, Reading>>;

pub struct Observed<'a> {
    pub scale: &'a Scale,
    /// Those that the scaled object selects.
    pub pods: &'a [Arc<Pod>],
    /// The error is why there are none.
    pub usage: &'a Result<Usage, String>,
    pub custom: &'a Custom,
    pub tolerance: f64,
}

/// What to do, and the replicas to set if they change.
pub struct Decision {
    pub plan: Plan,
    pub replicas: Option<i32>,
}

/// A reason, and what happened in words.
type Failed = (&'static str, String);

struct Proposal {
    replicas: i32,
    above: bool,
    name: String,
    status: MetricStatus,
}

/// One autoscaler being worked out.
struct View<'a> {
    hpa: &'a HorizontalPodAutoscaler,
    spec: &'a HorizontalPodAutoscalerSpec,
    observed: &'a Observed<'a>,
    shown: HorizontalPodAutoscaler,
    plan: Plan,
    now: Timestamp,
}

pub fn plan(hpa: &HorizontalPodAutoscaler, observed: &Observed, memory: &mut Memory, now: Timestamp) -> Decision {
    let spec = &hpa.spec;
    let mut view = View { hpa, spec, observed, shown: hpa.clone(), plan: Plan::default(), now };
    let message = "the HPA controller was able to get the target's current scale";
    view.say("AbleToScale", true, "SucceededGetScale", message);
    let replicas = view.decide(memory);
    view.finish(replicas)
}

/// The target could not be read.
pub fn lost(hpa: &HorizontalPodAutoscaler, why: &str, now: Timestamp) -> Plan {
    let spec = &hpa.spec;
    let (usage, custom) = (Ok(Usage::new()), Custom::new());
    let observed = Observed { scale: &Scale::default(), pods: &[], usage: &usage, custom: &custom, tolerance: 0.0 };
    let mut view = View { hpa, spec, observed: &observed, shown: hpa.clone(), plan: Plan::default(), now };
    let message = format!("the HPA controller was unable to get the target's current scale: {why}");
    view.say("AbleToScale", false, "FailedGetScale", &message);
    view.plan.events.push(warning(&reference(hpa), "FailedGetScale", why.to_owned()));
    if view.shown.status != hpa.status {
        view.plan.push(Op::update_status(&view.shown));
    }
    view.plan
}

impl View<'_> {
    fn say(&mut self, kind: &str, holds: bool, reason: &str, message: &str) {
        let status = if holds { "True" } else { "False" };
        let conditions = self.shown.status.get_or_insert_default().conditions.get_or_insert_default();
        let known = conditions.iter().find(|condition| condition.type_ == kind);
        let since = known.filter(|known| known.status == status).and_then(|known| known.last_transition_time.clone());
        let said = HorizontalPodAutoscalerCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: Some(since.unwrap_or_else(|| time(self.now))),
        };
        match conditions.iter_mut().find(|condition| condition.type_ == kind) {
            Some(condition) => *condition = said,
            None => conditions.push(said),
        }
    }

    /// The replicas there should be; `None`: as they are.
    fn decide(&mut self, memory: &mut Memory) -> Option<i32> {
        let current = self.observed.scale.wanted;
        let (least, most) = (self.spec.min_replicas.unwrap_or(1), self.spec.max_replicas);
        if current == 0 && least != 0 {
            let message = "scaling is disabled since the replica count of the target is zero";
            self.say("ScalingActive", false, "ScalingDisabled", message);
            return None;
        }
        if current > most {
            return self.rescale(most, "Current number of replicas above Spec.MaxReplicas", memory);
        }
        if current < least {
            return self.rescale(least, "Current number of replicas below Spec.MinReplicas", memory);
        }
        let proposal = self.proposal(current)?;
        let (paced, held) = memory.pace(self.spec.behavior.as_ref(), current, proposal.replicas, self.now);
        let (reason, message) = match held {
            Some("ScaleUpStabilized") => (
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            ),
            Some("ScaleDownStabilized") => (
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            ),
            _ => ("ReadyForNewScale", "recommended size matches current size"),
        };
        self.say("AbleToScale", true, reason, message);
        let (reason, message) = match held {
            _ if paced > most => {
                ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
            }
            _ if paced < least => {
                ("TooFewReplicas", "the desired replica count is less than the minimum replica count")
            }
            Some("ScaleUpLimit") => {
                ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
            }
            Some("ScaleDownLimit") => {
                ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
            }
            _ => ("DesiredWithinRange", "the desired count is within the acceptable range"),
        };
        self.say("ScalingLimited", reason != "DesiredWithinRange", reason, message);
        let wanted = paced.clamp(least, most);
        let why = if wanted > current {
            format!("{} above target", proposal.name)
        } else {
            "All metrics below target".to_owned()
        };
        self.rescale(wanted, &why, memory)
    }

    fn rescale(&mut self, wanted: i32, why: &str, memory: &mut Memory) -> Option<i32> {
        let current = self.observed.scale.wanted;
        if wanted == current {
            return None;
        }
        memory.note(wanted - current, self.now);
        let message = format!("the HPA controller was able to update the target scale to {wanted}");
        self.say("AbleToScale", true, "SucceededRescale", &message);
        let message = format!("New size: {wanted}; reason: {why}");
        self.plan.events.push(normal(&reference(self.hpa), "SuccessfulRescale", message));
        self.shown.status.get_or_insert_default().last_scale_time = Some(time(self.now));
        Some(wanted)
    }

    /// The largest of all metrics. One that cannot be read keeps pods from going, not from coming.
    fn proposal(&mut self, current: i32) -> Option<Proposal> {
        let metrics = self.spec.metrics.clone().unwrap_or_default();
        let all: Vec<Result<Proposal, Failed>> =
            metrics.iter().enumerate().map(|(at, metric)| self.of_metric(at, metric, current)).collect();
        let failed: Vec<Failed> = all.iter().filter_map(|one| one.as_ref().err().cloned()).collect();
        let found: Vec<Proposal> = all.into_iter().flatten().collect();
        let statuses: Vec<MetricStatus> = found.iter().map(|proposal| proposal.status.clone()).collect();
        self.shown.status.get_or_insert_default().current_metrics = Some(statuses).filter(|all| !all.is_empty());
        let best = found.into_iter().max_by_key(|proposal| (proposal.replicas, proposal.above));
        match (best, failed.first()) {
            (Some(best), failure) if failure.is_none() || best.replicas >= current => {
                let message = format!("the HPA was able to successfully calculate a replica count from {}", best.name);
                self.say("ScalingActive", true, "ValidMetricFound", &message);
                Some(best)
            }
            (_, Some((reason, why))) => {
                let message = format!("the HPA was unable to compute the replica count: {why}");
                self.say("ScalingActive", false, reason, &message);
                self.plan.events.push(warning(&reference(self.hpa), reason, why.clone()));
                None
            }
            _ => None,
        }
    }

    fn of_metric(&self, at: usize, metric: &MetricSpec, current: i32) -> Result<Proposal, Failed> {
        if let Some(of) = &metric.resource {
            let (replicas, value) = self.resource(&of.name, None, &of.target, current)?;
            let status = ResourceMetricStatus { name: of.name.clone(), current: value.0 };
            let status =
                MetricStatus { type_: "Resource".to_owned(), resource: Some(status), ..MetricStatus::default() };
            let name = format!("{} resource {}", of.name, value.1);
            return Ok(Proposal { replicas, above: value.2, name, status });
        }
        if let Some(of) = &metric.container_resource {
            let (replicas, value) = self.resource(&of.name, Some(&of.container), &of.target, current)?;
            let (name, container) = (of.name.clone(), of.container.clone());
            let status = ContainerResourceMetricStatus { name, container, current: value.0 };
            let type_ = "ContainerResource".to_owned();
            let status = MetricStatus { type_, container_resource: Some(status), ..MetricStatus::default() };
            let name = format!("{} container resource {}", of.name, value.1);
            return Ok(Proposal { replicas, above: value.2, name, status });
        }
        self.custom(at, metric, current)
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

    /// The replicas, what to show of the metric, what it is called in messages, and whether it is above its target.
    #[allow(clippy::type_complexity)]
    fn resource(
        &self,
        name: &str,
        container: Option<&str>,
        target: &MetricTarget,
        current: i32,
    ) -> Result<(i32, (MetricValueStatus, &'static str, bool)), Failed> {
        let failed = |why: String| ("FailedGetResourceMetric", format!("failed to get {name} utilization: {why}"));
        let usage = self.observed.usage.as_ref().map_err(|why| {
            failed(format!(
                "unable to get metrics for resource {name}: unable to fetch metrics from resource metrics API: {why}"
            ))
        })?;
        let mut shares = Vec::new();
        let (mut used, mut asked) = (0.0, 0.0);
        for pod in self.observed.pods.iter().filter(|pod| counts(pod)) {
            let reading = reading(usage, pod, name, container);
            let pending = crate::pods::phase(pod) == "Pending";
            let value = reading.map(|reading| reading.value).or(pending.then_some(0.0));
            let ready = is_ready(pod, reading, name == "cpu", self.now);
            let (wanted, assumed) = match target.average_utilization {
                Some(percent) => {
                    let request = request(pod, name, container).map_err(failed)?;
                    asked += if ready && value.is_some() { request } else { 0.0 };
                    (request * f64::from(percent) / 100.0, request * f64::from(percent.max(100)) / 100.0)
                }
                None => {
                    let value = parsed(target.average_value.as_ref());
                    (value, value)
                }
            };
            used += if ready { value.unwrap_or_default() } else { 0.0 };
            shares.push(Share { value, target: wanted, assumed, ready });
        }
        let (replicas, ratio) = propose(current, &shares, self.tolerance()).map_err(failed)?;
        let ready = shares.iter().filter(|share| share.ready && share.value.is_some()).count();
        #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation)]
        let (average, percent) = (used / ready as f64, (100.0 * used / asked) as i32);
        let status = MetricValueStatus {
            average_utilization: target.average_utilization.map(|_| percent),
            average_value: Some(Text(shown(average, name))),
            value: None,
        };
        let what = if target.average_utilization.is_some() { "utilization (percentage of request)" } else { "value" };
        Ok((replicas, (status, what, ratio > 1.0)))
    }

    fn finish(mut self, replicas: Option<i32>) -> Decision {
        let scale = self.observed.scale;
        let status = self.shown.status.get_or_insert_default();
        status.current_replicas = Some(scale.current);
        status.desired_replicas = replicas.unwrap_or(scale.wanted);
        status.observed_generation = self.hpa.metadata.generation;
        if self.shown.status != self.hpa.status {
            self.plan.push(Op::update_status(&self.shown));
        }
        Decision { plan: self.plan, replicas }
    }
}

fn parsed(text: Option<&Text>) -> f64 {
    text.and_then(|text| text.0.parse::<Quantity>().ok()).map_or(0.0, |value| value.as_f64())
}

fn shown(value: f64, resource: &str) -> String {
    #[allow(clippy::cast_possible_truncation)]
    let milli = (value * 1000.0).round() as i64;
    if resource == "memory" { (milli / 1000).to_string() } else { format!("{milli}m") }
}

/// Of one container or the sum of all.
fn reading(usage: &Usage, pod: &Pod, resource: &str, container: Option<&str>) -> Option<Reading> {
    let own = usage.range((pod.name().to_owned(), String::new())..).take_while(|((name, _), _)| name == pod.name());
    let own = own.filter(|((_, name), _)| container.is_none_or(|wanted| wanted == name));
    let readings: Vec<Reading> = own.filter_map(|(_, readings)| readings.get(resource).copied()).collect();
    let value = readings.iter().map(|reading| reading.value).sum();
    readings.first().map(|first| Reading { value, ..*first })
}

fn request(pod: &Pod, resource: &str, container: Option<&str>) -> Result<f64, String> {
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get(resource));
    if of_pod.is_some() && container.is_none() {
        return Ok(parsed(of_pod));
    }
    let init = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let sidecars = init.filter(|init| init.restart_policy.as_deref() == Some("Always"));
    let all = pod.spec.iter().flat_map(|spec| &spec.containers).chain(sidecars);
    let mut all = all.filter(|one| container.is_none_or(|wanted| wanted == one.name)).peekable();
    if all.peek().is_none() {
        return Err(format!(
            "container {} not present in metrics for pod {}",
            container.unwrap_or_default(),
            pod.name()
        ));
    }
    let of = |one: &Container| {
        let requests = one.resources.as_ref().and_then(|resources| resources.requests.as_ref());
        let asked = requests.and_then(|requests| requests.get(resource)?.0.parse::<Quantity>().ok());
        asked
            .map(|asked| asked.as_f64())
            .ok_or_else(|| format!("missing request for {resource} in container {} of Pod {}", one.name, pod.name()))
    };
    all.map(of).sum()
}

#[cfg(test)]
mod tests;

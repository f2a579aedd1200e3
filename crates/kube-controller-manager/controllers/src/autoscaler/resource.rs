//! Resource and ContainerResource metrics: CPU and memory.

use api::quantity::{Format, Quantity};
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::{Container, Pod};
use registry::amounts::Amounts;
use registry::pod_amounts::{self, CountingMode};

use super::replicas::{MetricGoal, PodMetric, UsageSample, is_counted, is_ready, propose_replicas, to_milli};
use super::{Failed, HpaSync, Proposal, Text, Usage, parse_quantity};
use crate::meta::Meta;
use crate::pods;

impl HpaSync<'_> {
    /// Returns `None` for a metric of another type.
    pub(super) fn resource_proposal(&self, metric: &MetricSpec, current: i32) -> Option<Result<Proposal, Failed>> {
        let (name, container, target, reason, kind) = match (&metric.resource, &metric.container_resource) {
            (Some(of), _) => (&of.name, None, &of.target, "FailedGetResourceMetric", "resource"),
            (_, Some(of)) => {
                (&of.name, Some(&*of.container), &of.target, "FailedGetContainerResourceMetric", "container resource")
            }
            _ => return None,
        };
        let (what, measure) = match target.average_utilization {
            Some(_) => (format!("{kind} utilization (percentage of request)"), "utilization"),
            None => ("resource".to_owned(), "usage"),
        };
        let proposal = |(replicas, is_above_target, current)| {
            let (mut status, own) = (MetricStatus { type_: metric.type_.clone(), ..Default::default() }, name.clone());
            match container.map(str::to_owned) {
                None => status.resource = Some(ResourceMetricStatus { name: own, current }),
                Some(container) => {
                    status.container_resource = Some(ContainerResourceMetricStatus { name: own, container, current });
                }
            }
            Proposal { replicas, is_above_target, name: format!("{name} {what}"), status }
        };
        let failed = |why| (reason, format!("failed to get {name} {measure}: {why}"));
        Some(self.resource_replicas(name, container, target, current).map(proposal).map_err(failed))
    }

    /// Returns the replica count, whether usage is above the target, and the value for the status.
    fn resource_replicas(
        &self,
        name: &str,
        container: Option<&str>,
        target: &MetricTarget,
        current: i32,
    ) -> Result<(i32, bool, MetricValueStatus), String> {
        let usage = self.observed.usage.as_ref().map_err(|why| {
            format!(
                "unable to get metrics for resource {name}: unable to fetch metrics from resource metrics API: {why}"
            )
        })?;
        if usage.is_empty() {
            return Err(format!(
                "unable to get metrics for resource {name}: no metrics returned from resource metrics API"
            ));
        }
        self.require_pods()?;
        let percent = target.average_utilization;
        let goal = percent.map_or(MetricGoal::Average(to_milli(parse_quantity(target.average_value.as_ref()))), |it| {
            MetricGoal::Utilization(it.into())
        });
        let mut metrics = Vec::new();
        for pod in self.observed.pods.iter().filter(|pod| is_counted(pod)) {
            let (value, reading) = pod_usage(usage, pod, name, container).unzip();
            metrics.push(PodMetric {
                value: value.or((pods::phase(pod) == "Pending").then_some(0)),
                request: if percent.is_some() { to_milli(request(pod, name, container)?) } else { 0 },
                ready: is_ready(pod, reading, (name == "cpu").then_some(self.observed.warm_up), self.now),
            });
        }
        let (replicas, current_usage) = propose_replicas(current, &metrics, goal, self.tolerance())?;
        let format = if name == "memory" { Format::BinarySi } else { Format::DecimalSi };
        let updated = MetricValueStatus {
            average_utilization: percent.map(|_| i32::try_from(current_usage.percent).unwrap_or(i32::MAX)),
            average_value: Some(Text(
                Quantity::from_milli(i64::try_from(current_usage.average).unwrap_or(i64::MAX), format).to_string(),
            )),
            value: None,
        };
        Ok((replicas, current_usage.ratio(goal) > 1.0, updated))
    }
}

/// Returns the usage in milli-units of one container or of the whole pod, and one of the samples for its timestamp.
fn pod_usage(usage: &Usage, pod: &Pod, resource: &str, container: Option<&str>) -> Option<(i128, UsageSample)> {
    let own = usage.range((pod.name().to_owned(), String::new())..).take_while(|((name, _), _)| name == pod.name());
    let own = own.filter(|((_, name), _)| container.is_none_or(|wanted| wanted == name));
    let readings: Vec<UsageSample> = own.map(|(_, readings)| readings.get(resource).copied()).collect::<Option<_>>()?;
    Some((readings.iter().map(|reading| to_milli(reading.value)).sum(), *readings.first()?))
}

pub(super) fn request(pod: &Pod, resource: &str, container: Option<&str>) -> Result<f64, String> {
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    if of_pod.is_some_and(|requests| !requests.is_empty()) && container.is_none() {
        let mut whole = pod_amounts::pod_totals(pod, CountingMode::Asked).requests;
        whole.add(&Amounts::of(pod.spec.as_ref().and_then(|spec| spec.overhead.as_ref())));
        let asked = whole.get(resource).map(|asked| asked.as_f64());
        return asked.ok_or_else(|| format!("missing pod-level request for {resource} in Pod {}", pod.name()));
    }
    let init = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let sidecars = init.filter(|init| init.restart_policy.as_deref() == Some("Always"));
    let all = pod.spec.iter().flat_map(|spec| &spec.containers).chain(sidecars);
    let mut all = all.filter(|one| container.is_none_or(|wanted| wanted == one.name)).peekable();
    if all.peek().is_none() {
        return Err(format!("container {} not found in Pod {}", container.unwrap_or_default(), pod.name()));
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

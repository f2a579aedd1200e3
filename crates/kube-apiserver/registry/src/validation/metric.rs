//! The metrics that an autoscaler follows, and their targets.

use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec, MetricTarget};

use super::{Error, ErrorList, Path, json, maybe_name, names, reference, resources, supported, text};

pub fn metric(m: &MetricSpec, path: &Path, errs: &mut ErrorList) {
    let types = ["ContainerResource", "External", "Object", "Pods", "Resource"];
    if m.type_.is_empty() {
        errs.push(Error::required(&path.child("type"), "must specify a metric source type"));
    }
    supported(&m.type_, &types, &path.child("type"), errs);
    let set = [
        (m.object.is_some(), "object", "Object"),
        (m.pods.is_some(), "pods", "Pods"),
        (m.resource.is_some(), "resource", "Resource"),
        (m.container_resource.is_some(), "containerResource", "ContainerResource"),
        (m.external.is_some(), "external", "External"),
    ];
    let several = set.iter().filter(|(is_set, ..)| *is_set).count() > 1;
    for (is_set, field, kind) in set {
        if !is_set && kind == m.type_ {
            let detail = "must populate information for the given metric source";
            errs.push(Error::required(&path.child(field), detail));
        } else if is_set && kind != m.type_ && several {
            let detail = "must populate the given metric source only";
            errs.push(Error::forbidden(&path.child(field), detail));
        }
    }
    resource_metrics(m, path, errs);
    custom_metrics(m, path, errs);
}

fn resource_metrics(m: &MetricSpec, path: &Path, errs: &mut ErrorList) {
    if let Some(of) = &m.resource {
        resource_target(&of.name, &of.target, &path.child("resource"), errs);
    }
    if let Some(of) = &m.container_resource {
        let path = path.child("containerResource");
        if !of.name.is_empty() {
            resources::container_resource_name(&of.name, &path.child("name"), errs);
        }
        if of.container.is_empty() {
            errs.push(Error::required(&path.child("container"), "must specify a container"));
        }
        maybe_name(&of.container, names::dns_label, &path.child("container"), errs);
        resource_target(&of.name, &of.target, &path, errs);
    }
}

/// The target of a resource metric is a utilization of the request, or an average value per pod.
fn resource_target(name: &str, of: &MetricTarget, path: &Path, errs: &mut ErrorList) {
    if name.is_empty() {
        errs.push(Error::required(&path.child("name"), "must specify a resource name"));
    }
    let path = path.child("target");
    target(of, &path, errs);
    match (&of.average_utilization, &of.average_value) {
        (None, None) => {
            let detail = "must set either a target raw value or a target utilization";
            errs.push(Error::required(&path.child("averageUtilization"), detail));
        }
        (Some(_), Some(_)) => {
            let detail = "may not set both a target raw value and a target utilization";
            errs.push(Error::forbidden(&path.child("averageValue"), detail));
        }
        _ => {}
    }
}

fn custom_metrics(m: &MetricSpec, path: &Path, errs: &mut ErrorList) {
    if let Some(of) = &m.object {
        let (object, path) = (&of.described_object, path.child("object"));
        reference::kind_and_name(&object.kind, &object.name, &path.child("describedObject"), errs);
        reference::api_version(text(&object.api_version), &path.child("describedObject"), errs);
        named_metric(&of.metric, &of.target, "must set either a target value or averageValue", &path, errs);
    }
    if let Some(of) = &m.pods {
        let per_pod = MetricTarget { value: None, ..of.target.clone() };
        named_metric(&of.metric, &per_pod, "must specify a positive target averageValue", &path.child("pods"), errs);
    }
    if let Some(of) = &m.external {
        let path = path.child("external");
        named_metric(
            &of.metric,
            &of.target,
            "must set either a target value for metric or a per-pod target",
            &path,
            errs,
        );
        if of.target.value.is_some() && of.target.average_value.is_some() {
            let detail = "may not set both a target value for metric and a per-pod target";
            errs.push(Error::forbidden(&path.child("target.value"), detail));
        }
    }
}

fn named_metric(metric: &MetricIdentifier, of: &MetricTarget, no_value: &str, path: &Path, errs: &mut ErrorList) {
    if metric.name.is_empty() {
        errs.push(Error::required(&path.child("metric.name"), "must specify a metric name"));
    }
    maybe_name(&metric.name, names::path_segment, &path.child("metric.name"), errs);
    target(of, &path.child("target"), errs);
    if of.value.is_none() && of.average_value.is_none() {
        errs.push(Error::required(&path.child("target.averageValue"), no_value));
    }
}

fn target(of: &MetricTarget, path: &Path, errs: &mut ErrorList) {
    let (kind, at) = (of.type_.as_str(), path.child("type"));
    if kind.is_empty() {
        errs.push(Error::required(&at, "must specify a metric target type"));
    }
    if !matches!(kind, "Utilization" | "Value" | "AverageValue") {
        errs.push(Error::invalid(&at, kind, "must be either Utilization, Value, or AverageValue"));
    }
    for (amount, field) in [(&of.value, "value"), (&of.average_value, "averageValue")] {
        if amount.as_ref().and_then(|q| resources::value(&q.0)).is_some_and(|v| v.is_zero() || v.is_negative()) {
            errs.push(Error::invalid(&path.child(field), json(amount), "must be positive"));
        }
    }
    if let Some(share) = of.average_utilization.filter(|share| *share < 1) {
        errs.push(Error::invalid(&path.child("averageUtilization"), share, "must be greater than 0"));
    }
}

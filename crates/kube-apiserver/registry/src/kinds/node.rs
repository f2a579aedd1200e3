//! Node. Its pod CIDRs and provider ID cannot change once they are set.

use k8s_openapi::api::core::v1::{Node, NodeSpec, NodeStatus};
use serde_json::{Map, Value};

use super::{keeps_spec_or_status, reset_spec_or_status};
use crate::defaults::round_up_to_milli;
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, check_name, items, json, names, repeated, resources, scheduling, shown, spec, status, text,
};

const PREFER_AVOID_PODS: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";
const MAX_FEATURE_BYTES: usize = 253;

pub struct Rules;

impl Strategy for Rules {
    type Object = Node;

    fn default(&self, object: &mut Node) {
        let spec = object.spec.get_or_insert_with(NodeSpec::default);
        // `podCIDR` is the first of `podCIDRs`; where they differ, the singular field is what the client meant.
        let first = spec.pod_cidrs.iter().flatten().next().cloned();
        match spec.pod_cidr.clone().filter(|cidr| !cidr.is_empty()) {
            Some(cidr) if first.as_ref() != Some(&cidr) => spec.pod_cidrs = Some(vec![cidr]),
            None if first.is_some() => spec.pod_cidr = first,
            _ => {}
        }
        let status = object.status.get_or_insert_with(NodeStatus::default);
        round_up_to_milli([&mut status.capacity, &mut status.allocatable]);
        if status.allocatable.is_none() {
            status.allocatable.clone_from(&status.capacity);
        }
    }

    fn is_prepared(&self, new: &Node, old: Option<&Node>, ctx: &Context) -> bool {
        new.spec.iter().all(|spec| spec.config_source.is_none())
            && new.status.iter().all(|status| status.config.is_none())
            && old.is_none_or(|old| keeps_spec_or_status!(new, old, ctx))
    }

    fn prepare_create(&self, object: &mut Node, _ctx: &Context) {
        drop_config_source(object);
    }

    fn prepare_update(&self, new: &mut Node, old: &Node, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
        drop_config_source(new);
    }

    fn validate_create(&self, object: &Node, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(object, &mut errs);
        errs
    }

    fn validate_update(&self, new: &Node, old: &Node, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let addresses: Vec<_> = new.status.iter().flat_map(|of| of.addresses.iter().flatten()).collect();
        for (i, _) in repeated(addresses.iter().map(|of| (&of.type_, &of.address))) {
            errs.push(shown::duplicate(&status().child("addresses").index(i), addresses[i], ""));
        }
        if ctx.status {
            validate_annotations(new, &mut errs);
            validate_declared_features(new, &mut errs);
            validate_capacity(new, &mut errs);
            return errs;
        }
        validate(new, &mut errs);
        validate_write_once_fields(new, old, &mut errs);
        errs
    }

    fn warnings(&self, object: &Node) -> Vec<String> {
        let advice = "spec.externalID: this field is deprecated, and is unused by Kubernetes";
        let applies = object.spec.as_ref().is_some_and(|s| !text(&s.external_id).is_empty());
        let ranges = object.spec.iter().flat_map(|s| s.pod_cidrs.iter().flatten()).enumerate();
        let cidr_warnings =
            ranges.filter_map(|(at, range)| crate::warnings::range(range, &Path::new("spec.podCIDRs").index(at)));
        applies.then(|| advice.to_owned()).into_iter().chain(cidr_warnings).collect()
    }
}

/// Kubelets are no longer configured through the API.
fn drop_config_source(node: &mut Node) {
    node.spec.iter_mut().for_each(|spec| spec.config_source = None);
    node.status.iter_mut().for_each(|status| status.config = None);
}

/// Validates the `preferAvoidPods` annotation. No scheduler uses it any more, but its format is still checked.
fn validate_avoid_pods(json: &str, errs: &mut ErrorList) {
    let path = Path::new("metadata.annotations");
    let read = serde_json::from_str::<Option<Map<String, Value>>>(if json.is_empty() { "null" } else { json });
    let all = match read {
        Ok(all) => Value::Object(all.unwrap_or_default()),
        Err(error) => {
            let why = schema::syntax_error(json.as_bytes()).unwrap_or_else(|| error.to_string());
            return errs.push(Error::invalid(&path.child("AvoidPods"), PREFER_AVOID_PODS, &why));
        }
    };
    for (i, one) in all["preferAvoidPods"].as_array().into_iter().flatten().enumerate() {
        let (path, owner) =
            (path.child(PREFER_AVOID_PODS).index(i).child("PodSignature"), &one["podSignature"]["podController"]);
        if owner.is_null() {
            errs.push(Error::required(&path, ""));
        } else if owner["controller"] != true {
            errs.push(Error::invalid(&path.child("PodController.Controller"), false, "must point to a controller"));
        }
    }
}

fn validate_annotations(object: &Node, errs: &mut ErrorList) {
    const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";
    if let Some(json) = object.metadata.annotations.as_ref().and_then(|all| all.get(TAINTS)) {
        let path = Path::new("metadata.annotations");
        scheduling::taints(
            &crate::validation::pod_annotations::embedded(TAINTS, json, &path, errs),
            &path.child(TAINTS),
            errs,
        );
    }
    if let Some(json) = object.metadata.annotations.as_ref().and_then(|all| all.get(PREFER_AVOID_PODS)) {
        validate_avoid_pods(json, errs);
    }
}

fn validate(object: &Node, errs: &mut ErrorList) {
    validate_annotations(object, errs);
    validate_declared_features(object, errs);
    let Some(node) = &object.spec else { return };
    scheduling::taints(&node.taints, &Path::new("metadata").child("taints"), errs);
    for (path, cidr) in items(&node.pod_cidrs, &spec().child("podCIDRs")) {
        check_name(cidr, names::cidr, &path, errs);
    }
    if repeated(node.pod_cidrs.iter().flatten().map(|cidr| cidr.contains(':'))).next().is_some() {
        let detail = "may specify no more than one CIDR for each IP family";
        errs.push(Error::invalid(&spec().child("podCIDRs"), json(&node.pod_cidrs), detail));
    }
    validate_capacity(object, errs);
}

fn validate_declared_features(object: &Node, errs: &mut ErrorList) {
    let all = object.status.as_ref().and_then(|of| of.declared_features.as_deref()).unwrap_or_default();
    let at = |i: usize| status().child("declaredFeatures").index(i);
    for (i, name) in all.iter().enumerate() {
        if let Some(why) = feature_name_error(name) {
            errs.push(Error::invalid(&at(i), name.as_str(), &format!("invalid feature name {name:?}: {why}")));
        }
        match all[..i].last() {
            Some(before) if before == name => errs.push(Error::duplicate(&at(i), name.as_str())),
            Some(before) if before > name => {
                errs.push(Error::invalid(&at(i), name.as_str(), "list must be sorted alphabetically"))
            }
            _ => {}
        }
    }
}

fn feature_name_error(feature: &str) -> Option<String> {
    const FORMAT: &str = "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., \
        MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes";
    if feature.len() > MAX_FEATURE_BYTES {
        return Some(format!("must be no more than {MAX_FEATURE_BYTES} characters"));
    }
    let is_word = |part: &str| part.starts_with(char::is_alphabetic) && part.bytes().all(|b| b.is_ascii_alphanumeric());
    let fits = feature.starts_with(char::is_uppercase) && feature.split('/').all(is_word);
    (!fits).then(|| FORMAT.to_owned())
}

fn validate_capacity(object: &Node, errs: &mut ErrorList) {
    let Some(node) = &object.status else { return };
    if let Some(swap) = node.node_info.as_ref().and_then(|of| of.swap.as_ref()?.capacity).filter(|bytes| *bytes < 0) {
        errs.push(Error::invalid(&Path::new("metadata.nodeSwapStatus.capacity"), swap, "must be greater than zero"));
    }
    for (list, name) in [(&node.capacity, "capacity"), (&node.allocatable, "allocatable")] {
        for (resource, quantity) in list.iter().flatten() {
            resources::quantity(resource, quantity, &status().child(name).child(resource), errs);
        }
    }
}

fn validate_write_once_fields(new: &Node, old: &Node, errs: &mut ErrorList) {
    let (new, old) = (new.spec.clone().unwrap_or_default(), old.spec.clone().unwrap_or_default());
    if old.pod_cidrs.as_ref().is_some_and(|c| !c.is_empty()) && new.pod_cidrs != old.pod_cidrs {
        let detail = "node updates may not change podCIDR except from \"\" to valid";
        errs.push(Error::forbidden(&spec().child("podCIDRs"), detail));
    }
    if text(&new.external_id) != text(&old.external_id) {
        errs.push(Error::forbidden(&spec().child("externalID"), "may not be updated"));
    }
    if !text(&old.provider_id).is_empty() && text(&new.provider_id) != text(&old.provider_id) {
        let detail = "node updates may not change providerID except from \"\" to valid";
        errs.push(Error::forbidden(&spec().child("providerID"), detail));
    }
}

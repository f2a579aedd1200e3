//! LimitRange: defaults and limits for the resources of containers, pods and PVCs.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{LimitRange, LimitRangeItem, LimitRangeSpec};

use crate::defaults::{fill_list, fill_text, round_up_to_milli};
use crate::strategy::{Context, Strategy};
use crate::validation::resources::{self, ResourceList};
use crate::validation::{Error, ErrorList, Path, check_name, names, spec, text};

pub struct Rules;

impl Strategy for Rules {
    type Object = LimitRange;

    const PREPARE_KEEPS_SPEC: bool = true;
    const ALLOW_CREATE_ON_UPDATE: bool = true;

    fn default(&self, object: &mut LimitRange) {
        for item in &mut object.spec.get_or_insert_with(LimitRangeSpec::default).limits {
            round_up_to_milli([&mut item.max, &mut item.min, &mut item.max_limit_request_ratio]);
            round_up_to_milli([&mut item.default, &mut item.default_request]);
            if item.type_ == "Container" {
                container_defaults(item);
            }
        }
    }

    /// Unlike all other kinds, a LimitRange needs no name. It defaults to the UID.
    fn prepare_create(&self, object: &mut LimitRange, _ctx: &Context) {
        fill_text(&mut object.metadata.name, text(&object.metadata.uid));
    }

    fn validate_create(&self, object: &LimitRange, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let mut seen = BTreeSet::new();
        for (i, item) in object.spec.iter().flat_map(|s| &s.limits).enumerate() {
            let path = spec().child("limits").index(i);
            check_name(&item.type_, names::qualified_name, &path.child("type"), &mut errs);
            if !seen.insert(item.type_.as_str()) {
                errs.push(Error::duplicate(&path.child("type"), item.type_.as_str()));
            }
            validate(item, &path, &mut errs);
        }
        errs
    }
}

/// The default limit falls back to the maximum, the default request to the limit, then to the minimum.
fn container_defaults(item: &mut LimitRangeItem) {
    fill_list(&mut item.default, item.max.as_ref());
    fill_list(&mut item.default_request, item.default.as_ref());
    fill_list(&mut item.default_request, item.min.as_ref());
    item.default.take_if(|list| list.is_empty());
    item.default_request.take_if(|list| list.is_empty());
}

fn validate(item: &LimitRangeItem, path: &Path, errs: &mut ErrorList) {
    let lists = [
        (&item.max, "max"),
        (&item.min, "min"),
        (&item.default, "default"),
        (&item.default_request, "defaultRequest"),
        (&item.max_limit_request_ratio, "maxLimitRequestRatio"),
    ];
    let of_pods = matches!(item.type_.as_str(), "Container" | "Pod");
    let check = if of_pods { resources::container_resource_name } else { resources::resource_name };
    for (list, field) in lists {
        for name in list.iter().flatten().map(|(name, _)| name) {
            check(name, &path.child(field).key(name), errs);
        }
    }
    if item.type_ == "Pod" {
        for (list, field) in [(&item.default, "default"), (&item.default_request, "defaultRequest")] {
            if list.as_ref().is_some_and(|l| !l.is_empty()) {
                errs.push(Error::forbidden(&path.child(field), "may not be specified when `type` is 'Pod'"));
            }
        }
    }
    validate_bounds_order(item, path, errs);
    validate_ratios(item, &path.child("maxLimitRequestRatio"), errs);
    validate_by_type(item, path, errs);
    validate_no_overcommit(item, &path.child("defaultRequest"), errs);
}

/// For resources that cannot be overcommitted, the default request must equal the default limit. Otherwise every pod
/// that gets them would be rejected.
fn validate_no_overcommit(item: &LimitRangeItem, path: &Path, errs: &mut ErrorList) {
    for (name, request) in item.default_request.iter().flatten().filter(|(name, _)| !resources::may_overcommit(name)) {
        let Some(limit) = item.default.as_ref().and_then(|limits| limits.get(name)) else { continue };
        if resources::value(&limit.0) != resources::value(&request.0) {
            let detail =
                format!("default value {} must equal to defaultRequest value {} in {name}", limit.0, request.0);
            errs.push(Error::invalid(&path.key(name), request.0.as_str(), &detail));
        }
    }
}

fn validate_by_type(item: &LimitRangeItem, path: &Path, errs: &mut ErrorList) {
    match item.type_.as_str() {
        "PersistentVolumeClaim" if !item.min.iter().chain(&item.max).any(|list| list.contains_key("storage")) => {
            let detail = "either minimum or maximum storage value is required, but neither was provided";
            errs.push(Error::required(&path.child("limits"), detail));
        }
        "Container" | "PersistentVolumeClaim" | "Pod" => {}
        other if !other.contains('/') && names::qualified_name(other).is_empty() => {
            errs.push(Error::invalid(&path.child("type"), other, "must be a standard limit type or fully qualified"));
        }
        _ => {}
    }
}

fn validate_ratios(item: &LimitRangeItem, path: &Path, errs: &mut ErrorList) {
    for (name, given) in item.max_limit_request_ratio.iter().flatten() {
        // Divide whole thousandths, so that 300m / 100m is exactly 3.
        let milli =
            |list: &Option<ResourceList>| Some(resources::value(&list.as_ref()?.get(name)?.0)?.milli_value() as f64);
        let Some(ratio) = milli(&item.max_limit_request_ratio).map(|ratio| ratio / 1000.0) else { continue };
        let why = match milli(&item.max).zip(milli(&item.min)).map(|(max, min)| max / min) {
            _ if ratio < 1.0 => "less than 1".to_owned(),
            Some(most) if ratio > most => format!("greater than max/min = {most:.6}"),
            _ => continue,
        };
        errs.push(Error::invalid(&path.key(name), given.0.as_str(), &format!("ratio {} is {why}", given.0)));
    }
}

/// Checks that no lower bound exceeds an upper one.
fn validate_bounds_order(item: &LimitRangeItem, path: &Path, errs: &mut ErrorList) {
    // The last two columns are the field that the error names, and whether it shows the upper bound.
    let pairs = [
        (&item.min, "min", &item.max, "max", "min", false),
        (&item.min, "min", &item.default_request, "default request", "defaultRequest", true),
        (&item.default_request, "default request", &item.max, "max", "defaultRequest", false),
        (&item.default_request, "default request", &item.default, "default limit", "defaultRequest", false),
        (&item.min, "min", &item.default, "default", "default", false),
        (&item.default, "default", &item.max, "max", "default", true),
    ];
    for (low, low_name, high, high_name, field, upper) in pairs {
        for (name, quantity) in low.iter().flatten() {
            let Some(bound) = high.as_ref().and_then(|h| h.get(name)) else { continue };
            let (Some(a), Some(b)) = (resources::value(&quantity.0), resources::value(&bound.0)) else { continue };
            if a > b {
                let detail = format!("{low_name} value {} is greater than {high_name} value {}", quantity.0, bound.0);
                let reported_value = if upper { bound } else { quantity };
                errs.push(Error::invalid(&path.child(field).key(name), reported_value.0.as_str(), &detail));
            }
        }
    }
}

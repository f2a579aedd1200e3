//! Applies a LimitRange: default resources for containers, and limits for containers, pods and PVCs.

use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{Container, LimitRange, LimitRangeItem, PersistentVolumeClaim, Pod};

use crate::amounts::{Amounts, ResourceList};
use crate::pod_amounts::{self, CountingMode, PodAmounts};

/// The annotation that records the defaults that a pod was given.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

/// The size limit of all annotations. A pod with a longer annotation would be rejected anyway.
const MAX_ANNOTATION_BYTES: usize = 256 << 10;
/// Checking stops after this many violations, because every container can violate every limit.
const MAX_VIOLATIONS: usize = 1000;

/// Sets the requests and limits that containers omit. Returns whether the pod changed.
pub fn default(ranges: &[LimitRange], pod: &mut Pod) -> Result<bool, String> {
    let mut bytes_left = MAX_ANNOTATION_BYTES;
    ranges.iter().try_fold(false, |changed, range| Ok(apply_range_defaults(range, pod, &mut bytes_left)? || changed))
}

fn apply_range_defaults(range: &LimitRange, pod: &mut Pod, bytes_left: &mut usize) -> Result<bool, String> {
    let mut given = Vec::new();
    let (mut requests, mut limits) = (ResourceList::new(), ResourceList::new());
    for item in items_of_type(range, "Container") {
        requests.extend(item.default_request.clone().unwrap_or_default());
        limits.extend(item.default.clone().unwrap_or_default());
    }
    if let Some(spec) = &mut pod.spec {
        let inits = spec.init_containers.iter_mut().flatten().map(|container| (container, "init container"));
        for (container, what) in spec.containers.iter_mut().map(|container| (container, "container")).chain(inits) {
            let notes = default_container(container, what, &requests, &limits);
            let left = bytes_left.checked_sub(notes.iter().map(String::len).sum());
            *bytes_left = left.ok_or("the LimitRange defaults for the containers would make the pod too large")?;
            given.extend(notes);
        }
    }
    if given.is_empty() {
        return Ok(false);
    }
    let text = format!("LimitRanger plugin set: {}", given.join("; "));
    pod.metadata.annotations.get_or_insert_default().insert(ANNOTATION.to_owned(), text);
    Ok(true)
}

/// Defaults one container, and describes the changes for the annotation.
fn default_container(
    container: &mut Container,
    what: &str,
    requests: &ResourceList,
    limits: &ResourceList,
) -> Vec<String> {
    let mut given = Vec::new();
    let resources = container.resources.get_or_insert_default();
    for (field, defaults, word) in
        [(&mut resources.requests, requests, "request"), (&mut resources.limits, limits, "limit")]
    {
        let list = field.get_or_insert_default();
        let missing: Vec<_> = defaults.iter().filter(|(name, _)| !list.contains_key(*name)).collect();
        let names: Vec<&str> = missing.iter().map(|(name, _)| name.as_str()).collect();
        if !names.is_empty() {
            given.push(format!("{} {word} for {what} {}", names.join(", "), container.name));
        }
        list.extend(missing.into_iter().map(|(name, amount)| (name.clone(), amount.clone())));
        if list.is_empty() {
            *field = None;
        }
    }
    given
}

/// Checks a pod, and reports all violations in one message.
pub fn check_pod(range: &LimitRange, pod: &Pod) -> Result<(), String> {
    let mut violations = Vec::new();
    for item in items_of_type(range, "Container") {
        let spec = pod.spec.as_ref();
        let containers = spec.into_iter().flat_map(|s| s.containers.iter().chain(s.init_containers.iter().flatten()));
        for container in containers {
            check_item(item, &pod_amounts::of_requirements(container.resources.as_ref()), &mut violations);
            if violations.len() >= MAX_VIOLATIONS {
                return aggregate_violations(&violations);
            }
        }
    }
    for item in items_of_type(range, "Pod") {
        check_item(item, &pod_amounts::pod_totals(pod, CountingMode::Asked), &mut violations);
    }
    aggregate_violations(&violations)
}

/// Checks a PVC, which has only requests.
pub fn check_claim(range: &LimitRange, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let mut violations = Vec::new();
    let resources = claim.spec.as_ref().and_then(|s| s.resources.as_ref());
    let requests = Amounts::of(resources.and_then(|r| r.requests.as_ref()));
    let amounts = PodAmounts { requests, limits: Amounts::default() };
    for item in items_of_type(range, "PersistentVolumeClaim") {
        violations
            .extend(Amounts::of(item.min.as_ref()).iter().filter_map(|(n, q)| minimum(&item.type_, n, q, &amounts)));
        for (name, bound) in Amounts::of(item.max.as_ref()).iter() {
            let at_most = format!("maximum {name} usage per {} is {bound}", item.type_);
            match amounts.requests.get(name) {
                None => violations.push(format!("{at_most}.  No request is specified")),
                Some(request) if request > bound => violations.push(format!("{at_most}, but request is {request}")),
                Some(_) => {}
            }
        }
    }
    aggregate_violations(&violations)
}

fn items_of_type<'a>(range: &'a LimitRange, kind: &'a str) -> impl Iterator<Item = &'a LimitRangeItem> {
    range.spec.iter().flat_map(|s| &s.limits).filter(move |item| item.type_ == kind)
}

fn check_item(item: &LimitRangeItem, amounts: &PodAmounts, violations: &mut Vec<String>) {
    type Rule = fn(&str, &str, Quantity, &PodAmounts) -> Option<String>;
    let rules: [(&Option<ResourceList>, Rule); 3] =
        [(&item.min, minimum), (&item.max, maximum_violation), (&item.max_limit_request_ratio, ratio_violation)];
    for (bounds, rule) in rules {
        let bounds = Amounts::of(bounds.as_ref());
        violations.extend(bounds.iter().filter_map(|(name, bound)| rule(&item.type_, name, bound, amounts)));
    }
}

fn minimum(kind: &str, name: &str, bound: Quantity, amounts: &PodAmounts) -> Option<String> {
    let at_least = format!("minimum {name} usage per {kind} is {bound}");
    match (amounts.requests.get(name), amounts.limits.get(name)) {
        (None, _) => Some(format!("{at_least}.  No request is specified")),
        (Some(request), _) if request < bound => Some(format!("{at_least}, but request is {request}")),
        (_, Some(limit)) if limit < bound => Some(format!("{at_least}, but limit is {limit}")),
        _ => None,
    }
}

fn maximum_violation(kind: &str, name: &str, bound: Quantity, amounts: &PodAmounts) -> Option<String> {
    let at_most = format!("maximum {name} usage per {kind} is {bound}");
    match (amounts.limits.get(name), amounts.requests.get(name)) {
        (None, _) => Some(format!("{at_most}.  No limit is specified")),
        (Some(limit), _) if limit > bound => Some(format!("{at_most}, but limit is {limit}")),
        (_, Some(request)) if request > bound => Some(format!("{at_most}, but request is {request}")),
        _ => None,
    }
}

fn ratio_violation(kind: &str, name: &str, bound: Quantity, amounts: &PodAmounts) -> Option<String> {
    let at_most = format!("{name} max limit to request ratio per {kind} is {bound}");
    let positive = |amount: &Quantity| !amount.is_zero();
    let Some(request) = amounts.requests.get(name).filter(positive) else {
        return Some(format!("{at_most}, but no request is specified or request is 0"));
    };
    let Some(limit) = amounts.limits.get(name).filter(positive) else {
        return Some(format!("{at_most}, but no limit is specified or limit is 0"));
    };
    // Divide whole numbers, because 1.05 / 0.35 is slightly more than 3 in floating point.
    let milli = |amount: Quantity| (amount.as_f64() * 1000.0).round();
    let given = milli(limit) / milli(request);
    (given > bound.as_f64()).then(|| format!("{at_most}, but provided ratio is {given:.6}"))
}

/// Returns one violation as it is, or several in brackets without duplicates.
fn aggregate_violations(violations: &[String]) -> Result<(), String> {
    let mut unique: Vec<&str> = Vec::new();
    for text in violations.iter().take(MAX_VIOLATIONS) {
        if !unique.contains(&text.as_str()) {
            unique.push(text);
        }
    }
    match unique.as_slice() {
        [] => Ok(()),
        [one] => Err((*one).to_owned()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn range(item: Value) -> LimitRange {
        serde_json::from_value(json!({"spec": {"limits": [item]}})).expect("a limit range")
    }

    fn pod(resources: Value) -> Pod {
        let container = json!({"name": "c", "resources": resources});
        serde_json::from_value(json!({"spec": {"containers": [container]}})).expect("a pod")
    }

    #[test]
    fn containers_get_what_they_do_not_ask_for() {
        let range = range(json!({
            "type": "Container", "default": {"cpu": "500m", "memory": "500Mi"}, "defaultRequest": {"cpu": "100m"},
        }));
        let check = |resources: Value, expected: Value, note: Option<&str>| {
            let mut pod = pod(resources);
            assert_eq!(default(std::slice::from_ref(&range), &mut pod), Ok(note.is_some()));
            let got = pod.spec.as_ref().map(|s| serde_json::to_value(&s.containers[0].resources).expect("writes"));
            assert_eq!(got, Some(expected));
            let notes = pod.metadata.annotations.unwrap_or_default();
            assert_eq!(notes.get("kubernetes.io/limit-ranger").map(String::as_str), note);
        };
        check(
            json!({}),
            json!({"limits": {"cpu": "500m", "memory": "500Mi"}, "requests": {"cpu": "100m"}}),
            Some("LimitRanger plugin set: cpu request for container c; cpu, memory limit for container c"),
        );
        check(
            json!({"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}),
            json!({"limits": {"cpu": "1", "memory": "500Mi"}, "requests": {"cpu": "1"}}),
            Some("LimitRanger plugin set: memory limit for container c"),
        );
        let full = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1"}});
        check(full.clone(), full, None);
    }

    #[test]
    fn pods_and_containers_stay_within_bounds() {
        let check = |item: Value, resources: Value, expected: &str| {
            let got = check_pod(&range(item.clone()), &pod(resources)).err().unwrap_or_default();
            assert_eq!(got, expected, "{item}");
        };
        let cpu = |request: &str, limit: &str| json!({"requests": {"cpu": request}, "limits": {"cpu": limit}});
        for kind in ["Container", "Pod"] {
            let min = json!({"type": kind, "min": {"cpu": "100m"}});
            let at_least = format!("minimum cpu usage per {kind} is 100m");
            check(min.clone(), json!({}), &format!("{at_least}.  No request is specified"));
            check(min.clone(), cpu("50m", "1"), &format!("{at_least}, but request is 50m"));
            check(min, cpu("100m", "1"), "");
            let max = json!({"type": kind, "max": {"cpu": "1"}});
            let at_most = format!("maximum cpu usage per {kind} is 1");
            check(max.clone(), json!({}), &format!("{at_most}.  No limit is specified"));
            check(max.clone(), cpu("1", "2"), &format!("{at_most}, but limit is 2"));
            check(max, cpu("1", "1"), "");
            let ratio = json!({"type": kind, "maxLimitRequestRatio": {"cpu": "2"}});
            let at_most = format!("cpu max limit to request ratio per {kind} is 2");
            check(ratio.clone(), json!({}), &format!("{at_most}, but no request is specified or request is 0"));
            check(ratio.clone(), cpu("1", "3"), &format!("{at_most}, but provided ratio is 3.000000"));
            check(ratio, cpu("1", "2"), "");
            check(json!({"type": kind, "maxLimitRequestRatio": {"cpu": "3"}}), cpu("350m", "1050m"), "");
        }
        check(
            json!({"type": "Container", "min": {"cpu": "100m", "memory": "1Mi"}}),
            cpu("50m", "1"),
            "[minimum cpu usage per Container is 100m, but request is 50m, minimum memory usage per Container is 1Mi.  \
             No request is specified]",
        );
    }

    #[test]
    fn claims_stay_within_bounds() {
        let range = range(json!({
            "type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"},
        }));
        let check = |size: &str, expected: &str| {
            let claim = json!({"spec": {"resources": {"requests": {"storage": size}}}});
            let claim = serde_json::from_value(claim).expect("a claim");
            assert_eq!(check_claim(&range, &claim).err().unwrap_or_default(), expected);
        };
        check("1Gi", "");
        check("512Mi", "minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 512Mi");
        check("3Gi", "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi");
    }
}

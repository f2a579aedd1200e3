//! Validates the request policy of a shared device's capacity.

use api::quantity::Quantity;
use k8s_openapi::api::resource::v1::{CapacityRequestPolicy, CapacityRequestPolicyRange, DeviceCapacity};

use super::{Error, ErrorList, Path, bounded_set};
use crate::validation::{NOT_NEGATIVE, resources::value};

const MAX_VALID_VALUES: usize = 10;

/// Only a device that allows multiple allocations may have a request policy.
pub fn capacity(of: &DeviceCapacity, shared: bool, path: &Path, errs: &mut ErrorList) {
    let Some(policy) = &of.request_policy else { return };
    let path = path.child("requestPolicy");
    if !shared {
        return errs.push(Error::forbidden(&path, "allowMultipleAllocations must be true"));
    }
    let Some(total) = value(&of.value.0) else { return };
    self::request_policy(policy, total, &path, errs);
}

fn request_policy(policy: &CapacityRequestPolicy, total: Quantity, path: &Path, errs: &mut ErrorList) {
    let default = policy.default.as_ref().and_then(|default| value(&default.0));
    let values = policy.valid_values.as_ref().is_some_and(|values| !values.is_empty());
    let missing = |by: &str| Error::required(&path.child("default"), &format!("required when {by} is defined"));
    match (&policy.valid_range, default) {
        (Some(_), _) if values => {
            let detail = "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the \
                          same time";
            errs.push(Error::forbidden(path, detail));
        }
        (Some(_), None) => errs.push(missing("validRange")),
        (Some(range), Some(default)) => self::range(range, default, total, &path.child("validRange"), errs),
        (None, None) if values => errs.push(missing("validValues")),
        (None, Some(default)) if values => self::valid_values(policy, default, total, &path.child("validValues"), errs),
        (None, _) => {}
    }
}

fn valid_values(policy: &CapacityRequestPolicy, default: Quantity, total: Quantity, path: &Path, errs: &mut ErrorList) {
    let given = policy.valid_values.as_deref().unwrap_or_default();
    for (at, pair) in given.windows(2).enumerate().filter(|(_, pair)| value(&pair[0].0) > value(&pair[1].0)) {
        let detail = "values must be sorted in ascending order";
        errs.push(Error::invalid(&path.index(at + 1), pair[1].0.as_str(), detail));
    }
    bounded_set(
        &policy.valid_values,
        MAX_VALID_VALUES,
        |option| option.0.as_str(),
        path,
        errs,
        |option, path, errs| {
            if value(&option.0) > Some(total) {
                let detail = format!("option is larger than capacity value: {total}");
                errs.push(Error::invalid(path, option.0.as_str(), &detail));
            }
        },
    );
    if !given.iter().any(|option| value(&option.0) == Some(default)) {
        let detail = "default value is not valid according to the requestPolicy";
        errs.push(Error::invalid(path, default.to_string(), detail));
    }
}

fn range(range: &CapacityRequestPolicyRange, default: Quantity, total: Quantity, path: &Path, errs: &mut ErrorList) {
    let Some(min) = value(&range.min.0) else {
        return errs.push(Error::required(&path.child("min"), "required when validRange is defined"));
    };
    let max = range.max.as_ref().and_then(|max| value(&max.0));
    let mut reject = |field: &str, value: Quantity, is_invalid: bool, detail: &str, bound: Quantity| {
        if is_invalid {
            errs.push(Error::invalid(&path.child(field), value.to_string(), &format!("{detail}: {bound}")));
        }
    };
    reject("min", min, min > total, "min is larger than capacity value", total);
    reject("default", default, default < min, "default is less than min", min);
    if let Some(max) = max {
        reject("max", min, min > max, "min is larger than max", max);
        reject("max", max, max > total, "max is larger than capacity value", total);
        reject("default", default, default > max, "default is more than max", max);
    }
    if let Some(step) = range.step.as_ref().and_then(|step| value(&step.0)) {
        self::range_step(step, [Some(default), Some(min), max], total, path, errs);
    }
}

/// Validates the step of a range, which counts from its minimum.
fn range_step(
    step: Quantity,
    [default, min, max]: [Option<Quantity>; 3],
    total: Quantity,
    path: &Path,
    errs: &mut ErrorList,
) {
    let (at, min) = (path.child("step"), min.unwrap_or(Quantity::ZERO));
    if step.is_zero() || step.is_negative() {
        return errs.push(Error::invalid(&at, step.to_string(), "must be greater than zero"));
    }
    if min + step > total {
        let detail = format!("one step {} is larger than capacity value: {total}", min + step);
        errs.push(Error::invalid(&at, step.to_string(), &detail));
    }
    let bounds = [("default", default), ("min", Some(min)), ("max", max)];
    let negative: Vec<_> =
        bounds.iter().filter_map(|(name, q)| Some((name, q.filter(Quantity::is_negative)?))).collect();
    for (name, value) in &negative {
        errs.push(Error::invalid(&path.child(name), value.to_string(), NOT_NEGATIVE));
    }
    if !negative.is_empty() {
        return;
    }
    let is_off_step = |value: &Quantity| (value.value() - min.value()) % step.value() != 0;
    for value in [default, max].into_iter().flatten().filter(is_off_step) {
        let detail = format!("value is not a multiple of a given step ({step}) from ({min})");
        errs.push(Error::invalid(&at, value.to_string(), &detail));
    }
}

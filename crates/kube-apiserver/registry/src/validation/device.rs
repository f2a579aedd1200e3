//! The validation that the DRA kinds in `resource.k8s.io` share.

pub(crate) mod capacity;
pub(crate) mod claim;
pub(crate) mod description;
pub(crate) mod names;
pub(crate) mod slice;
pub(crate) mod status;

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::{
    DeviceClassSpec, DeviceSelector, DeviceTaint, DeviceToleration, OpaqueDeviceConfiguration,
};
use schema::cel::{self, CheckError};
use serde_json::Value;

use super::{Error, ErrorList, Path, items, maybe_one_of, one_of, resources, text};

pub(crate) const MAX_CONFIGS: usize = 32;
const MAX_SELECTORS: usize = 32;
const MAX_EXPRESSION_BYTES: usize = 10 << 10;
const MAX_PARAMETERS_BYTES: usize = 10 << 10;
const MAX_TOLERATIONS: usize = 16;
const MAX_BINDING_CONDITIONS: usize = 4;
const EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];

/// Checks each item. If there are more than `max`, reports only that and returns false.
pub(crate) fn bounded_list<T>(
    list: &Option<Vec<T>>,
    max: usize,
    path: &Path,
    errs: &mut ErrorList,
    check: impl Fn(&T, &Path, &mut ErrorList),
) -> bool {
    let count = list.as_ref().map_or(0, Vec::len);
    if count > max {
        errs.push(Error::too_many(path, count, max));
        return false;
    }
    for (path, item) in items(list, path) {
        check(item, &path, errs);
    }
    true
}

/// Like [`bounded_list`], and the keys of the items must be unique.
pub(crate) fn bounded_set<T>(
    list: &Option<Vec<T>>,
    max: usize,
    key: impl Fn(&T) -> &str,
    path: &Path,
    errs: &mut ErrorList,
    check: impl Fn(&T, &Path, &mut ErrorList),
) {
    if !bounded_list(list, max, path, errs, check) {
        return;
    }
    let mut seen = BTreeSet::new();
    for (path, item) in items(list, path) {
        if !seen.insert(key(item)) {
            errs.push(Error::duplicate(&path, key(item)));
        }
    }
}

/// Unchanged fields are not validated again, because the rules may have changed since they were written.
pub fn class_spec(new: &DeviceClassSpec, old: Option<&DeviceClassSpec>, path: &Path, errs: &mut ErrorList) {
    let is_unchanged = old.is_some_and(|old| old.selectors == new.selectors);
    selectors(&new.selectors, is_unchanged, &path.child("selectors"), errs);
    let is_unchanged = old.is_some_and(|old| old.config == new.config);
    bounded_list(&new.config, MAX_CONFIGS, &path.child("config"), errs, |config, path, errs| {
        opaque_config(config.opaque.as_ref(), is_unchanged, path, errs);
    });
    if let Some(name) = new.extended_resource_name.as_deref().filter(|name| !resources::is_extended(name)) {
        let detail = "must be a valid extended resource name";
        errs.push(Error::invalid(&path.child("extendedResourceName"), name, detail));
    }
}

pub(crate) fn selectors(list: &Option<Vec<DeviceSelector>>, is_unchanged: bool, path: &Path, errs: &mut ErrorList) {
    bounded_list(list, MAX_SELECTORS, path, errs, |selector, path, errs| {
        let path = path.child("cel");
        match &selector.cel {
            None => errs.push(Error::required(&path, "")),
            Some(_) if is_unchanged => {}
            Some(cel) => cel_expression(&cel.expression, &path.child("expression"), errs),
        }
    });
}

fn cel_expression(text: &str, path: &Path, errs: &mut ErrorList) {
    if text.len() > MAX_EXPRESSION_BYTES {
        return errs.push(Error::too_long(path, MAX_EXPRESSION_BYTES));
    }
    errs.push(match cel::device::is_within_cost_limit(text) {
        Ok(true) => return,
        Ok(false) => Error::forbidden(path, "too complex, exceeds cost limit"),
        Err(CheckError::WrongType { found, .. }) => {
            Error::invalid(path, text, &format!("must evaluate to bool or the unknown type, not {found}"))
        }
        Err(CheckError::Compile(error)) => Error::invalid(path, text, &error.to_string()),
    });
}

pub(crate) fn opaque_config(
    given: Option<&OpaqueDeviceConfiguration>,
    is_unchanged: bool,
    path: &Path,
    errs: &mut ErrorList,
) {
    let path = path.child("opaque");
    let Some(given) = given else {
        return errs.push(Error::required(&path, ""));
    };
    names::driver(&given.driver, &path.child("driver"), errs);
    let max = if is_unchanged { usize::MAX } else { MAX_PARAMETERS_BYTES };
    object(&given.parameters.0, max, &path.child("parameters"), errs);
}

pub(crate) fn object(value: &Value, max: usize, path: &Path, errs: &mut ErrorList) {
    if value.is_null() {
        errs.push(Error::required(path, ""));
    } else if value.to_string().len() > max {
        errs.push(Error::too_long(path, max));
    } else if !value.is_object() {
        errs.push(Error::invalid(path, "<value omitted>", "must be a valid JSON object"));
    }
}

pub(crate) fn tolerations(list: &Option<Vec<DeviceToleration>>, path: &Path, errs: &mut ErrorList) {
    bounded_list(list, MAX_TOLERATIONS, path, errs, toleration);
}

fn toleration(t: &DeviceToleration, path: &Path, errs: &mut ErrorList) {
    if !text(&t.key).is_empty() {
        names::label_name(text(&t.key), &path.child("key"), errs);
    }
    let value = text(&t.value);
    match text(&t.operator) {
        "Exists" if !value.is_empty() => {
            errs.push(Error::invalid(&path.child("value"), value, "must be empty for operator `Exists`"));
        }
        "Equal" => names::label_value(value, &path.child("value"), errs),
        operator => one_of(operator, &["Equal", "Exists"], &path.child("operator"), errs),
    }
    maybe_one_of(text(&t.effect), &EFFECTS, &path.child("effect"), errs);
}

pub(crate) fn taint(t: &DeviceTaint, path: &Path, errs: &mut ErrorList) {
    names::label_name(&t.key, &path.child("key"), errs);
    names::label_value(text(&t.value), &path.child("value"), errs);
    one_of(&t.effect, &EFFECTS, &path.child("effect"), errs);
}

/// Validates the conditions that a device needs before a pod is bound to its node, and those that mean that binding has
/// failed.
pub(crate) fn binding_conditions(
    success: &Option<Vec<String>>,
    failure: &Option<Vec<String>>,
    path: &Path,
    errs: &mut ErrorList,
) {
    let (success_path, failure_path) = (path.child("bindingConditions"), path.child("bindingFailureConditions"));
    let name = |name: &String, path: &Path, errs: &mut ErrorList| names::label_name(name, path, errs);
    bounded_set(success, MAX_BINDING_CONDITIONS, String::as_str, &success_path, errs, name);
    bounded_set(failure, MAX_BINDING_CONDITIONS, String::as_str, &failure_path, errs, name);
    let (success, failure) = (success.as_deref().unwrap_or_default(), failure.as_deref().unwrap_or_default());
    if success.len().max(failure.len()) > MAX_BINDING_CONDITIONS {
        return;
    }
    for (at, both) in failure.iter().enumerate().filter(|(_, name)| success.contains(name)) {
        let detail = "bindingFailureConditions must not overlap with bindingConditions";
        errs.push(Error::invalid(&failure_path.index(at), both.as_str(), detail));
    }
    match (success.is_empty(), failure.is_empty()) {
        (true, false) => {
            let detail = "bindingConditions are required to use bindingFailureConditions";
            errs.push(Error::invalid(&success_path, Value::Null, detail));
        }
        (false, true) => {
            let detail = "bindingFailureConditions are required to use bindingConditions";
            errs.push(Error::invalid(&failure_path, Value::Null, detail));
        }
        _ => {}
    }
}

//! Validates one device of a ResourceSlice.

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute, DeviceCounterConsumption};
use serde_json::Value;

use super::{Error, ErrorList, Path, binding_conditions, bounded_list, bounded_set, capacity, names, slice, taint};
use crate::validation::{shown, text};

const MAX_PROPERTIES: usize = 32;
const MAX_ATTRIBUTE_VALUE_BYTES: usize = 64;
const MAX_TAINTS: usize = 16;
const MAX_CONSUMPTIONS: usize = 2;

pub fn device(device: &Device, path: &Path, errs: &mut ErrorList) {
    names::label(&device.name, &path.child("name"), errs);
    let count = device.attributes.as_ref().map_or(0, |a| a.len()) + device.capacity.as_ref().map_or(0, |c| c.len());
    if count > MAX_PROPERTIES {
        let detail = format!("the total number of attributes and capacities must not exceed {MAX_PROPERTIES}");
        errs.push(Error::invalid(path, count, &detail));
    }
    let at = path.child("attributes");
    for (name, value) in device.attributes.iter().flatten() {
        names::qualified(name, &at, errs);
        attribute(value, &names::map_entry_path(&at, name), errs);
    }
    let (at, shared) = (path.child("capacity"), device.allow_multiple_allocations == Some(true));
    for (name, value) in device.capacity.iter().flatten() {
        names::qualified(name, &at, errs);
        capacity::capacity(value, shared, &names::map_entry_path(&at, name), errs);
    }
    bounded_list(&device.taints, MAX_TAINTS, &path.child("taints"), errs, taint);
    let at = path.child("consumesCounters");
    bounded_set(&device.consumes_counters, MAX_CONSUMPTIONS, |c| c.counter_set.as_str(), &at, errs, consumption);
    binding_conditions(&device.binding_conditions, &device.binding_failure_conditions, path, errs);
}

/// An attribute must have exactly one value.
fn attribute(a: &DeviceAttribute, path: &Path, errs: &mut ErrorList) {
    let long = |value: &Option<String>| text(value).len() > MAX_ATTRIBUTE_VALUE_BYTES;
    if long(&a.string) {
        errs.push(Error::too_long(&path.child("string"), MAX_ATTRIBUTE_VALUE_BYTES));
    }
    if let Some(version) = &a.version {
        if !is_semver(version) {
            let detail = "must be a string compatible with semver.org spec 2.0.0";
            errs.push(Error::invalid(&path.child("version"), version.as_str(), detail));
        }
        if long(&a.version) {
            errs.push(Error::too_long(&path.child("version"), MAX_ATTRIBUTE_VALUE_BYTES));
        }
    }
    let set = [a.bool.is_some(), a.int.is_some(), a.string.is_some(), a.version.is_some()];
    match set.into_iter().filter(|set| *set).count() {
        0 => errs.push(Error::invalid(path, "", "exactly one value must be specified")),
        1 => {}
        _ => errs.push(shown::invalid(path, a, "exactly one value must be specified")),
    }
}

/// Accepts versions such as `1.2.3-beta.1+build.5`.
fn is_semver(version: &str) -> bool {
    let (version, build) = version.split_once('+').map_or((version, None), |(version, build)| (version, Some(build)));
    let (core, pre_release) =
        version.split_once('-').map_or((version, None), |(core, pre_release)| (core, Some(pre_release)));
    let is_word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let is_digits = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_digit());
    let is_number = |part: &str| is_digits(part) && (part == "0" || !part.starts_with('0'));
    core.split('.').count() == 3
        && core.split('.').all(is_number)
        && pre_release.is_none_or(|s| s.split('.').all(|part| is_word(part) && (!is_digits(part) || is_number(part))))
        && build.is_none_or(|build| build.split('.').all(is_word))
}

fn consumption(c: &DeviceCounterConsumption, path: &Path, errs: &mut ErrorList) {
    slice::counter_names(&c.counter_set, "counterSet", &c.counters, path, errs);
}

/// Validates a device's node selection, which is allowed only with `perDeviceNodeSelection`.
pub fn node_selection(device: &Device, is_per_device: bool, path: &Path, errs: &mut ErrorList) {
    if !is_per_device {
        if device.node_name.is_some() || device.node_selector.is_some() || device.all_nodes.is_some() {
            let detail = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to \
                          true in the ResourceSlice spec";
            errs.push(Error::invalid(path, Value::Null, detail));
        }
        return;
    }
    let selection = slice::NodeSelection {
        node_name: device.node_name.as_deref(),
        node_selector: device.node_selector.as_ref(),
        all_nodes: device.all_nodes,
        per_device: None,
    };
    let one = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when `perDeviceNodeSelection` is set \
               to true in the ResourceSlice spec";
    selection.check("must not be empty", [one, one], path, errs);
}

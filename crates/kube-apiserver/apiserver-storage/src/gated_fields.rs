//! Keeps fields behind feature gates that are off, in objects that were stored with them.
//!
//! Defaulting drops these fields, so no request can add or change one.

use api::table::Resource;
use features::Features;
use serde_json::Value;

/// These lists hold the 1.36 fields whose gates cannot be switched on. `features::fields` lists all other gated fields.
const POD_SPEC: &[&str] = &["spec/containers/*/lifecycle/stopSignal", "spec/initContainers/*/lifecycle/stopSignal"];
const POD_GROUP: &[&str] = &[
    "spec/disruptionMode",
    "spec/priority",
    "spec/priorityClassName",
    "spec/resourceClaims",
    "spec/schedulingConstraints",
];
const WORKLOAD: &[&str] = &[
    "spec/podGroupTemplates/*/disruptionMode",
    "spec/podGroupTemplates/*/priority",
    "spec/podGroupTemplates/*/priorityClassName",
    "spec/podGroupTemplates/*/resourceClaims",
    "spec/podGroupTemplates/*/schedulingConstraints",
];

/// The gated fields of one stored object.
pub struct GatedFields {
    /// The JSON pointer of the part that keeps its fields only while it is unchanged, such as a pod template, or empty.
    template: &'static str,
    /// Values by JSON pointer.
    found: Vec<(String, Value)>,
}

impl GatedFields {
    /// Copies the fields whose gates are off out of an object of a built-in kind.
    pub fn extract_from(features: Features, row: &Resource, object: &Value) -> Self {
        let (template, patterns): (_, &[&str]) = match (&*row.group, &*row.kind) {
            ("", "Pod") => ("", POD_SPEC),
            ("", "PodTemplate") => ("/template", POD_SPEC),
            ("", "ReplicationController") | ("apps", _) | ("batch", "Job") => ("/spec/template", POD_SPEC),
            ("batch", "CronJob") => ("/spec/jobTemplate/spec/template", POD_SPEC),
            ("resource.k8s.io", _) => ("/spec", &[]),
            ("scheduling.k8s.io", "PodGroup") => ("", POD_GROUP),
            ("scheduling.k8s.io", "Workload") => ("", WORKLOAD),
            _ => ("", &[]),
        };
        let mut found = Vec::new();
        for pattern in patterns {
            let below = object.pointer(template).map(|top| find_by_pattern(top, pattern)).unwrap_or_default();
            found.extend(below.into_iter().map(|(pointer, value)| (format!("{template}{pointer}"), value)));
        }
        if row.custom.is_none() {
            let is_off = |field: &features::fields::GatedField| !features.is_on_by_name(field.gate);
            let others = features::fields::find(&row.kind, object).into_iter().filter(is_off);
            found.extend(others.map(|field| (field.pointer(), field.value)));
        }
        Self { template, found }
    }

    /// Returns the JSON pointers of the fields.
    pub fn pointers(&self) -> impl Iterator<Item = &str> {
        self.found.iter().map(|(pointer, _)| pointer.as_str())
    }

    /// Puts the fields back after defaulting.
    pub fn restore(&self, object: &mut Value) {
        for (pointer, value) in &self.found {
            let place = pointer.split('/').skip(1).try_fold(&mut *object, |at, key| match key.parse::<usize>() {
                Ok(index) => at.get_mut(index),
                Err(_) if at.is_object() || at.is_null() => Some(&mut at[key]),
                Err(_) => None,
            });
            if let Some(place) = place {
                place.clone_from(value);
            }
        }
    }

    /// Carries these fields of `old` into its update, and returns a warning for each that it cannot.
    ///
    /// A changed pod template does not get them, because no new ReplicaSet could ever match it. A status does not
    /// either, because only its writer knows the right values.
    pub fn copy_into_update(self, old: &Value, new: &mut Value) -> Vec<String> {
        let mut fields = self;
        fields.found.retain(|(pointer, _)| !pointer.starts_with("/status"));
        if fields.found.is_empty() {
            return Vec::new();
        }
        let mut kept = new.clone();
        fields.restore(&mut kept);
        if fields.template.is_empty() || kept.pointer(fields.template) == old.pointer(fields.template) {
            *new = kept;
            return Vec::new();
        }
        let part = if fields.template == "/spec" { "spec" } else { "pod template" };
        let warning = |pointer| format!("{pointer} is not in the new {part}, because its feature gate is off");
        fields.found.iter().map(|(pointer, _)| warning(pointer)).collect()
    }
}

/// Returns the pointers and values that match a path in which `*` is any list index.
fn find_by_pattern(value: &Value, pattern: &str) -> Vec<(String, Value)> {
    let (key, rest) = pattern.split_once('/').unwrap_or((pattern, ""));
    let mut found = Vec::new();
    let mut descend = |name: &dyn std::fmt::Display, child: &Value| {
        found.extend(
            find_by_pattern(child, rest).into_iter().map(|(pointer, value)| (format!("/{name}{pointer}"), value)),
        );
    };
    match (key, value) {
        (_, Value::Null) => {}
        ("", _) => return vec![(String::new(), value.clone())],
        ("*", Value::Array(items)) => items.iter().enumerate().for_each(|(index, item)| descend(&index, item)),
        _ => descend(&key, &value[key]),
    }
    found
}

//! Finds the API fields that are behind feature gates, in JSON objects.
//!
//! `data/fields.txt`, which `xtask tables` generates, lists the fields that 1.37 added or removed, the other fields
//! whose gates can be switched, and the fields that lead to any of those.

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::Value;

const TABLE: &str = include_str!("../data/fields.txt");

/// What a field of a type is.
#[derive(Clone, Copy)]
enum FieldKind {
    /// An object, or a list of objects, of this type.
    Parent(&'static str),
    /// A field behind this gate.
    Gated(&'static str),
}

type Members = Vec<(&'static str, FieldKind)>;

static TYPES: LazyLock<HashMap<&str, Members>> = LazyLock::new(|| {
    let mut types: HashMap<_, Members> = HashMap::new();
    for line in TABLE.lines().filter(|line| !line.starts_with('#')) {
        let words = Vec::from_iter(line.split(' '));
        let member = match words[2..] {
            ["contains", name] => FieldKind::Parent(name),
            ["gate", gate] => FieldKind::Gated(gate),
            _ => panic!("the built-in table of gated fields has four columns: {line:?}"),
        };
        types.entry(words[0]).or_default().push((words[1], member));
    }
    types
});

/// One step from an object towards a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Field(&'static str),
    Item(usize),
}

/// A gated field that is set in an object.
#[derive(Clone, Debug, PartialEq)]
pub struct GatedField {
    /// Upstream's name of the gate. It need not be a [`crate::Gate`].
    pub gate: &'static str,
    /// The field's value.
    pub value: Value,
    parents: Vec<Step>,
    name: &'static str,
}

impl GatedField {
    /// Returns the field's path as validation errors show it, such as `spec.volumes[0].emptyDir.mode`.
    pub fn path(&self) -> String {
        let step = |step: &Step| match step {
            Step::Field(name) => format!(".{name}"),
            Step::Item(index) => format!("[{index}]"),
        };
        let parents = String::from_iter(self.parents.iter().map(step));
        format!("{parents}.{}", self.name).split_off(1)
    }

    /// Returns the field's JSON pointer.
    pub fn pointer(&self) -> String {
        format!("/{}", self.path().replace(['.', '['], "/").replace(']', ""))
    }

    /// Returns whether the field is the object's status or a part of it.
    pub fn is_in_status(&self) -> bool {
        self.parents.first().unwrap_or(&Step::Field(self.name)) == &Step::Field("status")
    }

    /// Sets the field in `object`, unless the object that should contain it is missing.
    pub fn restore(&self, object: &mut Value) {
        if let Some(Value::Object(parent)) = descend(object, &self.parents) {
            parent.insert(self.name.to_owned(), self.value.clone());
        }
    }

    /// Removes the field from `object`.
    pub fn remove(&self, object: &mut Value) {
        if let Some(Value::Object(parent)) = descend(object, &self.parents) {
            parent.remove(self.name);
        }
    }
}

fn descend<'a>(object: &'a mut Value, steps: &[Step]) -> Option<&'a mut Value> {
    steps.iter().try_fold(object, |value, step| match step {
        Step::Field(name) => value.get_mut(name),
        Step::Item(index) => value.get_mut(index),
    })
}

/// Returns whether a built-in kind or type, such as `Pod` or `PodTemplateSpec`, can contain gated fields.
pub fn can_have_gated_fields(kind: &str) -> bool {
    TYPES.contains_key(kind)
}

/// Returns the gated fields that are set in an object of a built-in kind or type.
pub fn find(kind: &str, object: &Value) -> Vec<GatedField> {
    let mut found = Vec::new();
    collect(kind, object, &mut Vec::new(), &mut found);
    found
}

fn collect(kind: &str, object: &Value, parents: &mut Vec<Step>, found: &mut Vec<GatedField>) {
    for &(name, member) in TYPES.get(kind).into_iter().flatten() {
        let Some(value) = object.get(name).filter(|value| !value.is_null()) else { continue };
        match member {
            FieldKind::Gated(gate) => {
                found.push(GatedField { gate, value: value.clone(), parents: parents.clone(), name })
            }
            FieldKind::Parent(inner) => {
                parents.push(Step::Field(name));
                for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                    parents.push(Step::Item(index));
                    collect(inner, item, parents, found);
                    parents.pop();
                }
                if value.is_object() {
                    collect(inner, value, parents, found);
                }
                parents.pop();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gated_fields_are_found_removed_and_restored() {
        let volumes = json!([{"projected": {"sources": [{"podCertificate": {}}]}}, {"emptyDir": {"mode": 448}}]);
        let job = json!({"spec": {"template": {"spec": {"volumes": volumes, "evictionResponders": null}}}});
        let found = find("Job", &job);
        assert_eq!(
            Vec::from_iter(found.iter().map(|field| (field.pointer(), field.gate))),
            [
                ("/spec/template/spec/volumes/0/projected/sources/0/podCertificate".into(), "PodCertificateRequest"),
                ("/spec/template/spec/volumes/1/emptyDir/mode".into(), "EmptyDirVolumeMode"),
            ]
        );
        assert_eq!(found[1].path(), "spec.template.spec.volumes[1].emptyDir.mode");
        let mut edited = job.clone();
        found.iter().for_each(|field| field.remove(&mut edited));
        assert_eq!(find("Job", &edited), []);
        found.iter().for_each(|field| field.restore(&mut edited));
        assert_eq!(edited, job);
        assert_eq!(find("ConfigMap", &job), []);
    }
}

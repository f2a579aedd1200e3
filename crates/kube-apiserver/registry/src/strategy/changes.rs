//! The parts of an object that an edit can change, and a check of which ones it did.

use serde_json::Value;

/// The parts of a JSON tree that an edit may change. Each variant includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Changed {
    /// Nothing that the typed object holds. This allows `apiVersion`, `kind` and `managedFields`.
    #[default]
    Nothing,
    /// `metadata`.
    Metadata,
    /// A pod's ServiceAccount, pull secrets, priority fields, volumes, mounts and tolerations.
    PodAdditions,
    /// `spec`.
    Spec,
    /// Any field.
    Anything,
}

/// The spec's fields in [`Changed::PodAdditions`], besides the `volumeMounts` of [`CONTAINERS`].
const POD_ADDITIONS: [&str; 8] = [
    "imagePullSecrets",
    "preemptionPolicy",
    "priority",
    "priorityClassName",
    "serviceAccount",
    "serviceAccountName",
    "tolerations",
    "volumes",
];
const CONTAINERS: [&str; 2] = ["containers", "initContainers"];
/// The initial capacity of a part's copy.
const PART_BYTES: usize = 2048;
const SPARE_BYTES: usize = 128;

/// Exact copies of the parts of a tree that must not change. A flat copy needs no allocation for each field.
pub(super) struct Snapshot(Vec<(Changed, Vec<u8>)>);

impl Snapshot {
    /// Copies everything outside the `declared` parts.
    pub fn of(tree: &Value, declared: Changed) -> Self {
        let parts = [Changed::Anything, Changed::Spec, Changed::PodAdditions, Changed::Metadata].into_iter();
        Self(parts.filter(|part| *part > declared).map(|part| (part, flatten_part(tree, part))).collect())
    }

    /// Returns `declared`, widened to include every part that has changed.
    pub(crate) fn include_undeclared_changes(&self, tree: &Value, declared: Changed) -> Changed {
        let changed = self.0.iter().find(|(part, before)| *part > declared && flatten_part(tree, *part) != *before);
        changed.map_or(declared, |(part, _)| *part)
    }
}

/// Copies the fields that `part` has in addition to the variant before it.
fn flatten_part(tree: &Value, part: Changed) -> Vec<u8> {
    let (mut out, spec) = (Vec::with_capacity(PART_BYTES), &tree["spec"]);
    match part {
        Changed::Nothing => {}
        Changed::Metadata => flatten(&tree["metadata"], &["managedFields"], &mut out),
        Changed::PodAdditions => {
            let containers = CONTAINERS.iter().filter_map(|list| spec[list].as_array()).flatten();
            let mounts = containers.map(|container| &container["volumeMounts"]);
            POD_ADDITIONS.iter().map(|field| &spec[field]).chain(mounts).for_each(|it| flatten(it, &[], &mut out));
        }
        Changed::Spec => {
            flatten(spec, &[&POD_ADDITIONS[..], &CONTAINERS].concat(), &mut out);
            CONTAINERS.iter().for_each(|list| flatten(&spec[list], &["volumeMounts"], &mut out));
        }
        Changed::Anything => flatten(tree, &["apiVersion", "kind", "metadata", "spec"], &mut out),
    }
    out
}

/// Appends bytes that differ for different values. `skipped` names fields of the value, or of its items.
fn flatten(value: &Value, skipped: &[&str], out: &mut Vec<u8>) {
    match value {
        Value::Null => out.push(b'n'),
        Value::Bool(value) => out.push(u8::from(*value)),
        Value::Number(number) => append_tagged_text(b'#', &number.to_string(), out),
        Value::String(value) => append_tagged_text(b's', value, out),
        Value::Array(items) => {
            out.push(b'[');
            items.iter().for_each(|item| flatten(item, skipped, out));
            out.push(b']');
        }
        Value::Object(fields) => {
            out.push(b'{');
            for (name, field) in fields.iter().filter(|(name, _)| !skipped.contains(&name.as_str())) {
                append_tagged_text(b's', name, out);
                flatten(field, &[], out);
            }
            out.push(b'}');
        }
    }
}

fn append_tagged_text(tag: u8, text: &str, out: &mut Vec<u8>) {
    // A large text that filled the buffer exactly would be copied again for the next byte.
    out.reserve(text.len() + SPARE_BYTES);
    out.push(tag);
    out.extend_from_slice(text.as_bytes());
    // UTF-8 never contains this byte.
    out.push(0xff);
}

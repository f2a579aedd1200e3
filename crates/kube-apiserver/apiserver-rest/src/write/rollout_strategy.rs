//! Lets server-side apply switch a workload away from rolling updates.
//!
//! The server adds `rollingUpdate` as a default, and rejects it beside another strategy. No manifest can remove it,
//! because it is not the applier's field.

use schema::apply::{Element, FieldSet, ManagedFields, Operation};
use serde_json::{Value, json};

/// Removes `rollingUpdate` from the result of an apply if the strategy forbids it, it has only the default values, and
/// nobody has applied it. An update also owns the defaults that it was given, so its ownership proves nothing.
pub(super) fn drop_defaulted_parameters(group: &str, kind: &str, object: &mut Value, managed: &mut ManagedFields) {
    let (field, other_type, defaults): (_, _, &[Value]) = match (group, kind) {
        ("apps", "Deployment") => ("strategy", "Recreate", &[json!({"maxSurge": "25%", "maxUnavailable": "25%"})]),
        ("apps", "StatefulSet") => {
            ("updateStrategy", "OnDelete", &[json!({"partition": 0}), json!({"partition": 0, "maxUnavailable": 1})])
        }
        _ => return,
    };
    let strategy = &object["spec"][field];
    if strategy["type"] != other_type || !defaults.contains(&strategy["rollingUpdate"]) {
        return;
    }
    let mut parameters = FieldSet::default();
    parameters.insert(&["spec", field, "rollingUpdate"].map(Element::field));
    let mut remaining = managed.clone();
    remaining.0.iter_mut().for_each(|entry| entry.fields.remove_below(&parameters));
    if managed.0.iter().zip(&remaining.0).all(|(old, new)| old == new || old.operation == Operation::Update) {
        remaining.drop_empty();
        *managed = remaining;
        object["spec"][field].as_object_mut().map(|strategy| strategy.remove("rollingUpdate"));
    }
}

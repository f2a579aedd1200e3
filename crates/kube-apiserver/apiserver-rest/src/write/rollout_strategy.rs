//! Lets server-side apply switch a workload away from rolling updates.
//!
//! The server adds `rollingUpdate` as a default, and rejects it beside another strategy. No manifest can remove it,
//! because it is not the applier's field.

use schema::apply::{Element, FieldSet, ManagedFields, Operation};
use serde_json::{Value, json};

/// Removes `rollingUpdate` from the result of an apply if the strategy forbids it, it has only the default values, and
/// nobody has applied it. An update also owns the defaults that it was given, so its ownership proves nothing.
/// The `manager` that applies `config` owns the field also if it sets it to null.
pub(super) fn drop_defaulted_parameters(
    (group, kind): (&str, &str),
    (manager, config): (&str, &Value),
    object: &mut Value,
    managed: &mut ManagedFields,
) {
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
    let is_unset = config["spec"][field]["rollingUpdate"].is_null();
    let mut owners = managed.0.iter().zip(&remaining.0).filter(|(old, new)| old != new).map(|(owner, _)| owner);
    if owners.all(|owner| owner.operation == Operation::Update || (is_unset && *owner.manager == *manager)) {
        remaining.drop_empty();
        *managed = remaining;
        object["spec"][field].as_object_mut().map(|strategy| strategy.remove("rollingUpdate"));
    }
}

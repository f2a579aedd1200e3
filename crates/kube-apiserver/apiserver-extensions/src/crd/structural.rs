//! The `NonStructuralSchema` condition. Only CRDs that were created as v1beta1 can get it.

use api::ErrorList;
use api::field::{Error, Path};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinitionSpec;
use apiserver_rest::write::crd::set_condition;
use jiff::Timestamp;
use schema::custom::structural;

use super::names::Status;

const NON_STRUCTURAL: &str = "NonStructuralSchema";

/// Returns the condition's message, or `None` if all schemas are structural.
pub fn violations(spec: &CustomResourceDefinitionSpec) -> Option<String> {
    let (path, mut errors) = (Path::new("spec"), ErrorList::new());
    if spec.preserve_unknown_fields == Some(true) {
        errors.push(Error::invalid(&path.child("preserveUnknownFields"), true, "must be false"));
    }
    for (at, version) in spec.versions.iter().enumerate() {
        if let Some(schema) = version.schema.as_ref().and_then(|schema| schema.open_api_v3_schema.as_ref()) {
            let path = path.child("versions").index(at).child("schema").child("openAPIV3Schema");
            errors.extend(structural::violations(schema, &path));
        }
    }
    (!errors.is_empty()).then(|| errors.to_string())
}

/// Returns the message of the condition, if the status has it.
pub fn reported(status: &Status) -> Option<&str> {
    let known = status.conditions.iter().flatten().find(|condition| condition.type_ == NON_STRUCTURAL);
    known.map(|condition| condition.message.as_deref().unwrap_or_default())
}

/// Sets or removes the condition, and returns whether that changed the status.
pub fn update(status: &mut Status, violations: Option<&str>, now: Timestamp) -> bool {
    if reported(status) == violations {
        return false;
    }
    let conditions = status.conditions.get_or_insert_default();
    match violations {
        Some(message) => set_condition(conditions, NON_STRUCTURAL, ("True", "Violations", message.to_owned()), now),
        None => conditions.retain(|condition| condition.type_ != NON_STRUCTURAL),
    }
    true
}

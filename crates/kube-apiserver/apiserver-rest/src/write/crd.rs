//! Marks a deleted CRD as terminating, so that the CRD controller deletes its custom resources.

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinitionCondition as Condition;
use api::k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use apiserver_model::object::add_finalizer;
use jiff::Timestamp;
use serde_json::{Value, json};

pub const GROUP: &str = "apiextensions.k8s.io";
pub const PLURAL: &str = "customresourcedefinitions";
/// The finalizer that keeps a CRD until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

const TERMINATING: &str = "Terminating";

/// Adds the cleanup finalizer and the Terminating condition, as the first step of deleting a CRD.
pub(crate) fn mark_terminating(definition: &mut Value, now: Timestamp) {
    add_finalizer(definition, CLEANUP_FINALIZER);
    let why = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    set_terminating(definition, ("True", "InstanceDeletionPending", why), now);
}

/// Sets the status, reason and message of a CRD's Terminating condition.
pub fn set_terminating(definition: &mut Value, (status, reason, message): (&str, &str, &str), now: Timestamp) {
    let conditions = &mut definition["status"]["conditions"];
    let mut typed = serde_json::from_value(conditions.take()).unwrap_or_default();
    set_condition(&mut typed, TERMINATING, (status, reason, message.to_owned()), now);
    *conditions = json!(typed);
}

/// Sets a condition. Its transition time changes only when `status` does.
pub fn set_condition(
    conditions: &mut Vec<Condition>,
    kind: &str,
    (status, reason, message): (&str, &str, String),
    now: Timestamp,
) {
    let mut condition = Condition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: Some(Time(whole_seconds(now))),
        observed_generation: None,
    };
    match conditions.iter_mut().find(|known| known.type_ == kind) {
        Some(known) => {
            if known.status == condition.status {
                condition.last_transition_time.clone_from(&known.last_transition_time);
            }
            *known = condition;
        }
        None => conditions.push(condition),
    }
}

/// Truncates a time to the API's precision.
fn whole_seconds(now: Timestamp) -> Timestamp {
    Timestamp::from_second(now.as_second()).unwrap_or(now)
}

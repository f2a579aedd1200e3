//! Judges the status of a custom resource, without reading anything else.

use jiff::Timestamp;
use serde_json::Value;
use skim::Fields::{self, All, Only};

use crate::cluster::object::Object as _;
use crate::custom_resources::operators;
use crate::syntax::text;

pub const GOOD_IF_TRUE: [&str; 11] = [
    "Ready",
    "Available",
    "Healthy",
    "Succeeded",
    "Synced",
    "Established",
    "NamesAccepted",
    "Accepted",
    "Programmed",
    "AbleToScale",
    "ScalingActive",
];
pub const BAD_IF_TRUE: [&str; 4] = ["Degraded", "Denied", "Failed", "Stalled"];
/// Conditions that can be `False` while the object is Ready.
const ALSO_GOOD_IF_TRUE: [&str; 5] =
    ["ContinuousArchiving", "LastBackupSucceeded", "Reconciled", "ResolvedRefs", "WebhookConfigured"];
/// Reasons for a condition that is `False` on purpose.
const INTENTIONAL_REASONS: [&str; 4] = ["BackupStarted", "Paused", "ReconcilePaused", "Suspended"];
/// Conditions that sum up the health of an object's workloads.
const SUMMARY_CONDITIONS: [&str; 6] = ["Ready", "Available", "Healthy", "Degraded", "NotReady", "Succeeded"];
/// Fields that hold a state as one word. The last two are Argo CD's.
const STATE_FIELDS: [&str; 5] =
    ["/status/phase", "/status/state", "/status/health", "/status/health/status", "/status/operationState/phase"];
const GOOD_STATES: [&str; 10] =
    ["active", "available", "completed", "enabled", "green", "healthy", "ready", "running", "succeeded", "valid"];
const BAD_STATES: [&str; 5] = ["degraded", "notready", "red", "unavailable", "unhealthy"];
const BAD_STATE_FRAGMENTS: [&str; 5] = ["error", "failed", "failure", "invalid", "unrecoverable"];
/// When a resource that runs once, such as a backup, ended.
const END_TIMES: [&str; 5] = ["completionTime", "completionTimestamp", "failureTime", "finishedAt", "stoppedAt"];

/// The status fields that [`needs_attention`] reads.
pub const HEALTH_FIELDS: Fields = Only(&[
    ("ancestors", All),
    ("applied", All),
    ("bindings", All),
    ("conditionStatus", All),
    ("conditions", All),
    ("error", All),
    ("health", All),
    ("observedGeneration", All),
    ("operationState", Only(&[("phase", All)])),
    ("phase", All),
    ("state", All),
    ("sync", Only(&[("status", All)])),
]);

/// One way in which a status says that the object does not work.
pub struct Failure {
    /// For example, `Ready=False`.
    pub state: String,
    pub evidence: String,
    /// A broken workload of the object would explain it.
    pub is_overall: bool,
}

/// Returns the conditions, including those kept per parent, as in the Gateway API and prometheus-operator.
pub fn conditions(object: &Value) -> impl Iterator<Item = &Value> {
    let parts = object.items("/status/ancestors").chain(object.items("/status/bindings"));
    parts.chain([object.at("/status"), object.at("/status/conditionStatus")]).flat_map(|part| part.items("/conditions"))
}

pub fn is_ready(object: &Value) -> bool {
    let is_true = |it: &Value| it["status"] == "True" && GOOD_IF_TRUE.contains(&it.text("/type"));
    conditions(object).any(is_true)
        || STATE_FIELDS[..4].iter().any(|at| GOOD_STATES.contains(&&*object.text(at).to_lowercase()))
        || object.flag("/status/applied")
}

/// Whether the user has told the controller to leave the object alone.
pub fn is_suspended(object: &Value) -> bool {
    object.flag("/spec/suspend") || object.flag("/spec/paused") || is_hibernated(object)
}

fn is_hibernated(object: &Value) -> bool {
    object.condition("cnpg.io/hibernation", "True").is_some()
}

fn is_failure(object: &Value, condition: &Value) -> bool {
    let name = condition.text("/type");
    match condition.text("/status") {
        _ if INTENTIONAL_REASONS.contains(&condition.text("/reason")) => false,
        "False" if name.ends_with("Ready") && !matches!(name, "Ready" | "NotReady") => {
            object.condition("Ready", "False").is_some()
        }
        // cert-manager keeps a Certificate Ready while its renewal fails.
        "False" if name == "Issuing" => condition["reason"] == "Failed",
        "False" => GOOD_IF_TRUE.contains(&name) || ALSO_GOOD_IF_TRUE.contains(&name),
        // Argo CD's conditions have no status.
        "True" | "" => {
            BAD_IF_TRUE.contains(&name)
                || matches!(name, "InvalidRequest" | "NotReady")
                || (name.ends_with("Error") && !name.starts_with("No"))
        }
        status => status == "Degraded",
    }
}

pub fn failures(object: &Value) -> Vec<Failure> {
    if is_hibernated(object) {
        return Vec::new();
    }
    let mut all = Vec::from_iter(conditions(object).filter(|it| is_failure(object, it)).map(|condition| {
        let name = condition.text("/type");
        let (state, evidence) = match condition.text("/status") {
            "" => (name.to_owned(), format!("Condition {name}: {}", text::reason(condition))),
            status => (format!("{name}={status}"), text::condition(condition)),
        };
        Failure { state, evidence, is_overall: SUMMARY_CONDITIONS.contains(&name) || name.ends_with("Ready") }
    }));
    // Argo CD keeps the result of its last operation, even if the application is in sync again.
    for at in
        STATE_FIELDS.into_iter().filter(|at| *at != STATE_FIELDS[4] || object.text("/status/sync/status") != "Synced")
    {
        let state = object.text(at).to_lowercase();
        if BAD_STATES.contains(&&*state) || BAD_STATE_FRAGMENTS.iter().any(|part| state.contains(part)) {
            let state = format!("{} {}", at[1..].replace('/', "."), object.text(at));
            all.push(Failure { state, evidence: String::new(), is_overall: at != STATE_FIELDS[4] });
        }
    }
    if object.at("/status/applied") == false || object.has("/status/error/message") {
        all.push(Failure { state: "an error".to_owned(), evidence: String::new(), is_overall: false });
    }
    all
}

/// The phase and the messages outside the conditions.
pub fn status_details(object: &Value) -> Vec<String> {
    let fields = ["phase", "phaseReason", "reason", "message", "error", "failureReason", "validationErrors", "health"];
    let operation = matches!(object.text(STATE_FIELDS[4]), "Failed" | "Error").then_some("operationState");
    let lines = fields.into_iter().chain(operation).filter_map(|field| {
        let value = &object["status"][field];
        let message = [value, &value["message"], &value[0]].into_iter().find_map(Value::as_str)?;
        (!message.is_empty()).then(|| format!("status.{field}: {message}"))
    });
    lines.collect()
}

/// Describes a state that is neither healthy nor a failure.
pub fn describe_progress(object: &Value) -> Option<String> {
    let is_unknown = |it: &&Value| it["status"] == "Unknown" && GOOD_IF_TRUE.contains(&it.text("/type"));
    if let Some(condition) = conditions(object).find(is_unknown) {
        return Some(format!("has condition {}=Unknown {}", condition.text("/type"), text::reason(condition)));
    }
    let at = STATE_FIELDS[..4].iter().find(|at| !object.text(at).is_empty()).filter(|_| !is_ready(object))?;
    Some(format!("has {} {}", at[1..].replace('/', "."), object.text(at)))
}

/// Whether the controller has not seen the current spec.
pub fn is_unreconciled(object: &Value) -> bool {
    let parts = conditions(object).chain([&object["status"]]);
    match parts.filter_map(|it| it["observedGeneration"].as_i64()).max() {
        // Flux does not reconcile a HelmRepository of type oci.
        _ if object.text("/spec/type") == "oci" || is_suspended(object) => false,
        Some(observed) if observed != 0 => observed < object.int("/metadata/generation"),
        _ => operators::controller_name_suffixes(object).is_some() && !has_state(object),
    }
}

pub fn has_state(object: &Value) -> bool {
    conditions(object).next().is_some() || STATE_FIELDS.iter().any(|at| !object.text(at).is_empty()) || is_ready(object)
}

pub fn needs_attention(object: &Value) -> bool {
    object.is_deleted()
        || !failures(object).is_empty()
        || is_unreconciled(object)
        || matches!(object.text("/status/health/status"), "Missing" | "Progressing")
}

pub fn end_time(object: &Value) -> Option<Timestamp> {
    END_TIMES.iter().find_map(|field| object["status"][field].time(""))
}

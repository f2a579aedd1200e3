//! Storage version migration (KEP-4192): rewrites every object of a resource, one migration per resource at a time.
//!
//! A migration gets the `Running` condition, then a `status.resourceVersion`. Each object that is not newer than that is
//! patched without a change, which the API server stores if the object has an outdated version or encryption key. The
//! migration then ends as `Succeeded` or `Failed`.
//!
//! A CRD's `StorageMigrating` condition records its generation at the start. Its `storedVersions` are reduced only if the
//! generation is the same at the end, because the storage version may otherwise have changed in between.

use std::time::Duration;

use api::meta;
use jiff::Timestamp;
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration as Migration;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::{Value, json};

use crate::meta::{Meta, delay_end, time};
use crate::plan::{Op, PatchType, Plan, Target};

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
const STORAGE_MIGRATING: &str = "StorageMigrating";
/// How long all API servers get to notice a CRD's new storage version. Until then, they write the old one.
const CRD_PROPAGATION_SECONDS: i64 = 5;
/// How long a new migration waits for its resource to appear in discovery.
const DISCOVERY_TIMEOUT_SECONDS: i64 = 60;
/// Limits an error in a condition's message.
const MAX_ERROR_CHARS: usize = 1024;

/// What to do next for one resource.
#[derive(Debug)]
pub enum Step<'a> {
    /// Execute the plan. If it is empty, no migration is left.
    Plan(Plan),
    /// Rewrite the next page of objects.
    Rewrite(&'a Migration),
}

/// Returns a migration's resource as `plural.group`, which is also the name of a CRD.
pub fn resource(migration: &Migration) -> String {
    let target = migration.spec.clone().unwrap_or_default().resource;
    format!("{}.{}", target.resource, target.group)
}

pub fn is_finished(migration: &Migration) -> bool {
    true_condition(migration, SUCCEEDED).or(true_condition(migration, FAILED)).is_some()
}

/// Returns the resourceVersion up to which objects need to be rewritten, once it is recorded.
pub fn checkpoint(migration: &Migration) -> Option<u64> {
    migration.status.as_ref()?.resource_version.as_deref()?.parse().ok()
}

/// Returns the address of a resource's CRD.
pub fn crd_target(name: &str) -> Target {
    Target::named::<CustomResourceDefinition>(None, name)
}

/// Returns a CRD's storage version if it is served. A patch in another version could lose fields in the conversion.
pub fn served_storage_version(crd: &Value) -> Option<&str> {
    storage_version(crd).filter(|version| version["served"] == true)?["name"].as_str()
}

/// Decides from all migrations of one resource, and its CRD if it has one.
pub fn next_step<'a>(migrations: &'a [Migration], crd: Option<&Value>, now: Timestamp) -> Step<'a> {
    let is_running = |migration: &Migration| true_condition(migration, RUNNING).is_some();
    let open = migrations.iter().filter(|migration| is_running(migration) || !is_finished(migration));
    let mut plan = Plan::default();
    let Some(migration) = open.min_by_key(|it| (!is_running(it), it.created(), it.name())) else {
        // The migration was deleted while it ran.
        plan.ops.extend(crd.and_then(|crd| end_crd_migration(crd, None, now)));
        return Step::Plan(plan);
    };
    let Some(running) = true_condition(migration, RUNNING) else { return Step::Plan(start(migration, crd, now)) };
    if is_finished(migration) {
        // Upstream's controller ends a migration in two writes, and may have stopped between them.
        return Step::Plan(finish(migration.clone(), crd, now));
    }
    let propagated = delay_end(running.last_transition_time.0, CRD_PROPAGATION_SECONDS, now);
    if crd.is_some() && checkpoint(migration).is_none() && propagated > now {
        plan.requeue_at(propagated, now);
        return Step::Plan(plan);
    }
    Step::Rewrite(migration)
}

fn start(migration: &Migration, crd: Option<&Value>, now: Timestamp) -> Plan {
    let (mut plan, mut migration) = (Plan::default(), migration.clone());
    // Leave the CRD alone if another client has set the checkpoint, which may predate the CRD's storage version.
    if let Some(crd) = crd.filter(|_| checkpoint(&migration).is_none()) {
        let status = crd_status(crd, ["True", "MigrationRunning", &running_message(&migration)], now);
        plan.push(patch_crd(crd, &status));
    }
    set_condition(&mut migration, [RUNNING, "True", "MigrationRunning", "The migration is running"], now);
    plan.push(Op::update_status(&migration));
    plan
}

/// Records the resourceVersion of the first list.
pub fn record_checkpoint(migration: &Migration, resource_version: u64) -> Plan {
    let mut migration = migration.clone();
    migration.status.get_or_insert_default().resource_version = Some(resource_version.to_string());
    Op::update_status(&migration).into()
}

/// Reports how many objects are done, and an error that will be retried.
pub fn progress(migration: &Migration, processed: usize, error: Option<&str>, now: Timestamp) -> Plan {
    let retry = error.map(|error| format!("; retrying after an error: {}", truncate_error(error))).unwrap_or_default();
    let message = format!("The migration is running: {processed} objects processed{retry}");
    let mut updated = migration.clone();
    set_condition(&mut updated, [RUNNING, "True", "MigrationRunning", &message], now);
    Plan { ops: Vec::from_iter((updated != *migration).then(|| Op::update_status(&updated))), ..Plan::default() }
}

/// Ends a migration whose objects have all been rewritten.
pub fn succeed(migration: &Migration, crd: Option<&Value>, processed: usize, now: Timestamp) -> Plan {
    let (mut migration, message) = (migration.clone(), format!("{processed} objects processed"));
    set_condition(&mut migration, [SUCCEEDED, "True", "StorageVersionMigrationSucceeded", &message], now);
    finish(migration, crd, now)
}

/// Ends a migration after an error that a retry would not fix.
pub fn fail(migration: &Migration, crd: Option<&Value>, error: &str, now: Timestamp) -> Plan {
    let mut migration = migration.clone();
    set_condition(&mut migration, [FAILED, "True", "StorageVersionMigrationFailed", &truncate_error(error)], now);
    finish(migration, crd, now)
}

/// Handles a resource that is not in discovery. Its CRD may have just been created.
pub fn plan_unserved_resource(migration: &Migration, crd: Option<&Value>, now: Timestamp) -> Plan {
    if delay_end(migration.created(), DISCOVERY_TIMEOUT_SECONDS, now) > now {
        return Plan { requeue_after: Some(Duration::from_secs(2)), ..Plan::default() };
    }
    fail(migration, crd, "resource does not exist in discovery: check the group and plural name in spec.resource", now)
}

/// Writes the CRD first, so that its `storedVersions` are final when the migration shows its outcome.
fn finish(mut migration: Migration, crd: Option<&Value>, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let succeeded = Some(&migration).filter(|it| true_condition(it, SUCCEEDED).is_some());
    plan.ops.extend(crd.and_then(|crd| end_crd_migration(crd, succeeded, now)));
    set_condition(&mut migration, [RUNNING, "False", "MigrationCompleted", "Migration completed"], now);
    plan.push(Op::update_status(&migration));
    plan
}

/// Ends a CRD's `StorageMigrating` condition, if it is true.
fn end_crd_migration(crd: &Value, succeeded: Option<&Migration>, now: Timestamp) -> Option<Op> {
    let marked = crd_conditions(crd).find(|it| it["type"] == STORAGE_MIGRATING && it["status"] == "True")?;
    let Some(migration) = succeeded else {
        return Some(patch_crd(crd, &crd_status(crd, ["False", "MigrationFailed", "The migration has failed"], now)));
    };
    let is_unchanged =
        marked["observedGeneration"] == meta::generation(crd) && marked["message"] == running_message(migration);
    let storage = storage_version(crd).filter(|_| is_unchanged);
    let message = match storage {
        Some(_) => "The migration has succeeded and the stored versions have been updated",
        None => {
            "The migration has succeeded but the stored versions have not been updated due to a generation mismatch"
        }
    };
    let mut status = crd_status(crd, ["False", "MigrationSucceeded", message], now);
    if let Some(storage) = storage {
        status["storedVersions"] = json!([storage["name"]]);
    }
    Some(patch_crd(crd, &status))
}

/// The message that ties a CRD's condition to one migration.
fn running_message(migration: &Migration) -> String {
    format!("Migration {} is running", migration.name())
}

fn storage_version(crd: &Value) -> Option<&Value> {
    crd["spec"]["versions"].as_array()?.iter().find(|version| version["storage"] == true)
}

fn crd_conditions(crd: &Value) -> impl Iterator<Item = &Value> {
    crd["status"]["conditions"].as_array().into_iter().flatten()
}

fn crd_status(crd: &Value, [status, reason, message]: [&str; 3], now: Timestamp) -> Value {
    let own = json!({"type": STORAGE_MIGRATING, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": time(now), "observedGeneration": meta::generation(crd)});
    let others = crd_conditions(crd).filter(|condition| condition["type"] != STORAGE_MIGRATING);
    json!({"conditions": Vec::from_iter(others.chain([&own]))})
}

fn patch_crd(crd: &Value, status: &Value) -> Op {
    let patch = json!({"metadata": {"resourceVersion": meta::resource_version(crd)}, "status": status});
    Op::patch_status(crd_target(meta::name(crd)), PatchType::Merge, patch)
}

fn true_condition<'a>(migration: &'a Migration, type_: &str) -> Option<&'a Condition> {
    migration.status.as_ref()?.conditions.iter().flatten().find(|it| it.type_ == type_ && it.status == "True")
}

fn set_condition(migration: &mut Migration, [type_, status, reason, message]: [&str; 4], now: Timestamp) {
    let conditions = migration.status.get_or_insert_default().conditions.get_or_insert_default();
    let mut new = Condition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: time(now),
        observed_generation: None,
    };
    let Some(old) = conditions.iter_mut().find(|it| it.type_ == type_) else { return conditions.push(new) };
    if old.status == status {
        new.last_transition_time = old.last_transition_time.clone();
    }
    *old = new;
}

fn truncate_error(error: &str) -> String {
    error.chars().take(MAX_ERROR_CHARS).collect()
}

#[cfg(test)]
mod tests;

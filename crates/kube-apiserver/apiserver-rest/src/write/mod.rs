//! The write path, shared by request handlers and built-in controllers. `create::write_path` and `update::write_path`
//! list its steps in order.

pub(crate) mod abridged;
pub mod allocation;
pub mod crd;
pub mod create;
pub mod delete;
pub(crate) mod deps;
pub mod loopback;
pub(crate) mod managed_fields;
mod owners;
pub(crate) mod pending;
mod rollout_strategy;
pub mod update;

use api::field::Path;
use api::table::Sub;
use api::{ApiError, ErrorList, meta};
use apiserver_admission::chain::AdmissionContext;
use apiserver_admission::dynamic::registration;
use apiserver_model::blocking;
use apiserver_model::catalog::Kind;
use apiserver_model::metrics::validation::PanicGuard;
use apiserver_model::validation::{self, require_valid};
use apiserver_request::request::Writer;
use apiserver_storage::conversion;
use apiserver_storage::keyed_mutex::KeyedMutex;
use apiserver_storage::objects::{Objects, Storage};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use registry::{Changed, Context, Draft};
use serde_json::Value;

use self::allocation::ServiceAllocator;
use self::update::Rules;

async fn round_trip_if_spec_unchanged(
    objects: &Objects<'_>,
    kind: &Kind,
    new: &Value,
    old: &Value,
) -> Result<Option<Value>, ApiError> {
    if kind.custom.is_none() || kind.stored_as.is_none() || !spec_changed(kind, new, old) {
        return Ok(None);
    }
    let Some(stored) = objects.in_stored_version(kind, new).await? else { return Ok(None) };
    Ok(Some(conversion::served(objects.converters(), kind, stored).await?)
        .filter(|again| !spec_changed(kind, again, old)))
}

/// Provides write access to all resources. Each write uses only the store of its resource and the admission chain.
pub trait WriteContext: Storage + AdmissionContext {
    /// Returns the locks that serialize conflicting writers of one object.
    fn write_locks(&self) -> &KeyedMutex;

    fn services(&self) -> &ServiceAllocator;

    /// Returns whether the GenericWorkload feature gate is enabled.
    fn generic_workload(&self) -> bool;
}

/// Drops the fields whose gates are off.
pub(crate) fn drop_gated(generic_workload: bool, kind: &Kind, new: &mut Value, old: Option<&Value>) {
    if !generic_workload && kind.custom.is_none() {
        registry::kinds::pod_group::drop_scheduling_group(new, old);
    }
}

pub fn strategy_context(object: &Value, writer: &Writer<'_>, rules: Rules, subresource: &str) -> Context {
    Context {
        now: writer.now,
        namespace: meta::namespace(object).to_owned(),
        status: rules == Rules::Status,
        approval: subresource == Sub::Approval.name(),
    }
}

/// The groups whose kinds contain CEL expressions or patterns, so that a small object can take seconds to compile.
const GROUPS_WITH_EXPRESSIONS: [&str; 3] = [crd::GROUP, "admissionregistration.k8s.io", "resource.k8s.io"];

/// Runs the metadata's and the strategy's validation of a new or a changed object, and returns the warnings.
pub fn validate(kind: &Kind, new: &Value, old: Option<&Value>, ctx: &Context) -> Result<Vec<String>, ApiError> {
    let _panics = PanicGuard;
    let checked = check_strategy(kind, || kind.strategy.check(new, old, ctx, &mut registry::Decoded::default()));
    finish_validation(kind, new, old, ctx, checked, [None, None])
}

/// Like [`validate`], reusing the typed objects of earlier steps.
fn validate_draft(kind: &Kind, new: &mut Draft, old: Option<&Value>, ctx: &Context) -> Result<Vec<String>, ApiError> {
    let _panics = PanicGuard;
    let checked = check_strategy(kind, || new.check(&*kind.strategy, old, ctx));
    let decoded = new.take_metadata();
    finish_validation(kind, new, old, ctx, checked, decoded)
}

pub(crate) fn defaulted(kind: &Kind, object: Value) -> Result<Draft, ApiError> {
    Draft::defaulted(&*kind.strategy, object).map_err(|e| validation::decode_error(&kind.row, &e))
}

/// Sets `apiVersion` and `kind`. An edit makes the draft copy and compare its tree, so it is avoided if possible.
fn set_type(kind: &Kind, new: &mut Draft) {
    if new["kind"] != *kind.row.kind || new["apiVersion"] != kind.row.api_version() {
        kind.row.set_type(new.edit(Changed::Nothing));
    }
}

type ErrorsAndWarnings = Result<(ErrorList, Vec<String>), serde_json::Error>;

fn check_strategy(kind: &Kind, check: impl FnOnce() -> ErrorsAndWarnings) -> ErrorsAndWarnings {
    if GROUPS_WITH_EXPRESSIONS.contains(&&*kind.row.group) { blocking::run_blocking(check) } else { check() }
}

/// Validates the metadata, decoding what the strategy has not, and adds the strategy's findings.
fn finish_validation(
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
    ctx: &Context,
    checked: ErrorsAndWarnings,
    [own, stored]: [Option<ObjectMeta>; 2],
) -> Result<Vec<String>, ApiError> {
    let (row, own, path) = (&kind.row, own.map_or_else(|| metadata(kind, new), Ok)?, Path::new("metadata"));
    let mut errors = match old {
        Some(old) => api::objectmeta::validate_update(&own, &stored.map_or_else(|| metadata(kind, old), Ok)?, &path),
        None => api::objectmeta::validate_create(&own, row.scope, row.name_rule, &path),
    };
    errors.extend(managed_fields::validate(new, old));
    errors.extend(validate_finalizer_names(kind, &own));
    let (faults, mut warnings) = checked.map_err(|e| validation::decode_error(row, &e))?;
    errors.extend(faults);
    if !ctx.status {
        let (faults, more) = registration::check(kind, new, old.is_none());
        errors.extend(faults);
        warnings.extend(more);
    }
    require_valid(kind, new, &errors).map(|()| warnings)
}

fn validate_finalizer_names(kind: &Kind, metadata: &ObjectMeta) -> ErrorList {
    const LENIENT: [&str; 6] = [
        crd::GROUP,
        "admissionregistration.k8s.io",
        "apiregistration.k8s.io",
        "coordination.k8s.io",
        "node.k8s.io",
        "policy",
    ];
    if kind.custom.is_some() || LENIENT.contains(&&*kind.row.group) || kind.is("", "events") {
        return ErrorList::new();
    }
    api::objectmeta::validate_known_finalizers(metadata, &Path::new("metadata"))
}

fn metadata(kind: &Kind, object: &Value) -> Result<ObjectMeta, ApiError> {
    let metadata = object.get("metadata").unwrap_or(&Value::Null);
    if metadata.is_null() {
        return Ok(ObjectMeta::default());
    }
    registry::metadata_without_managed_fields(metadata).map_err(|e| validation::decode_error(&kind.row, &e))
}

/// Returns whether the write increments the generation: it changes anything but metadata and a status subresource.
pub(crate) fn spec_changed(kind: &Kind, new: &Value, old: &Value) -> bool {
    if kind.is("scheduling.k8s.io", "priorityclasses") {
        return false;
    }
    let counts_status = kind.custom.is_some() && !kind.row.has_subresource(Sub::Status);
    let counts = |name: &str| match name {
        "metadata" | "kind" | "apiVersion" => false,
        "status" => counts_status,
        _ => true,
    };
    let counted = |v| Value::as_object(v).into_iter().flatten().filter(|(name, _)| counts(name));
    let differ = |field: &str| new["metadata"][field] != old["metadata"][field];
    // A Deployment copies its annotations to its ReplicaSets, and an EndpointSlice's labels identify its Service.
    let annotated = kind.is("apps", "deployments") && differ("annotations");
    let labelled = kind.is("discovery.k8s.io", "endpointslices") && differ("labels");
    annotated
        || labelled
        || counted(new).count() != counted(old).count()
        || counted(new).any(|(name, value)| old.get(name) != Some(value))
}

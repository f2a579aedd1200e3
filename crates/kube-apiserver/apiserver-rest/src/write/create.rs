//! Creates an object.

use api::status::GroupResource;
use api::{ApiError, meta, names};
use apiserver_model::catalog::Kind;
use apiserver_model::validation;
use apiserver_request::request::Writer;
use apiserver_storage::conversion;
use apiserver_storage::objects::Swapped;
use apiserver_storage::store::Precondition;
use bytes::Bytes;
use registry::{Changed, Context, Draft};
use serde_json::Value;

use super::deps::{Write, WriteDeps};
use super::pending::strip_to_identity;
use super::update::Rules;
use super::{WriteContext, managed_fields};

/// How many names are tried if `generateName` produces one that is taken.
const MAX_NAME_ATTEMPTS: usize = 8;

/// Creates an object, from its decoded form to the store.
pub(crate) async fn new_object(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    object: Value,
) -> Result<Bytes, ApiError> {
    create(&WriteDeps::of(api, kind), kind, writer, object).await
}

/// Creates an object, and returns it in its storage version.
pub(crate) async fn create(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    writer: &Writer<'_>,
    object: Value,
) -> Result<Bytes, ApiError> {
    let mut new = super::defaulted(kind, object)?;
    super::set_type(kind, &mut new);
    super::owners::dedup_before_admission(&mut new, writer);
    managed_fields::track_create(kind, writer, new.edit(Changed::Nothing));
    create_prepared(deps, kind, writer, new).await
}

/// Like [`create`], for an object that already has its defaults and `managedFields`.
pub(crate) async fn create_prepared(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    writer: &Writer<'_>,
    mut new: Draft,
) -> Result<Bytes, ApiError> {
    if let Some(kept) = kind.validation_kind() {
        let ctx = super::strategy_context(&new, writer, Rules::Main, "");
        // Validation needs a name, but the real one is generated after admission.
        let prefix = name_prefix(&new).map(str::to_owned);
        if let Some(prefix) = &prefix {
            new = with_generated_name(new, prefix);
        }
        super::validate_draft(kind, &mut new, None, &ctx)?;
        if prefix.is_some() {
            meta::metadata_mut(new.edit(Changed::Metadata)).remove("name");
        }
        new = super::defaulted(kept, conversion::to_storage(deps.objects.converters(), kind, new.into_tree()).await?)?;
    }
    let kind = kind.validation_kind().unwrap_or(kind);
    write_path(deps, Write { kind, writer, subresource: "", old: None, is_abridged: false }, new).await
}

/// Runs the write path for a new object, in order. `update::write_path` is its counterpart for existing objects.
async fn write_path(deps: &WriteDeps<'_>, write: Write<'_>, mut new: Draft) -> Result<Bytes, ApiError> {
    let Write { kind, writer, .. } = write;
    let has_version = meta::resource_version(&new).parse::<u64>().is_ok_and(|version| version > 0);
    check_new(kind, new.edit(Changed::Metadata))?;
    deps.admission.mutate(write, &mut new).await?;
    super::owners::dedup_after_admission(&mut new, writer);
    let Some(prefix) = name_prefix(&new).map(str::to_owned) else {
        return try_create(deps, write, &mut new, has_version).await?;
    };
    let backup =
        (!can_retry_with_new_name(kind)).then(|| serde_json::to_vec(&*new)).transpose().map_err(ApiError::internal)?;
    for _ in 0..MAX_NAME_ATTEMPTS {
        new = with_generated_name(new, &prefix);
        if let Ok(created) = try_create(deps, write, &mut new, has_version).await? {
            return Ok(created);
        }
        if let Some(json) = &backup {
            new = draft_from_json(json)?;
        }
    }
    Err(ApiError::already_exists(kind.row.group_resource(), &prefix))
}

/// Returns whether a prepared object can be retried under another name. A Job, for example, has its name in its labels.
fn can_retry_with_new_name(kind: &Kind) -> bool {
    kind.is("", "pods")
}

fn draft_from_json(json: &[u8]) -> Result<Draft, ApiError> {
    // Only an object that is nested too deeply fails to decode.
    serde_json::from_slice::<Value>(json).map(Draft::from).map_err(|e| ApiError::bad_request(e.to_string()))
}

/// Runs the rest of the write path with one candidate name. The inner error means that the name is taken.
async fn try_create(
    deps: &WriteDeps<'_>,
    write: Write<'_>,
    new: &mut Draft,
    has_version: bool,
) -> Result<Result<Bytes, ApiError>, ApiError> {
    let Write { kind, writer, .. } = write;
    let ctx = prepare(deps, write, new)?;
    let allocated = deps.allocate_for_service(write, new).await?;
    let written = async {
        super::validate_draft(kind, new, None, &ctx)?.into_iter().for_each(|warning| writer.warn(warning));
        deps.admission.validate(write, new).await?;
        // Upstream checks this in storage, so validation and admission errors come first.
        if has_version && !writer.dry_run {
            return Err(ApiError::bad_request("resourceVersion should not be set on objects to be created"));
        }
        charge_quota_and_store(deps, write, new).await
    }
    .await;
    deps.finish(allocated, new, written.as_ref().map(Result::is_ok)).await;
    written
}

/// Rejects an object that cannot be created, and clears the metadata that the server sets.
fn check_new(kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
    if kind.storage_kind().is_terminating() {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(ApiError::forbidden(kind.row.group_resource(), meta::name(object), why));
    }
    // Webhooks and policies recognize a new object by the absence of these fields.
    clear_server_metadata(object);
    meta::metadata_mut(object).remove("resourceVersion");
    Ok(())
}

/// Returns `generateName` if the object needs a name.
fn name_prefix(object: &Value) -> Option<&str> {
    Some(meta::text(object, "generateName")).filter(|prefix| meta::name(object).is_empty() && !prefix.is_empty())
}

fn with_generated_name(mut new: Draft, prefix: &str) -> Draft {
    meta::set_text(new.edit(Changed::Metadata), "name", &names::generate(prefix, rand::random()));
    new
}

/// Sets the fields that the server and the kind's strategy control.
fn prepare(deps: &WriteDeps<'_>, write: Write<'_>, new: &mut Draft) -> Result<Context, ApiError> {
    let Write { kind, writer, .. } = write;
    set_creation_metadata(new.edit(Changed::Metadata), writer, kind);
    let ctx = super::strategy_context(new, writer, Rules::Main, "");
    deps.drop_gated(write, new);
    new.prepare_create(&*kind.strategy, &ctx).map_err(|e| validation::decode_error(&kind.row, &e))?;
    super::set_type(kind, new);
    deps.admission.type_check(kind, new);
    Ok(ctx)
}

/// Charges quota and stores the object. The inner error means that the name is taken.
async fn charge_quota_and_store(
    deps: &WriteDeps<'_>,
    write: Write<'_>,
    new: &mut Draft,
) -> Result<Result<Bytes, ApiError>, ApiError> {
    let (gr, name) = (write.kind.row.group_resource(), meta::name(new));
    if write.writer.dry_run
        && let Some(holder) = deps.objects.read_from_store(write.kind, meta::namespace(new), name).await?
    {
        return Ok(Err(already_exists(gr, name, &holder.value)));
    }
    let charge = deps.admission.charge_quota(write, new).await?;
    let stored = store(deps, write, new).await?;
    if stored.is_err() {
        deps.admission.refund_quota(charge).await;
    }
    Ok(stored.map_err(|holder| already_exists(gr, meta::name(new), &holder)))
}

/// Stores the object, leaving only its identity in `new`. If the name is taken, it restores `new` and returns the
/// existing object as the inner error.
///
/// The write depends on the namespace's revision: a namespace deleted during a webhook call may already be emptied.
/// The namespace controller's five-second wait does not cover slow webhooks.
async fn store(deps: &WriteDeps<'_>, write: Write<'_>, new: &mut Draft) -> Result<Result<Bytes, Value>, ApiError> {
    let (kind, dry_run) = (write.kind, write.writer.dry_run);
    let namespace = deps.admission.active_namespace(write, new, false).await?;
    let guard = namespace.as_ref().map(|(key, revision)| (key.as_str(), *revision));
    let encoded = deps.objects.encode(kind, new).await?;
    strip_to_identity(new.edit(Changed::Anything));
    let mut swapped = deps.objects.write(kind, &encoded, Precondition { at: 0, guard }, dry_run).await?;
    if matches!(swapped, Swapped::Conflict(None)) {
        // Comparing the revision again would starve creates in a frequently updated namespace.
        deps.admission.active_namespace(write, new, true).await?;
        swapped = Box::pin(deps.objects.write(kind, &encoded, 0.into(), dry_run)).await?;
    }
    Ok(match swapped {
        Swapped::Done(bytes) => Ok(bytes),
        Swapped::Conflict(holder) => {
            *new = draft_from_json(encoded.json())?;
            Err(holder.map(|holder| holder.value).unwrap_or_default())
        }
    })
}

/// Returns AlreadyExists. For an object that is being deleted, the message tells installers that a retry can succeed.
fn already_exists(gr: GroupResource<'_>, name: &str, holder: &Value) -> ApiError {
    let mut status = ApiError::already_exists(gr, name).into_status();
    if meta::is_deleting(holder) {
        status.message = status.message.map(|message| format!("object is being deleted: {message}"));
    }
    status.into()
}

/// Removes the metadata that only the server sets.
fn clear_server_metadata(object: &mut Value) {
    let metadata = meta::metadata_mut(object);
    // Unlike upstream, a client's `generation` is ignored, also for kinds that have none.
    for field in
        ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "generation"]
    {
        metadata.remove(field);
    }
}

fn set_creation_metadata(object: &mut Value, writer: &Writer<'_>, kind: &Kind) {
    clear_server_metadata(object);
    let metadata = meta::metadata_mut(object);
    metadata.insert("uid".to_owned(), uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string().into());
    metadata.insert("creationTimestamp".to_owned(), meta::format_time(writer.now).into());
    if kind.strategy.flags().has_generation {
        metadata.insert("generation".to_owned(), 1.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn already_exists_mentions_a_pending_deletion() {
        let check = |metadata: Value, expected: &str| {
            let gr = GroupResource { group: "", resource: "pods" };
            let error = already_exists(gr, "a", &json!({"metadata": metadata}));
            assert_eq!((error.reason(), error.to_string().as_str()), ("AlreadyExists", expected));
        };
        check(json!({}), r#"pods "a" already exists"#);
        let going = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        check(going, r#"object is being deleted: pods "a" already exists"#);
    }
}

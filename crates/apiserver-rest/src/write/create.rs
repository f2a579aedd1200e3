//! Creates an object.

use api::status::GroupResource;
use api::{ApiError, meta, names};
use apiserver_admission::chain as admission;
use apiserver_admission::dynamic::type_checking;
use apiserver_admission::operation::Operation;
use apiserver_model::catalog::Kind;
use apiserver_model::validation;
use apiserver_request::request::Writer;
use apiserver_storage::conversion;
use apiserver_storage::objects::{self, Encoded, Swapped};
use apiserver_storage::store::Precondition;
use bytes::Bytes;
use registry::Context;
use serde_json::Value;

use super::pending::{Retryable, keep_identity};
use super::update::Rules;
use super::{Findings, WriteContext, managed_fields};

/// Names are made again this often when `generateName` hits one that is taken.
const MAX_NAMES: usize = 8;

/// Creates an object, from its decoded form to the store.
pub async fn new_object(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    mut object: Value,
) -> Result<Bytes, ApiError> {
    kind.strategy.default(&mut object).map_err(|e| validation::misfit(&kind.row, &e))?;
    meta::set_type(&mut object, &kind.row);
    managed_fields::created(kind, writer, &mut object);
    owned_object(api, kind, writer, object).await
}

/// Creates an object that has its defaults and its owners. What comes back is as it is kept.
pub async fn owned_object(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    object: Value,
) -> Result<Bytes, ApiError> {
    let Some(kept) = kind.ruled_by() else { return write_path(api, kind, writer, object).await };
    let ctx = super::context(&object, writer, Rules::Main, "");
    let generated = name_prefix(&object).map(|prefix| named(object.clone(), prefix));
    super::validate(kind, generated.as_ref().unwrap_or(&object), None, &ctx)?;
    let mut object = conversion::to_kept(api, kind, object).await?;
    kept.strategy.default(&mut object).map_err(|e| validation::misfit(&kept.row, &e))?;
    write_path(api, kept, writer, object).await
}

/// Runs the write path for a new object, in order. `update::write_path` is its counterpart for existing objects.
async fn write_path(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    mut object: Value,
) -> Result<Bytes, ApiError> {
    let has_version = meta::resource_version(&object).parse::<u64>().is_ok_and(|version| version > 0);
    check_new(kind, &mut object)?;
    admission::mutate(api, kind, writer, Operation::Create, "", None, &mut object).await?;
    api::objectmeta::drop_repeated_owners(&mut object).into_iter().for_each(|warning| writer.warn(warning));
    let Some(prefix) = name_prefix(&object).map(str::to_owned) else {
        return attempt(api, kind, writer, object, has_version).await?;
    };
    let unnamed = Retryable::new(object)?;
    for _ in 0..MAX_NAMES {
        if let Ok(created) = attempt(api, kind, writer, named(unnamed.take()?, &prefix), has_version).await? {
            return Ok(created);
        }
    }
    Err(ApiError::already_exists(kind.row.group_resource(), &prefix))
}

/// The rest of the write path, for one name. The inner error means that the name is taken.
async fn attempt(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    mut new: Value,
    has_version: bool,
) -> Result<Result<Bytes, ApiError>, ApiError> {
    let (ctx, findings) = prepare(api, kind, writer, &mut new)?;
    let allocated = api.services().allocate(api, kind, None, &mut new, writer.dry_run).await?;
    let written = async {
        super::finish_validation(kind, &new, None, &ctx, findings)?
            .into_iter()
            .for_each(|warning| writer.warn(warning));
        admission::validate(api, kind, writer, Operation::Create, "", None, &new).await?;
        // Upstream checks this in storage, so validation and admission errors come first.
        if has_version && !writer.dry_run {
            return Err(ApiError::bad_request("resourceVersion should not be set on objects to be created"));
        }
        charge_and_store(api, kind, writer, &mut new).await
    }
    .await;
    // Releases the allocations if the object was not written.
    allocated.settle(api, &new, written.as_ref().map(Result::is_ok)).await;
    written
}

/// Rejects an object that cannot be created, and clears the metadata that the server sets.
fn check_new(kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
    if kind.kept_as().is_closing() {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(ApiError::forbidden(kind.row.group_resource(), meta::name(object), why));
    }
    // Webhooks and policies know a new object by the lack of these.
    unstamp(object);
    meta::metadata_mut(object).remove("resourceVersion");
    Ok(())
}

/// Returns `generateName` if the object needs a name.
fn name_prefix(object: &Value) -> Option<&str> {
    Some(meta::text(object, "generateName")).filter(|prefix| meta::name(object).is_empty() && !prefix.is_empty())
}

fn named(mut object: Value, prefix: &str) -> Value {
    meta::set_text(&mut object, "name", &names::generate(prefix, rand::random()));
    object
}

/// Sets the fields that the server and the kind's strategy control.
fn prepare(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    object: &mut Value,
) -> Result<(Context, Option<Findings>), ApiError> {
    stamp(object, writer, kind);
    let ctx = super::context(object, writer, Rules::Main, "");
    super::drop_gated(api.generic_workload(), kind, object, None);
    // Nothing changes a pod between here and its validation, so both steps share one typed object.
    let prepared = if kind.is("", "pods") {
        let _panics = apiserver_model::metrics::validation::PanicGuard;
        kind.strategy.prepare_and_check_create(object, &ctx).map(Some)
    } else {
        kind.strategy.prepare_create(object, &ctx).map(|()| None)
    };
    let findings = prepared.map_err(|e| validation::misfit(&kind.row, &e))?;
    meta::set_type(object, &kind.row);
    type_checking::settle(&api.catalog(), kind, object);
    Ok((ctx, findings))
}

/// Charges quota and stores the object, leaving only its identity. The inner error means that the name is taken.
async fn charge_and_store(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    object: &mut Value,
) -> Result<Result<Bytes, ApiError>, ApiError> {
    let (gr, name) = (kind.row.group_resource(), meta::name(object));
    if writer.dry_run
        && let Some(holder) = objects::live(api, kind, meta::namespace(object), name).await?
    {
        return Ok(Err(taken(gr, name, &holder.value)));
    }
    let charge = admission::charge(api, kind, writer, Operation::Create, "", None, object).await?;
    let stored = store(api, kind, writer, object).await?;
    if stored.is_err() {
        charge.give_back(api).await;
    }
    Ok(stored.map_err(|holder| taken(gr, meta::name(object), &holder)))
}

/// Only into the namespace as it was seen: one that is deleted meanwhile, say while a webhook is asked, may have been emptied
/// already. The inner error is who has the name.
async fn store(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    object: &mut Value,
) -> Result<Result<Bytes, Value>, ApiError> {
    let key = objects::store_key(api, &api.cached("namespaces").kind, "", meta::namespace(object));
    let beside = admission::open_namespace(api, kind, writer, object).await?.map(|revision| (&*key, revision));
    let encoded = Encoded::new(api, kind, object).await?;
    keep_identity(object);
    let mut swapped = encoded.swap(api, kind, Precondition { at: 0, beside }, writer.dry_run).await?;
    if matches!(swapped, Swapped::Clash(None)) {
        // One that is open just now will do: it may be changed faster than anything can be written.
        Box::pin(api.caches().fresh()).await?;
        admission::open_namespace(api, kind, writer, object).await?;
        swapped = Box::pin(encoded.swap(api, kind, 0.into(), writer.dry_run)).await?;
    }
    Ok(match swapped {
        Swapped::Done(bytes) => Ok(bytes),
        Swapped::Clash(holder) => Err(holder.map(|holder| holder.value).unwrap_or_default()),
    })
}

/// Installers tell by these words that it is worth trying again.
fn taken(gr: GroupResource<'_>, name: &str, holder: &Value) -> ApiError {
    let mut status = ApiError::already_exists(gr, name).into_status();
    if meta::is_deleting(holder) {
        status.message = status.message.map(|message| format!("object is being deleted: {message}"));
    }
    status.into()
}

/// Takes away the metadata that only the server decides.
fn unstamp(object: &mut Value) {
    let metadata = meta::metadata_mut(object);
    for field in
        ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "generation"]
    {
        metadata.remove(field);
    }
}

fn stamp(object: &mut Value, writer: &Writer<'_>, kind: &Kind) {
    unstamp(object);
    let metadata = meta::metadata_mut(object);
    metadata.insert("uid".to_owned(), uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string().into());
    metadata.insert("creationTimestamp".to_owned(), meta::format_time(writer.now).into());
    if kind.strategy.has_generation() {
        metadata.insert("generation".to_owned(), 1.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_name_may_be_taken_by_what_is_going() {
        let check = |metadata: Value, expected: &str| {
            let gr = GroupResource { group: "", resource: "pods" };
            let error = taken(gr, "a", &json!({"metadata": metadata}));
            assert_eq!((error.reason(), error.to_string().as_str()), ("AlreadyExists", expected));
        };
        check(json!({}), r#"pods "a" already exists"#);
        let going = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        check(going, r#"object is being deleted: pods "a" already exists"#);
    }
}

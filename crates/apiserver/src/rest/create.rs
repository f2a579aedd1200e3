//! POST to a collection.

use api::status::GroupResource;
use api::{ApiError, meta, names};
use bytes::Bytes;
use http::StatusCode;
use registry::Context;
use serde_json::Value;

use super::options::WriteOptions;
use super::update::Rules;
use super::write::{self, Swapped, Writer};
use super::{Call, decode, ownership, present, versions};
use crate::admission::dynamic::typing;
use crate::admission::{self, Operation};
use crate::catalog::Kind;
use crate::http::reply::Reply;
use crate::state::Api;
use crate::store::Over;

/// Names are made again this often when `generateName` hits one that is taken.
const MAX_NAMES: usize = 8;

pub async fn create(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = call;
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let mut object = decode::object(request, kind.form(), options.field_validation).await?;
    write::settle_namespace(kind, &mut object, &request.info.namespace)?;
    let writer = Writer::of(request, options.dry_run);
    let created = new_object(api, kind, &writer, object).await?;
    present::object(call, StatusCode::CREATED, versions::bytes(api, kind, &created).await?)
}

/// Creates an object, from its decoded form to the store.
pub async fn new_object(api: &Api, kind: &Kind, writer: &Writer<'_>, mut object: Value) -> Result<Bytes, ApiError> {
    kind.strategy.default(&mut object).map_err(|e| decode::misfit(&kind.row, &e))?;
    meta::set_type(&mut object, &kind.row);
    ownership::created(kind, writer, &mut object);
    owned_object(api, kind, writer, object).await
}

/// Creates an object that has its defaults and its owners. What comes back is as it is kept.
pub async fn owned_object(api: &Api, kind: &Kind, writer: &Writer<'_>, object: Value) -> Result<Bytes, ApiError> {
    let Some(kept) = kind.ruled_by() else { return named_object(api, kind, writer, object).await };
    let ctx = write::context(&object, writer, Rules::Main, "");
    write::validate(kind, with_generated_name(&object).as_ref().unwrap_or(&object), None, &ctx)?;
    let mut object = versions::to_kept(api, kind, object).await?;
    kept.strategy.default(&mut object).map_err(|e| decode::misfit(&kept.row, &e))?;
    named_object(api, kept, writer, object).await
}

async fn named_object(api: &Api, kind: &Kind, writer: &Writer<'_>, mut object: Value) -> Result<Bytes, ApiError> {
    if kind.kept_as().is_closing() {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(ApiError::forbidden(kind.row.group_resource(), meta::name(&object), why));
    }
    let has_version = meta::resource_version(&object).parse::<u64>().is_ok_and(|version| version > 0);
    if has_version && !writer.dry_run {
        return Err(ApiError::bad_request("resourceVersion should not be set on objects to be created"));
    }
    // Webhooks and policies know a new object by the lack of these.
    unstamp(&mut object);
    meta::metadata_mut(&mut object).remove("resourceVersion");
    admission::mutate(api, kind, writer, Operation::Create, "", None, &mut object).await?;
    api::objectmeta::drop_repeated_owners(&mut object).into_iter().for_each(|warning| writer.warn(warning));
    let gr = kind.row.group_resource();
    for _ in 0..MAX_NAMES {
        let Some(attempt) = with_generated_name(&object) else {
            return once(api, kind, writer, object).await?;
        };
        if let Ok(created) = once(api, kind, writer, attempt).await? {
            return Ok(created);
        }
    }
    Err(ApiError::already_exists(gr, meta::text(&object, "generateName")))
}

/// `None` for an object that does not ask for one.
fn with_generated_name(object: &Value) -> Option<Value> {
    let prefix = meta::text(object, "generateName");
    let mut named = (meta::name(object).is_empty() && !prefix.is_empty()).then(|| object.clone())?;
    meta::set_text(&mut named, "name", &names::generate(prefix, rand::random()));
    Some(named)
}

/// One attempt; the inner error says that the name is taken.
async fn once(
    api: &Api,
    kind: &Kind,
    writer: &Writer<'_>,
    mut object: Value,
) -> Result<Result<Bytes, ApiError>, ApiError> {
    stamp(&mut object, writer, kind);
    let ctx = write::context(&object, writer, Rules::Main, "");
    kind.strategy.prepare_create(&mut object, &ctx).map_err(|e| decode::misfit(&kind.row, &e))?;
    write::drop_gated(api, kind, &mut object, None);
    meta::set_type(&mut object, &kind.row);
    typing::settle(&api.catalog(), kind, &mut object);
    // Allocations are given back when the object is not written after all.
    let allocated = api.services.allocate(api, kind, None, &mut object, writer.dry_run).await?;
    let written = check_and_write(api, kind, writer, &object, &ctx).await;
    allocated.settle(api, &object, written.as_ref().map(Result::is_ok)).await;
    written
}

async fn check_and_write(
    api: &Api,
    kind: &Kind,
    writer: &Writer<'_>,
    object: &Value,
    ctx: &Context,
) -> Result<Result<Bytes, ApiError>, ApiError> {
    write::validate(kind, object, None, ctx)?.into_iter().for_each(|warning| writer.warn(warning));
    admission::validate(api, kind, writer, Operation::Create, "", None, object).await?;
    let (gr, name) = (kind.row.group_resource(), meta::name(object));
    if writer.dry_run
        && let Some(holder) = write::live(api, kind, meta::namespace(object), name).await?
    {
        return Ok(Err(taken(gr, name, &holder.value)));
    }
    let charge = admission::charge(api, kind, writer, Operation::Create, "", None, object).await?;
    let stored = store(api, kind, writer, object).await?;
    if stored.is_err() {
        charge.give_back(api).await;
    }
    Ok(stored.map_err(|holder| taken(gr, name, &holder)))
}

/// Only into the namespace as it was seen: one that is deleted meanwhile, say while a webhook is asked, may have been emptied
/// already. The inner error is who has the name.
async fn store(api: &Api, kind: &Kind, writer: &Writer<'_>, object: &Value) -> Result<Result<Bytes, Value>, ApiError> {
    let key = write::store_key(api, &api.cached("namespaces").kind, "", meta::namespace(object));
    let beside = admission::open_namespace(api, kind, writer, object).await?.map(|revision| (&*key, revision));
    let mut swapped = write::swap(api, kind, object, Over { at: 0, beside }, writer.dry_run).await?;
    if matches!(swapped, Swapped::Clash(None)) {
        // One that is open just now will do: it may be changed faster than anything can be written.
        Box::pin(api.caches.fresh()).await?;
        admission::open_namespace(api, kind, writer, object).await?;
        swapped = Box::pin(write::swap(api, kind, object, 0.into(), writer.dry_run)).await?;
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
    metadata.insert("uid".to_owned(), uuid::Uuid::new_v4().to_string().into());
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

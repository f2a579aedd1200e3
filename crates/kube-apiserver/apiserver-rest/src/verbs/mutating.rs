//! Handlers of POST, PUT and DELETE.

use std::sync::OnceLock;

use api::{ApiError, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::http::accept::Encoding;
use apiserver_model::http::reply::Reply;
use apiserver_model::object::has_version;
use apiserver_model::options::{Deletion, WriteOptions};
use apiserver_model::validation;
use apiserver_request::request::{Request, Writer};
use apiserver_storage::cache::Snapshot;
use apiserver_storage::{conversion, objects};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::StatusCode;
use parking_lot::Mutex;
use registry::Changed;
use serde_json::{Value, json};

use super::{corrupt_objects, read};
use crate::call::Call;
use crate::write::abridged::AbridgedObject;
use crate::write::deps::WriteDeps;
use crate::write::update::{Rules, Target, check_name, check_uid, update_with_draft};
use crate::write::{create, defaulted, delete};
use crate::{decode, response};

/// How many objects of a collection are deleted concurrently, so that they share the store's disk syncs.
const CONCURRENT_DELETES: usize = 16;

pub async fn create(call: &Call<'_>) -> Result<Reply, ApiError> {
    let (code, object) = post(&WriteDeps::of(call.api, call.kind), call.kind, call.request).await?;
    response::object_reply(call, code, object)
}

/// Creates the object in the request body.
pub(super) async fn post(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    request: &Request,
) -> Result<(StatusCode, Bytes), ApiError> {
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let mut object = decode::of_kind(request, kind, options.field_validation).await?;
    validation::ensure_namespace(kind, &mut object, &request.info.namespace)?;
    let writer = Writer::of(request, options.dry_run);
    let created = create::create(deps, kind, &writer, object).await?;
    Ok((StatusCode::CREATED, conversion::convert_bytes(deps.objects.converters(), kind, &created).await?))
}

pub async fn replace(call: &Call<'_>, status: bool) -> Result<Reply, ApiError> {
    let (code, object) = put(&WriteDeps::of(call.api, call.kind), call.kind, call.request, status).await?;
    response::object_reply(call, code, object)
}

/// Replaces an object or its status. Some kinds are created if they do not exist.
pub(super) async fn put(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    request: &Request,
    status: bool,
) -> Result<(StatusCode, Bytes), ApiError> {
    let info = &request.info;
    let options = WriteOptions::parse(&request.query, "UpdateOptions")?;
    let body = decode::read_encoded_body(request).await?;
    let writer = Writer::of(request, options.dry_run);
    let mut abridged = AbridgedObject::of(deps, kind, &writer).await?;
    let short = abridged.as_ref().and_then(|abridged| without_spec(request, &body, abridged));
    // If the body without its spec fails to decode, decode the whole body, because the error message quotes it.
    let object = short
        .and_then(|short| decode::from_body(request, kind.object_schema(), &short, options.field_validation).ok())
        .inspect(|object| request.audit(|audit_context| audit_context.record_decoded_object(object)))
        .map_or_else(|| decode::decode_and_audit(request, kind.object_schema(), &body, options.field_validation), Ok)?;
    decode::audit_defaults(request, kind, &object);
    let draft = |mut object: Value| {
        check_name(&object, &info.name)?;
        validation::ensure_namespace(kind, &mut object, &info.namespace)?;
        defaulted(kind, object)
    };
    let mut object = draft(object)?;
    if let Some(abridged) = &abridged {
        object.edit(Changed::Spec)["spec"] = abridged.decoded_spec().clone();
    }
    let rules = if status { Rules::Status } else { Rules::Main };
    let target = Target { conditional: has_version(&object), ..Target::of(kind, info, rules) };
    // Each attempt consumes the object. Retries are rare, so they decode the body again.
    let first = Mutex::new(Some(object));
    let next = || match first.lock().take() {
        Some(object) => Ok(object),
        None => draft(decode::from_body(request, kind.object_schema(), &body, options.field_validation)?),
    };
    // Unlike upstream, a PUT to the status of a missing Service returns 404.
    let mut may_create = !status && kind.strategy.flags().allow_create_on_update;
    loop {
        match update_with_draft(deps, &writer, &target, abridged.take(), &|_| next()).await {
            Err(error) if error.code() == 404 && may_create => {}
            updated => return Ok((StatusCode::OK, updated?)),
        }
        match Box::pin(create_on_update(deps, kind, request, &writer, next()?.into_tree())).await {
            // Another client has just created the object, so replace it.
            Err(error) if error.reason() == "AlreadyExists" => may_create = false,
            made => return made,
        }
    }
}

/// Removes an unchanged spec from the body of a status PUT, unless the audit log records the body.
fn without_spec(request: &Request, body: &(Encoding, Bytes), abridged: &AbridgedObject) -> Option<(Encoding, Bytes)> {
    let mut is_recorded = false;
    request.audit(|audit_context| is_recorded = audit_context.records_request_body());
    if is_recorded || body.0 != Encoding::Json {
        return None;
    }
    Some((Encoding::Json, abridged.without_spec(&body.1)?.into()))
}

/// Creates the object of a PUT.
async fn create_on_update(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    request: &Request,
    writer: &Writer<'_>,
    mut object: Value,
) -> Result<(StatusCode, Bytes), ApiError> {
    // An object with a UID is a copy of one that has been deleted, and must not recreate it.
    check_uid(kind, &object, "")?;
    deps.admission.authorize_create(request)?;
    meta::metadata_mut(&mut object).remove("resourceVersion");
    let created = create::create(deps, kind, writer, object).await?;
    Ok((StatusCode::CREATED, conversion::convert_bytes(deps.objects.converters(), kind, &created).await?))
}

pub async fn delete(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let info = &request.info;
    let body = decode::delete_options(request).await?;
    let options = Deletion::parse(&body, &request.query)?;
    if corrupt_objects::is_unsafe_delete(call, &body) {
        return Box::pin(corrupt_objects::unsafe_delete(call, &options)).await;
    }
    let writer = Writer::of(request, options.dry_run);
    // An object that cannot be converted to the requested version must not be deleted through that version.
    if kind.converter.is_some() && kind.stored_as.is_some() {
        Box::pin(objects::current(api, kind, &info.namespace, &info.name)).await?;
    }
    let deleted = delete::one(api, kind.storage_kind(), &writer, &info.namespace, &info.name, &options).await?;
    let code =
        if !deleted.gone && options.orphan_dependents == Some(false) { StatusCode::ACCEPTED } else { StatusCode::OK };
    // A deleted Namespace is returned too, although its OpenAPI says that the response is a Status.
    if deleted.gone && !kind.row.returns_deleted_object() && !kind.is("", "namespaces") {
        return Ok(Reply::json(code, &success_status(kind, &info.name, &deleted.uid)));
    }
    response::object_reply(call, code, conversion::convert_bytes(api, kind, &deleted.bytes).await?)
}

fn success_status(kind: &Kind, name: &str, uid: &str) -> Value {
    let mut details = json!({"name": name, "kind": kind.row.plural, "uid": uid});
    if !kind.row.group.is_empty() {
        details["group"] = kind.row.group.as_ref().into();
    }
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details})
}

/// Deletes the objects that a list with the same query returns, and responds with that list.
pub async fn delete_collection(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let body = decode::delete_options(request).await?;
    let options = Deletion::parse(&body, &request.query)?;
    if corrupt_objects::is_unsafe_delete(call, &body) {
        return Err(corrupt_objects::collection_delete_error());
    }
    let writer = Writer::of(request, options.dry_run);
    let (mut page, failure) = (read::snapshot(call).await?, OnceLock::new());
    let mut items = std::mem::take(&mut page.items).into_vec();
    if kind.is("scheduling.k8s.io", "priorityclasses") {
        // Skip the built-in `system-` classes. They cannot be deleted, and that error would stop the other deletions.
        for kept in items.extract_if(.., |class| class.name().starts_with("system-")) {
            request.warn(format!("system priority class {:?} was not deleted", kept.name()));
        }
    }
    let delete = async |at: usize| {
        let entry = &items[at];
        let deleted = delete::one(api, kind.storage_kind(), &writer, entry.namespace(), entry.name(), &options).await;
        if let Some(error) = deleted.err().filter(|error| error.code() != 404) {
            failure.get_or_init(|| error);
        }
    };
    // After a failure, start no more deletions. Those in progress finish, because they may have ClusterIPs to release.
    let indexes = (0..items.len()).map_while(|at| failure.get().is_none().then_some(at));
    stream::iter(indexes).for_each_concurrent(CONCURRENT_DELETES, &delete).await;
    failure.into_inner().map_or_else(|| read::reply(call, Snapshot { items: items.into(), ..page }), Err)
}

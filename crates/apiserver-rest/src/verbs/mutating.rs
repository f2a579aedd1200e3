//! Handlers of POST, PUT and DELETE.

use std::sync::OnceLock;

use api::{ApiError, meta};
use apiserver_model::authz::Attributes;
use apiserver_model::catalog::Kind;
use apiserver_model::http::reply::Reply;
use apiserver_model::object::names_version;
use apiserver_model::options::{Deletion, WriteOptions};
use apiserver_model::validation;
use apiserver_request::request::Writer;
use apiserver_storage::conversion;
use futures::{StreamExt as _, stream};
use http::StatusCode;
use serde_json::{Value, json};

use super::read;
use crate::call::Call;
use crate::write::pending::Retryable;
use crate::write::update::{Owns, Rules, Target, check_name, check_uid, update_served};
use crate::write::{create, delete};
use crate::{decode, response};

/// Of a collection so many objects are deleted at once, and share the syncs of the store.
const WORKERS: usize = 16;

pub async fn create(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let mut object = decode::object(request, kind.form(), options.field_validation).await?;
    validation::settle_namespace(kind, &mut object, &request.info.namespace)?;
    let writer = Writer::of(request, options.dry_run);
    let created = create::new_object(api, kind, &writer, object).await?;
    response::object(call, StatusCode::CREATED, conversion::bytes(api, kind, &created).await?)
}

pub async fn replace(call: &Call<'_>, status: bool) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let info = &request.info;
    let options = WriteOptions::parse(&request.query, "UpdateOptions")?;
    let mut object = decode::object(request, kind.form(), options.field_validation).await?;
    check_name(&object, &info.name)?;
    validation::settle_namespace(kind, &mut object, &info.namespace)?;
    kind.strategy.default(&mut object).map_err(|e| validation::misfit(&kind.row, &e))?;
    let writer = Writer::of(request, options.dry_run);
    let target = Target {
        kind,
        namespace: &info.namespace,
        name: &info.name,
        subresource: &info.subresource,
        rules: if status { Rules::Status } else { Rules::Main },
        conditional: names_version(&object),
        owns: Owns::Changes,
    };
    let object = Retryable::new(object)?;
    let mut may_make = !status && kind.strategy.allow_create_on_update();
    loop {
        match update_served(api, &writer, &target, &|_| object.take()).await {
            Err(error) if error.code() == 404 && may_make => {}
            updated => return response::object(call, StatusCode::OK, updated?.bytes),
        }
        match Box::pin(make(call, &writer, object.take()?)).await {
            // Somebody was faster, so there is something to replace now.
            Err(error) if error.reason() == "AlreadyExists" => may_make = false,
            made => return made,
        }
    }
}

/// A PUT of what is not there.
async fn make(call: &Call<'_>, writer: &Writer<'_>, mut object: Value) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    // A copy of what was deleted meanwhile does not bring it back.
    check_uid(kind, &object, "")?;
    // Whoever may only change must not make.
    let asked = Attributes { verb: "create".to_owned(), ..Attributes::from(&request.info) };
    api.authorizer().authorize(&request.user, &asked)?;
    meta::metadata_mut(&mut object).remove("resourceVersion");
    let created = create::new_object(api, kind, writer, object).await?;
    response::object(call, StatusCode::CREATED, conversion::bytes(api, kind, &created).await?)
}

pub async fn delete(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let info = &request.info;
    let options = Deletion::parse(&decode::delete_options(request).await?, &request.query)?;
    let writer = Writer::of(request, options.dry_run);
    let deleted = delete::one(api, kind.kept_as(), &writer, &info.namespace, &info.name, &options).await?;
    let code =
        if !deleted.gone && options.orphan_dependents == Some(false) { StatusCode::ACCEPTED } else { StatusCode::OK };
    // A namespace is shown too, although its OpenAPI says a Status.
    if deleted.gone && !kind.row.returns_deleted() && !kind.is("", "namespaces") {
        return Ok(Reply::json(code, &success(kind, &info.name, &deleted.uid)));
    }
    response::object(call, code, conversion::bytes(api, kind, &deleted.bytes).await?)
}

fn success(kind: &Kind, name: &str, uid: &str) -> Value {
    let mut details = json!({"name": name, "kind": kind.row.plural, "uid": uid});
    if !kind.row.group.is_empty() {
        details["group"] = kind.row.group.as_ref().into();
    }
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details})
}

/// Deletes what a list with the same query shows, and answers with that list.
pub async fn collection(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let options = Deletion::parse(&decode::delete_options(request).await?, &request.query)?;
    let writer = Writer::of(request, options.dry_run);
    let (page, failure) = (read::page(call).await?, OnceLock::new());
    let delete = async |at: usize| {
        let entry = &page.items[at];
        let deleted = delete::one(api, kind.kept_as(), &writer, entry.namespace(), entry.name(), &options).await;
        if let Some(error) = deleted.err().filter(|error| error.code() != 404) {
            failure.get_or_init(|| error);
        }
    };
    // After a failure no more are begun; those under way are finished, since they may have addresses to give back.
    let places = (0..page.items.len()).map_while(|at| failure.get().is_none().then_some(at));
    stream::iter(places).for_each_concurrent(WORKERS, &delete).await;
    failure.into_inner().map_or_else(|| read::write(call, page), Err)
}

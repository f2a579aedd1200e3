//! The verbs, over any kind of the resource table.

mod components;
pub mod conversions;
pub mod create;
pub mod decode;
pub mod delete;
mod frames;
mod list_options;
mod many;
pub mod operations;
pub mod options;
pub mod own;
pub mod ownership;
pub mod patch;
mod patch_errors;
pub mod plain;
pub mod present;
pub mod read;
pub mod turns;
pub mod update;
pub mod versions;
pub mod watch;
pub mod write;
pub mod yaml;

use std::sync::Arc;

use api::ApiError;
use api::table::Verbs;
use http::Method;

use crate::catalog::Kind;
use crate::http::reply::Reply;
use crate::http::request::Request;
use crate::http::websocket;
use crate::state::Api;
use crate::{authn, authz, subresource};

/// A request for a resource, its kind found.
pub struct Call<'a> {
    pub api: &'a Arc<Api>,
    pub kind: &'a Arc<Kind>,
    pub request: &'a Request,
}

/// Answers a resource request.
pub async fn handle(api: &Arc<Api>, request: &Request) -> Result<Reply, ApiError> {
    let info = &request.info;
    let Some(kind) = api.catalog().find(&info.group, &info.version, &info.resource).cloned() else {
        api.check_customs()?;
        return nowhere(api, request);
    };
    if !path_fits(&kind, request) {
        return nowhere(api, request);
    }
    let changed = api.cache(&kind).filter(|_| request.method != Method::GET && !info.name.is_empty());
    if let Some(entry) = changed.and_then(|cache| cache.get(&kind.key(&info.namespace, &info.name))) {
        request.weigh(entry.body.len()).await;
    }
    let call = Call { api, kind: &kind, request };
    if let Some(warning) = &kind.row.deprecated {
        request.warn(&**warning);
    }
    if !info.subresource.is_empty() {
        // Below `/watch/` any method is authorized as a watch.
        return if info.verb == "watch" { nowhere(api, request) } else { subresource::handle(&call).await };
    }
    if kind.row.verbs == Verbs::Create {
        return match info.verb.as_str() {
            "create" if info.name.is_empty() => review(&call).await,
            _ => Err(ApiError::method_not_allowed()),
        };
    }
    if kind.row.namespaced() && info.namespace.is_empty() && !matches!(info.verb.as_str(), "list" | "watch") {
        return if info.name.is_empty() { Err(ApiError::method_not_allowed()) } else { nowhere(api, request) };
    }
    if !kind.row.verb_names().contains(&info.verb.as_str()) {
        return Err(ApiError::method_not_allowed());
    }
    if kind.row.verbs == Verbs::Read {
        return components::handle(&call).await;
    }
    match (info.verb.as_str(), info.name.is_empty() || is_collection(request)) {
        ("get", false) => read::get(&call).await,
        ("list", _) => read::list(&call).await,
        ("watch", _) => websocket::watch(request, watch::watch(&call).await?),
        ("create", true) => create::create(&call).await,
        ("update", false) => update::replace(&call, false).await,
        ("patch", false) => patch::patch(&call, false).await,
        ("delete", false) => delete::delete(&call).await,
        ("deletecollection", _) => delete::collection(&call).await,
        _ => Err(ApiError::method_not_allowed()),
    }
}

/// There is no such resource. Below built-in groups the answer is a Status.
pub fn nowhere(api: &Api, request: &Request) -> Result<Reply, ApiError> {
    let (group, catalog) = (&request.info.group, api.catalog());
    let is_built_in = group.is_empty() || catalog.table.rows().iter().any(|r| r.custom.is_none() && r.group == *group);
    if is_built_in { Err(ApiError::no_such_path()) } else { Ok(Reply::not_found()) }
}

/// A cluster-scoped kind has no route below a namespace: there, rights held in the namespace would be enough for it.
/// A Namespace is below itself.
fn path_fits(kind: &Kind, request: &Request) -> bool {
    let info = &request.info;
    let itself = kind.is("", "namespaces") && info.name == info.namespace && info.fields.is_empty();
    let ends = info.rest.is_empty() || info.subresource == "proxy";
    ends && (kind.row.namespaced() || info.namespace.is_empty() || itself)
}

/// A name taken from a field selector does not make a request one for a single object.
fn is_collection(request: &Request) -> bool {
    matches!(request.info.verb.as_str(), "list" | "watch" | "deletecollection")
}

async fn review(call: &Call<'_>) -> Result<Reply, ApiError> {
    match &*call.kind.row.kind {
        "TokenReview" => authn::review::token(call).await,
        "SelfSubjectReview" => authn::review::myself(call).await,
        "SubjectAccessReview" => authz::review::subject(call, authz::review::Whose::Given).await,
        "LocalSubjectAccessReview" => authz::review::subject(call, authz::review::Whose::Local).await,
        "SelfSubjectAccessReview" => authz::review::subject(call, authz::review::Whose::Own).await,
        "SelfSubjectRulesReview" => authz::review::rules(call).await,
        "Binding" => subresource::binding::legacy(call).await,
        other => Err(ApiError::internal(format!("no handler for {other}"))),
    }
}

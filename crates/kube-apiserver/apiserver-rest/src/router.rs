//! Routes a resource request to the handler of its verb or subresource.

use api::ApiError;
use api::table::Verbs;
use apiserver_model::catalog::Kind;
use apiserver_model::http::reply::Reply;
use apiserver_request::request::Request;
use futures::future::BoxFuture;
use http::Method;

use crate::call::{Call, RestContext, no_route};
use crate::review::{self, access};
use crate::subresource::{self, binding};
use crate::verbs::{component_status, mutating, patch, read, watch};
use crate::websocket;

/// Serves an authorized resource request.
pub fn handle<'a>(api: &'a dyn RestContext, request: &'a Request) -> BoxFuture<'a, Result<Reply, ApiError>> {
    Box::pin(route(api, request))
}

/// Each handler is boxed, so that a request allocates only the state of its own verb.
async fn route(api: &dyn RestContext, request: &Request) -> Result<Reply, ApiError> {
    let info = &request.info;
    let Some(kind) = api.catalog().find(&info.group, &info.version, &info.resource).cloned() else {
        api.check_crds_loaded()?;
        return no_route(api, request);
    };
    if !has_valid_scope(&kind, request) {
        return no_route(api, request);
    }
    let changed = api.cache(&kind).filter(|_| request.method != Method::GET && !info.name.is_empty());
    if let Some(entry) = changed.and_then(|cache| cache.get(&kind.key(&info.namespace, &info.name))) {
        request.report_work_size(entry.body.len()).await;
    }
    let call = Call { api, kind: &kind, request };
    if let Some(warning) = &kind.row.deprecated {
        request.warn(&**warning);
        request.audit(|audit_context| {
            audit_context.annotate("k8s.io/deprecated".to_owned(), "true".to_owned());
            if let Some((_, release)) = warning.split_once("unavailable in v").filter(|_| kind.custom.is_none()) {
                audit_context.annotate("k8s.io/removed-release".to_owned(), release.split('+').take(1).collect());
            }
        });
    }
    if !info.subresource.is_empty() {
        // Below `/watch/` any method is authorized as a watch.
        return if info.verb == "watch" { no_route(api, request) } else { Box::pin(subresource::handle(&call)).await };
    }
    if kind.row.verbs == Verbs::Create {
        return match info.verb.as_str() {
            _ if !info.name.is_empty() && !is_collection(request) => no_route(api, request),
            "create" => Box::pin(route_review(&call)).await,
            _ => Err(ApiError::method_not_allowed()),
        };
    }
    if kind.row.namespaced() && info.namespace.is_empty() && !matches!(info.verb.as_str(), "list" | "watch") {
        return if info.name.is_empty() { Err(ApiError::method_not_allowed()) } else { no_route(api, request) };
    }
    if request.method == Method::HEAD || !kind.row.verb_names().contains(&info.verb.as_str()) {
        return Err(ApiError::method_not_allowed());
    }
    if kind.row.verbs == Verbs::Read {
        return Box::pin(component_status::handle(&call)).await;
    }
    match (info.verb.as_str(), info.name.is_empty() || is_collection(request)) {
        ("get", false) => Box::pin(read::get(&call)).await,
        ("list", _) => Box::pin(read::list(&call)).await,
        ("watch", _) => websocket::upgrade_watch(request, Box::pin(watch::watch(&call)).await?),
        ("create", true) => Box::pin(mutating::create(&call)).await,
        ("update", false) => Box::pin(mutating::replace(&call, false)).await,
        ("patch", false) => Box::pin(patch::patch(&call, false)).await,
        ("delete", false) => Box::pin(mutating::delete(&call)).await,
        ("deletecollection", _) => Box::pin(mutating::delete_collection(&call)).await,
        _ => Err(ApiError::method_not_allowed()),
    }
}

/// A cluster-scoped kind has no route under a namespace, because namespaced permissions would then be enough to access
/// it. The path of a Namespace counts as under itself.
fn has_valid_scope(kind: &Kind, request: &Request) -> bool {
    let info = &request.info;
    let itself = kind.is("", "namespaces") && info.name == info.namespace && info.fields.is_empty();
    let ends = info.rest.is_empty() || info.subresource == "proxy";
    // Without a namespace, a namespaced custom resource can only be listed and watched.
    let needs_namespace = kind.custom.is_some() && kind.row.namespaced() && !matches!(&*info.verb, "list" | "watch");
    if needs_namespace && info.namespace.is_empty() {
        return false;
    }
    ends && (kind.row.namespaced() || info.namespace.is_empty() || itself)
}

/// A name taken from a field selector does not make a request one for a single object.
fn is_collection(request: &Request) -> bool {
    matches!(request.info.verb.as_str(), "list" | "watch" | "deletecollection")
}

async fn route_review(call: &Call<'_>) -> Result<Reply, ApiError> {
    match &*call.kind.row.kind {
        "TokenReview" => review::token_review(call).await,
        "SelfSubjectReview" => review::self_subject_review(call).await,
        "SubjectAccessReview" => access::subject_access_review(call, access::ReviewSubject::Given).await,
        "LocalSubjectAccessReview" => access::subject_access_review(call, access::ReviewSubject::Local).await,
        "SelfSubjectAccessReview" => access::subject_access_review(call, access::ReviewSubject::Own).await,
        "SelfSubjectRulesReview" => access::rules_review(call).await,
        "Binding" => binding::handle_legacy_binding(call).await,
        other => Err(ApiError::internal(format!("no handler for {other}"))),
    }
}

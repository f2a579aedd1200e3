//! Serves the `history` subresource, which every stored kind has and discovery does not list.

use api::ApiError;
use api::table::Verbs;
use apiserver_auth::authz::Authorizer;
use apiserver_model::authz::{Attributes, Decision};
use apiserver_model::blocking;
use apiserver_model::catalog::Kind;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::http::reply::{JSON, Reply};
use apiserver_request::request::Request;
use apiserver_storage::listers::Listers;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::json;

use crate::reader::{self, Query};
use crate::recorder::Recorder;
use crate::{changes, content, redaction, timeline};

pub const SUBRESOURCE: &str = "history";

/// Makes `/api/v1/namespaces/NAME/history` a request for a Namespace's history. It parses as a list.
///
/// So does the timeline, which becomes `get timeline/history`, so that a rule for `*/history` authorizes it.
pub fn resolve_namespace_path(info: RequestInfo) -> RequestInfo {
    if changes::is_timeline(&info) && info.verb == "list" {
        return RequestInfo { verb: "get".to_owned(), subresource: SUBRESOURCE.to_owned(), ..info };
    }
    if info.resource != SUBRESOURCE || info.verb != "list" || !info.group.is_empty() || info.namespace.is_empty() {
        return info;
    }
    RequestInfo {
        verb: "get".to_owned(),
        resource: "namespaces".to_owned(),
        subresource: SUBRESOURCE.to_owned(),
        name: info.namespace.clone(),
        fields: Vec::new(),
        selectors: Default::default(),
        ..info
    }
}

/// Serves a request that is authorized for the subresource. `recorder` is `None` if the history is disabled.
///
/// Fails with 403 unless the user may also get the object.
pub fn handle<'a>(
    recorder: Option<&'a Recorder>,
    listers: &'a dyn Listers,
    authorizer: &'a Authorizer,
    request: &'a Request,
) -> BoxFuture<'a, Result<Reply, ApiError>> {
    Box::pin(async move {
        let (info, catalog) = (&request.info, listers.catalog());
        if changes::is_timeline(info) && info.verb == "get" {
            return changes::read_timeline(require_recorder(recorder)?, listers, authorizer, request)
                .await
                .map(unaudited_reply);
        }
        let Some(kind) = catalog.find(&info.group, &info.version, &info.resource).filter(|kind| has_route(kind, info))
        else {
            listers.check_crds_loaded()?;
            return Err(ApiError::no_such_path());
        };
        if info.verb != "get" {
            return Err(ApiError::method_not_allowed());
        }
        let (attributes, decision) = authorize(authorizer, request, &info.namespace, "").await;
        decision
            .enforce(&request.user, &attributes)
            .inspect_err(|_| request.audit(|event| event.record_decision(&decision)))?;
        let recorder = require_recorder(recorder)?;
        if !content::is_tracked(kind) {
            return Err(ApiError::bad_request(format!("no history is kept for {}", kind.row.group_resource())));
        }
        let first = first_visible_revision(recorder, authorizer, request).await?;
        read_history(recorder, listers, kind, info, first).await.map(unaudited_reply)
    })
}

fn require_recorder(recorder: Option<&Recorder>) -> Result<&Recorder, ApiError> {
    recorder
        .ok_or_else(|| ApiError::bad_request("object history is disabled by the API server's --history-retention=0"))
}

/// The audit log omits streamed bodies. A policy that hides a resource's bodies does not match its subresources.
fn unaudited_reply(body: Vec<u8>) -> Reply {
    Reply::stream(JSON, futures::stream::iter([Ok(body.into())]))
}

/// Refuses a namespaced path for a cluster-scoped object, because a RoleBinding would then grant access to it.
fn has_route(kind: &Kind, info: &RequestInfo) -> bool {
    let has_scope = if kind.is("", "namespaces") {
        info.namespace == info.name
    } else {
        kind.row.namespaced() != info.namespace.is_empty()
    };
    has_scope && kind.row.verbs == Verbs::Stored && info.rest.is_empty()
}

async fn authorize(
    authorizer: &Authorizer,
    request: &Request,
    namespace: &str,
    subresource: &str,
) -> (Attributes, Decision) {
    let attributes =
        Attributes { namespace: namespace.into(), subresource: subresource.into(), ..Attributes::from(&request.info) };
    let decision = authorizer.decide_async(&request.user, &attributes).await;
    (attributes, decision)
}

/// An earlier namespace of the same name may have belonged to another tenant. Its history needs cluster-wide access.
async fn first_visible_revision(
    recorder: &Recorder,
    authorizer: &Authorizer,
    request: &Request,
) -> Result<u64, ApiError> {
    let namespace = &request.info.namespace;
    if namespace.is_empty()
        || (authorize(authorizer, request, "", SUBRESOURCE).await.1.allowed
            && authorize(authorizer, request, "", "").await.1.allowed)
    {
        return Ok(0);
    }
    Ok(recorder.store.namespace_created(namespace).await?.unwrap_or(u64::MAX))
}

/// Returns the encoded ObjectHistory.
async fn read_history(
    recorder: &Recorder,
    listers: &dyn Listers,
    kind: &Kind,
    info: &RequestInfo,
    first_revision: u64,
) -> Result<Vec<u8>, ApiError> {
    let _permit = recorder.reads.acquire().await.map_err(ApiError::internal)?;
    let (resource, key) = (&kind.storage_path, kind.key(&info.namespace, &info.name));
    listers.caches().wait_until_fresh().await?;
    let current = listers.cache(kind).and_then(|cache| cache.get(&key));
    if let Some(current) = &current {
        listers.caches().wait_for_committed(current.revision).await?;
    }
    // Only stored changes are served, so that all API servers give the same response.
    let is_flushed = recorder
        .flush(listers, &|c| c.stores_object && c.kind.storage_path == *resource && *c.event.entry.key == *key)
        .await;
    let query = Query {
        resource,
        namespace: if kind.row.namespaced() { &info.namespace } else { "" },
        name: &info.name,
        revisions: first_revision..=current.as_ref().map_or(u64::MAX, |current| current.revision),
        cutoff: recorder.flags.cutoff(Timestamp::now().as_second()),
    };
    let (records, mut warnings) = reader::read_records(&recorder.store, &query).await?;
    if !is_flushed {
        warnings.insert("the latest changes could not be stored; see the API server log");
    }
    let envelope = json!({
        "apiVersion": "history.coxswain.io/v1",
        "kind": "ObjectHistory",
        "currentUID": current.as_ref().map(|current| &*current.uid),
        "redacted": redaction::applies_to(kind),
        "retentionSeconds": recorder.flags.retention.as_secs(),
        "warnings": warnings,
    });
    let mut body = envelope.to_string().into_bytes();
    body.pop();
    body.extend_from_slice(br#","versions":["#);
    blocking::run_blocking(|| {
        timeline::write_versions(&mut body, kind, &records, current.map(|current| current.value()))
    });
    body.extend_from_slice(b"]}\n");
    Ok(body)
}

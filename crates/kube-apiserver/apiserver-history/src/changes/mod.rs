//! Serves the timeline: the recent changes to all objects in a namespace or in the cluster.

mod entry;
mod field_diff;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::ApiError;
use api::table::Verbs;
use apiserver_auth::authz::Authorizer;
use apiserver_model::authz::Attributes;
use apiserver_model::blocking;
use apiserver_model::catalog::{Catalog, Kind};
use apiserver_model::http::info::RequestInfo;
use apiserver_request::request::Request;
use apiserver_storage::listers::Listers;
use jiff::Timestamp;
use serde_json::json;

use crate::recorder::Recorder;
use scan::{ReadableResource, Scan};

const DEFAULT_LIMIT: usize = 500;
const MAX_LIMIT: usize = 5000;
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// The verbs and subresources that make a resource visible. `list` is needed because the timeline reveals names.
const PERMISSIONS: [(&str, &str); 3] = [("get", "history"), ("list", ""), ("get", "")];

pub fn is_timeline(info: &RequestInfo) -> bool {
    info.resource == "timeline" && info.group == "history.coxswain.io" && info.version == "v1" && info.name.is_empty()
}

/// Returns the encoded Timeline. Resources that the user may not read affect neither its entries nor its warnings.
pub async fn read_timeline(
    recorder: &Recorder,
    listers: &dyn Listers,
    authorizer: &Authorizer,
    request: &Request,
) -> Result<Vec<u8>, ApiError> {
    let (namespace, now) = (request.info.namespace.as_str(), Timestamp::now().as_second());
    let limit = positive_parameter(request, "limit")?.map_or(DEFAULT_LIMIT, |limit| (limit as usize).min(MAX_LIMIT));
    let cutoff = recorder.flags.cutoff(now).max(now - positive_parameter(request, "sinceSeconds")?.unwrap_or(now));
    let shows_controllers = request.query.boolean("controllers");
    let [excluded, namespaces] = ["exclude", "inNamespace"].map(|name| BTreeSet::from_iter(request.query.all(name)));

    listers.check_crds_loaded()?;
    let _permit = recorder.reads.acquire().await.map_err(ApiError::internal)?;
    let revision = listers.caches().wait_until_fresh().await?;
    let is_flushed = recorder.flush(listers, &|c| namespace.is_empty() || c.event.entry.namespace() == namespace).await;
    let created = match namespace {
        "" => 0,
        name => recorder.store.namespace_created(name).await?.unwrap_or(u64::MAX),
    };
    let (mut kinds, mut sources) = (kinds_by_path(&listers.catalog()), Vec::new());
    for (resource, mut segments) in scan::list(&recorder.store, namespace, cutoff).await? {
        let Some(kind) = kinds.remove(&resource) else { continue };
        if excluded.contains(&*kind.row.plural) || !may_read(authorizer, request, &kind, namespace).await {
            continue;
        }
        segments.retain(|(namespace, _), _| namespaces.is_empty() || namespaces.contains(namespace.as_str()));
        // An earlier namespace of the same name may have belonged to another tenant.
        let first = if created == 0 || may_read(authorizer, request, &kind, "").await { 0 } else { created };
        sources.push(ReadableResource { kind, segments, revisions: first..=revision });
    }
    let Scan { changes, mut warnings } =
        scan::read_changes(&recorder.store, &sources, cutoff, shows_controllers).await?;
    if !is_flushed {
        warnings.insert("the latest changes could not be stored; see the API server log");
    }
    Ok(blocking::run_blocking(|| {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (revision, entry) in entry::timeline_entries(changes.values().rev(), shows_controllers) {
            if entries.len() == limit || bytes > MAX_RESPONSE_BYTES {
                warnings.insert("the timeline is longer than the limit; the oldest changes are left out");
                break;
            }
            let encoded = entry.to_string();
            bytes += encoded.len();
            entries.push((revision, encoded));
        }
        entries.reverse();
        entries.sort_by_key(|(revision, _)| *revision);
        let entries = Vec::from_iter(entries.into_iter().map(|(_, encoded)| encoded));
        let envelope = json!({
            "apiVersion": "history.coxswain.io/v1",
            "kind": "Timeline",
            "retentionSeconds": recorder.flags.retention.as_secs(),
            "warnings": warnings,
        });
        let mut body = envelope.to_string();
        body.pop();
        format!("{body},\"changes\":[{}]}}\n", entries.join(",")).into_bytes()
    }))
}

fn positive_parameter(request: &Request, parameter: &str) -> Result<Option<i64>, ApiError> {
    match request.query.integer(parameter)? {
        Some(..=0) => Err(ApiError::bad_request(format!("{parameter} must be greater than 0"))),
        value => Ok(value),
    }
}

/// Returns a served version of each resource by storage path, preferring the storage version.
fn kinds_by_path(catalog: &Catalog) -> BTreeMap<String, Arc<Kind>> {
    let rows = catalog.table.rows().iter().filter(|row| row.verbs == Verbs::Stored);
    let served = rows.filter_map(|row| catalog.find(&row.group, &row.version, &row.plural).cloned());
    served.chain(catalog.stored_kinds()).map(|kind| (kind.storage_path.clone(), kind)).collect()
}

async fn may_read(authorizer: &Authorizer, request: &Request, kind: &Kind, namespace: &str) -> bool {
    for (verb, subresource) in PERMISSIONS {
        let attributes = Attributes {
            version: kind.row.version.to_string(),
            subresource: subresource.to_owned(),
            ..Attributes::resource(verb, &kind.row.group, &kind.row.plural, namespace, "")
        };
        if !authorizer.decide_async(&request.user, &attributes).await.allowed {
            return false;
        }
    }
    true
}

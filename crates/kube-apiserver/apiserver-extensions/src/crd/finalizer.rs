//! The CRD finalizer, which deletes all custom resources before their CRD is removed.

use std::sync::Arc;
use std::time::Duration;

use api::ApiError;
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use api::table::Resource;
use apiserver_model::catalog::{Kind, Strategy};
use apiserver_model::options::Deletion;
use apiserver_rest::write::crd::{CLEANUP_FINALIZER, set_terminating};
use apiserver_rest::write::loopback;
use apiserver_rest::write::update::Rules;
use apiserver_storage::cache::Entry;
use jiff::Timestamp;
use serde_json::Value;

use super::kinds::CrdKinds;
use super::{CrdContext, PATH, update_crd};

const RETRY: Duration = Duration::from_secs(1);

pub fn needs_finalizing(definition: &CustomResourceDefinition) -> bool {
    let finalizers = definition.metadata.finalizers.as_deref().unwrap_or_default();
    definition.metadata.deletion_timestamp.is_some()
        && finalizers.iter().any(|finalizer| finalizer == CLEANUP_FINALIZER)
}

/// Deletes the custom resources until none is left, then removes the finalizer.
pub async fn run(api: Arc<dyn CrdContext>, definition: CustomResourceDefinition, defined: Option<Arc<CrdKinds>>) {
    while let Err(error) = try_finalize(&*api, &definition, defined.as_deref()).await {
        let name = definition.metadata.name.as_deref().unwrap_or_default();
        tracing::warn!(name, %error, "failed to delete the custom resources of a terminating CRD");
        tokio::select! {
            () = api.stop().cancelled() => return,
            () = tokio::time::sleep(RETRY) => {}
        }
    }
}

async fn try_finalize(
    api: &dyn CrdContext,
    definition: &CustomResourceDefinition,
    defined: Option<&CrdKinds>,
) -> Result<(), ApiError> {
    let start = ("True", "InstanceDeletionInProgress", "CustomResource deletion is in progress");
    update_crd(api, definition, "status", Rules::Status, &|old| with_terminating_condition(old, start)).await?;
    if let Some(defined) = defined {
        delete_all_objects(api, definition, defined).await?;
    }
    let done = ("False", "InstanceDeletionCompleted", "removed all instances");
    update_crd(api, definition, "status", Rules::Status, &|old| with_terminating_condition(old, done)).await?;
    update_crd(api, definition, "", Rules::Main, &|old| {
        let mut new = old.clone();
        if let Some(list) = new["metadata"]["finalizers"].as_array_mut() {
            list.retain(|finalizer| finalizer != CLEANUP_FINALIZER);
        }
        new
    })
    .await
}

fn with_terminating_condition(old: &Value, condition: (&str, &str, &str)) -> Value {
    let mut new = old.clone();
    set_terminating(&mut new, condition, Timestamp::now());
    new
}

/// Deletes all objects, and waits for those with finalizers to be removed.
async fn delete_all_objects(
    api: &dyn CrdContext,
    definition: &CustomResourceDefinition,
    defined: &CrdKinds,
) -> Result<(), ApiError> {
    loop {
        // The CRD may have changed meanwhile, which replaces its cache.
        let Some(cache) = api.caches().custom_resource_cache(&defined.stored.storage_path) else { return Ok(()) };
        let (kind, mut changed) = (cache.kind.clone(), cache.subscribe());
        if !still_exists(api, definition) {
            return Ok(());
        }
        reject_creates(api, &kind);
        // Wait for the cache, so that it includes creates that were accepted just before the CRD began terminating.
        api.caches().wait_until_fresh().await?;
        let left = cache.in_namespace_checked("")?;
        if cache.is_retired() {
            continue;
        }
        if left.is_empty() || !still_exists(api, definition) {
            return Ok(());
        }
        for entry in left.iter().filter(|entry| !is_deleting(entry)) {
            let only = Deletion { uid: Some(entry.uid.to_string()), ..Deletion::default() };
            let deleted = loopback::delete(api, &kind, entry.namespace(), entry.name(), &only).await;
            match deleted {
                Err(error) if !matches!(error.code(), 404 | 409) => return Err(error),
                _ => {}
            }
        }
        tokio::select! {
            () = api.stop().cancelled() => return Err(ApiError::service_unavailable("the server is shutting down")),
            seen = changed.changed() => seen.map_err(ApiError::internal)?,
        }
    }
}

/// Returns whether this CRD still exists. Another server may have finished first, and the objects may belong to a new
/// CRD of the same name.
fn still_exists(api: &dyn CrdContext, CustomResourceDefinition { metadata, .. }: &CustomResourceDefinition) -> bool {
    let known = metadata.name.as_ref().and_then(|name| api.cached(PATH).get(name));
    known.is_some_and(|known| *known.uid == *metadata.uid.as_deref().unwrap_or_default())
}

/// Rejects further creates in all versions of the kind.
pub fn reject_creates(api: &dyn CrdContext, kind: &Kind) {
    let catalog = api.catalog();
    let same = |row: &&Arc<Resource>| row.group == kind.row.group && row.plural == kind.row.plural;
    let rows = catalog.table.rows().iter().filter(same);
    let kinds = rows.filter_map(|row| catalog.find(&row.group, &row.version, &row.plural)).map(|kind| &**kind);
    for kind in kinds.chain([kind]) {
        if let Strategy::Custom(rules) = &kind.strategy {
            rules.mark_terminating();
        }
    }
}

fn is_deleting(entry: &Entry) -> bool {
    api::meta::is_deleting(&entry.value())
}

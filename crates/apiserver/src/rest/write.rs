//! What all writes share: the object as it is in the store, metadata the server owns, validation, the final swap.

use std::time::{Duration, Instant};

use api::field::Path;
use api::table::Sub;
use api::{ApiError, ErrorList, meta};
use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use registry::Context;
use serde_json::Value;

use crate::authn::User;
use crate::busy;
use crate::cache::Entry;
use crate::catalog::Kind;
use crate::extensions;
use crate::http::request::Request;
use crate::object;
use crate::rest::turns::Turn;
use crate::rest::update::Rules;
use crate::rest::versions;
use crate::state::Api;
use crate::store::{Over, Stored, Written};

/// Who writes, when, and whether for real.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub user: &'a User,
    pub now: Timestamp,
    pub dry_run: bool,
    /// Takes warnings; absent for what the server does on its own account.
    pub request: Option<&'a Request>,
}

impl<'a> Writer<'a> {
    pub fn of(request: &'a Request, dry_run: bool) -> Self {
        Self { user: &request.user, now: request.now, dry_run, request: Some(request) }
    }

    pub fn warn(&self, text: String) {
        if let Some(request) = self.request {
            request.warn(text);
        }
    }
}

/// The object that a write starts from.
#[derive(Clone)]
pub struct Current {
    /// With its resourceVersion.
    pub value: Value,
    pub revision: u64,
    /// Straight from the store, not from the cache.
    pub live: bool,
    /// It would be stored otherwise today.
    pub renewed: bool,
}

impl Current {
    async fn from_stored(api: &Api, kind: &Kind, stored: Option<Stored>) -> Result<Option<Self>, ApiError> {
        let Some(stored) = stored else { return Ok(None) };
        let value: Value = serde_json::from_slice(&stored.value)
            .map_err(|e| ApiError::internal(format!("failed to decode {}: {e}", stored.key)))?;
        let refreshed = kind.kept_as().refreshed(&value);
        let renewed = refreshed.is_some() || stored.is_stale;
        let mut value = refreshed.unwrap_or(value);
        meta::set_resource_version(&mut value, stored.revision);
        Self { value, revision: stored.revision, live: true, renewed }.brought_up(api, kind).await.map(Some)
    }

    async fn cached(api: &Api, kind: &Kind, entry: &Entry) -> Result<Self, ApiError> {
        let Entry { revision, renewed, .. } = *entry;
        Self { value: entry.value(), revision, live: false, renewed }.brought_up(api, kind).await
    }

    /// A custom resource in the version of `kind`, whoever it takes to get there.
    async fn brought_up(mut self, api: &Api, kind: &Kind) -> Result<Self, ApiError> {
        if kind.custom.is_some() {
            self.renewed |= self.value["apiVersion"] != *kind.kept_as().row.api_version();
            self.value = versions::served(api, kind, self.value).await?;
        }
        Ok(self)
    }
}

/// The full key of an object in the store.
pub fn store_key(api: &Api, kind: &Kind, namespace: &str, name: &str) -> String {
    format!("{}/{}/{}", api.store.prefix(), kind.storage_path, kind.key(namespace, name))
}

/// The object as the cache has it, or as the store has it when the cache has not heard of it.
pub async fn current(api: &Api, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Current>, ApiError> {
    let cached = api.cache(kind).and_then(|cache| cache.get(&kind.key(namespace, name)));
    match cached {
        Some(entry) => Current::cached(api, kind, &entry).await.map(Some),
        None => live(api, kind, namespace, name).await,
    }
}

/// What a write starts from. A real one finds out when the cache was behind; a dry run would not.
pub async fn first(
    api: &Api,
    kind: &Kind,
    namespace: &str,
    name: &str,
    dry_run: bool,
) -> Result<Option<Current>, ApiError> {
    if dry_run { live(api, kind, namespace, name).await } else { current(api, kind, namespace, name).await }
}

pub async fn live(api: &Api, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Current>, ApiError> {
    let (stored, _) = api.store.get(&store_key(api, kind, namespace, name)).await?;
    Current::from_stored(api, kind, stored).await
}

/// The object to try again with after a refusal of what the cache had. When it was the newest, the refusal stands: webhooks
/// are not asked twice for the same.
pub async fn newer(
    api: &Api,
    kind: &Kind,
    namespace: &str,
    name: &str,
    old: &Current,
    refusal: ApiError,
) -> Result<Option<Current>, ApiError> {
    // What is newer may be this very write, whose answer was lost, and which must not be done twice.
    if refusal.code() >= 500 {
        return Err(refusal);
    }
    let live = live(api, kind, namespace, name).await?;
    if live.as_ref().is_some_and(|live| live.revision == old.revision) { Err(refusal) } else { Ok(live) }
}

/// What a swap led to.
pub enum Swapped {
    Done(Bytes),
    /// Someone was faster; `None` when the object is gone.
    Clash(Option<Current>),
}

/// The object to try again with, when somebody was faster. Who has waited for a turn reads it anew.
pub async fn after_clash(
    api: &Api,
    kind: &Kind,
    namespace: &str,
    name: &str,
    turn: Option<&mut Turn<'_>>,
    newer: Option<Current>,
) -> Result<Option<Current>, ApiError> {
    let waited = match turn {
        Some(turn) => turn.lost().await,
        None => false,
    };
    if waited { live(api, kind, namespace, name).await } else { Ok(newer) }
}

/// Writes an object and returns it as it is served.
pub async fn swap(api: &Api, kind: &Kind, object: &Value, over: Over<'_>, dry_run: bool) -> Result<Swapped, ApiError> {
    let converted = in_stored_version(api, kind, object).await?;
    let object = converted.as_ref().unwrap_or(object);
    if !fits(object, MAX_DEPTH) {
        return Err(ApiError::bad_request(format!("the object is nested more than {MAX_DEPTH} levels deep")));
    }
    let encoded = encoded(object)?;
    if dry_run {
        // What would be made has no resourceVersion.
        return Ok(Swapped::Done(if over.at == 0 { encoded.into() } else { object::with_revision(&encoded, over.at) }));
    }
    let key = store_key(api, kind, meta::namespace(object), meta::name(object));
    match put(api, kind, &key, &encoded, over).await? {
        Written::At(revision) => Ok(Swapped::Done(object::with_revision(&encoded, revision))),
        Written::Clash(stored) => Ok(Swapped::Clash(Current::from_stored(api, kind, stored).await?)),
    }
}

/// The same of what is encoded already.
pub async fn put(api: &Api, kind: &Kind, key: &str, encoded: &[u8], over: Over<'_>) -> Result<Written, ApiError> {
    let begun = Instant::now();
    let written = api.store.put(key, over, encoded, ttl(api, kind)).await;
    api.metrics.stored(if over.at == 0 { "create" } else { "update" }, &kind.row, begun);
    if let Ok(Written::At(revision)) = written {
        api.caches.note_written(kind, revision);
    }
    Ok(written?)
}

/// A write that changes nothing must hold against the newest object, too.
pub async fn leave(api: &Api, kind: &Kind, old: &Current) -> Result<Swapped, ApiError> {
    if !old.live {
        let live = live(api, kind, meta::namespace(&old.value), meta::name(&old.value)).await?;
        // The cache does not know by which key an object is encrypted.
        if live.as_ref().is_none_or(|live| live.revision != old.revision || live.renewed && !old.renewed) {
            return Ok(Swapped::Clash(live));
        }
    }
    Ok(Swapped::Done(object::served(&old.value)))
}

/// The same as it would be read again, if nothing but its metadata is new then: a default that the stored version has no
/// place for is no change.
pub async fn if_in_vain(api: &Api, kind: &Kind, new: &Value, old: &Value) -> Result<Option<Value>, ApiError> {
    if kind.custom.is_none() || kind.kept.is_none() || !spec_changed(kind, new, old) {
        return Ok(None);
    }
    let Some(stored) = in_stored_version(api, kind, new).await? else { return Ok(None) };
    Ok(Some(versions::served(api, kind, stored).await?).filter(|again| !spec_changed(kind, again, old)))
}

/// A custom resource that is written in another one.
async fn in_stored_version(api: &Api, kind: &Kind, object: &Value) -> Result<Option<Value>, ApiError> {
    if kind.custom.is_none() || kind.kept.is_none() {
        return Ok(None);
    }
    let kept = versions::to_kept(api, kind, object.clone()).await?;
    Ok(Some(kind.kept_as().refreshed(&kept).unwrap_or(kept)))
}

/// etcd's own bound on a request, less what surrounds the value.
pub const MAX_OBJECT: usize = (3 << 20) / 2 - 1024;

/// Lists and watches put an object some levels deeper, and readers take 127.
pub const MAX_DEPTH: usize = 120;

/// Whether a value has no more than so many levels.
pub fn fits(value: &Value, levels: usize) -> bool {
    match value {
        Value::Object(members) => levels > 0 && members.values().all(|member| fits(member, levels - 1)),
        Value::Array(items) => levels > 0 && items.iter().all(|item| fits(item, levels - 1)),
        _ => true,
    }
}

/// For the store. An object that is too large with the owners of its fields goes without, unless an applier counts on them.
fn encoded(object: &Value) -> Result<Vec<u8>, ApiError> {
    let whole = object::encode(object);
    if whole.len() <= MAX_OBJECT {
        return Ok(whole);
    }
    let mut bare = object.clone();
    match meta::metadata_mut(&mut bare).remove("managedFields") {
        Some(Value::Array(owners)) if owners.iter().all(|owner| owner["operation"] != "Apply") => encoded(&bare),
        _ => Err(ApiError::too_large("etcdserver: request is too large")),
    }
}

pub async fn swap_away(api: &Api, kind: &Kind, object: &Value, at: u64, dry_run: bool) -> Result<Swapped, ApiError> {
    let served = |revision| object::with_revision(&object::encode(object), revision);
    if dry_run {
        return Ok(Swapped::Done(served(at)));
    }
    let key = store_key(api, kind, meta::namespace(object), meta::name(object));
    let begun = Instant::now();
    let written = api.store.delete(&key, at).await;
    api.metrics.stored("delete", &kind.row, begun);
    match written? {
        Written::At(revision) => {
            api.caches.note_removed(kind, revision);
            Ok(Swapped::Done(served(revision)))
        }
        Written::Clash(stored) => Ok(Swapped::Clash(Current::from_stored(api, kind, stored).await?)),
    }
}

/// Events live for a while only.
fn ttl(api: &Api, kind: &Kind) -> Option<Duration> {
    (kind.custom.is_none() && kind.row.plural == "events").then_some(api.config.event_ttl)
}

/// Drops the fields whose gates are off.
pub fn drop_gated(api: &Api, kind: &Kind, new: &mut Value, old: Option<&Value>) {
    if !api.config.generic_workload && kind.custom.is_none() {
        registry::kinds::pod_group::drop_membership(new, old);
    }
}

pub fn context(object: &Value, writer: &Writer<'_>, rules: Rules, subresource: &str) -> Context {
    Context {
        now: writer.now,
        namespace: meta::namespace(object).to_owned(),
        seed: rand::random(),
        status: rules == Rules::Status,
        approval: subresource == Sub::Approval.name(),
    }
}

/// Groups whose kinds have expressions and patterns in them: a small object can take seconds to compile.
const WITH_EXPRESSIONS: [&str; 3] = [extensions::GROUP, "admissionregistration.k8s.io", "resource.k8s.io"];

/// Runs the metadata's and the strategy's validation of a new or a changed object, and returns the warnings.
pub fn validate(kind: &Kind, new: &Value, old: Option<&Value>, ctx: &Context) -> Result<Vec<String>, ApiError> {
    let (row, own, path) = (&kind.row, metadata(kind, new)?, Path::new("metadata"));
    let mut errors = match old {
        Some(old) => api::objectmeta::validate_update(&own, &metadata(kind, old)?, &path),
        None => api::objectmeta::validate_create(&own, row.scope, row.name_rule, &path),
    };
    errors.extend(super::ownership::validate(new, old));
    errors.extend(known_finalizers(kind, &own));
    let check = || kind.strategy.check(new, old, ctx);
    let checked = if WITH_EXPRESSIONS.contains(&&*row.group) { busy::apart(check) } else { check() };
    let (faults, warnings) = checked.map_err(|e| super::decode::misfit(row, &e))?;
    errors.extend(faults);
    refuse(kind, new, &errors).map(|()| warnings)
}

fn known_finalizers(kind: &Kind, metadata: &ObjectMeta) -> ErrorList {
    const LENIENT: [&str; 6] = [
        extensions::GROUP,
        "admissionregistration.k8s.io",
        "apiregistration.k8s.io",
        "coordination.k8s.io",
        "node.k8s.io",
        "policy",
    ];
    if kind.custom.is_some() || LENIENT.contains(&&*kind.row.group) || kind.is("", "events") {
        return ErrorList::new();
    }
    api::objectmeta::validate_known_finalizers(metadata, &Path::new("metadata"))
}

pub fn refuse(kind: &Kind, object: &Value, errors: &ErrorList) -> Result<(), ApiError> {
    if errors.is_empty() {
        return Ok(());
    }
    // Events of both groups are the same objects, and upstream calls them by the older name.
    let group: &str = if kind.is("events.k8s.io", "events") { "" } else { &kind.row.group };
    Err(ApiError::invalid(group, &kind.row.kind, meta::name(object), errors))
}

fn metadata(kind: &Kind, object: &Value) -> Result<ObjectMeta, ApiError> {
    let metadata = object.get("metadata").unwrap_or(&Value::Null);
    if metadata.is_null() {
        return Ok(ObjectMeta::default());
    }
    registry::unowned_metadata(metadata).map_err(|e| super::decode::misfit(&kind.row, &e))
}

/// Puts the request's namespace into the object, or refuses another one.
pub fn settle_namespace(kind: &Kind, object: &mut Value, namespace: &str) -> Result<(), ApiError> {
    if !kind.row.namespaced() {
        meta::set_text(object, "namespace", "");
        return Ok(());
    }
    match meta::namespace(object) {
        "" => meta::set_text(object, "namespace", namespace),
        given if given == namespace => {}
        _ => {
            return Err(ApiError::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
    }
    Ok(())
}

/// Everything that a generation counts: all but metadata and a status that is written apart.
pub fn spec_changed(kind: &Kind, new: &Value, old: &Value) -> bool {
    if kind.is("scheduling.k8s.io", "priorityclasses") {
        return false;
    }
    let counts_status = kind.custom.is_some() && !kind.row.has(Sub::Status);
    let counts = |name: &str| match name {
        "metadata" | "kind" | "apiVersion" => false,
        "status" => counts_status,
        _ => true,
    };
    let counted = |v| Value::as_object(v).into_iter().flatten().filter(|(name, _)| counts(name));
    let differ = |field: &str| new["metadata"][field] != old["metadata"][field];
    // A Deployment hands its annotations on to its ReplicaSets; the labels of a slice say whose it is.
    let annotated = kind.is("apps", "deployments") && differ("annotations");
    let labelled = kind.is("discovery.k8s.io", "endpointslices") && differ("labels");
    annotated
        || labelled
        || counted(new).count() != counted(old).count()
        || counted(new).any(|(name, value)| old.get(name) != Some(value))
}

#[cfg(test)]
mod tests {
    use api::field::Error;
    use serde_json::json;

    use super::*;
    use crate::catalog::Catalog;

    #[test]
    fn an_invalid_event_has_no_group() {
        let catalog = Catalog::builtin();
        let kind = catalog.find("events.k8s.io", "v1", "events").expect("built in");
        let errors = ErrorList::from_iter([Error::required(&Path::new("eventTime"), "")]);
        let error = refuse(kind, &json!({"metadata": {"name": "a"}}), &errors).expect_err("refused");
        assert_eq!(error.to_string(), r#"Event "a" is invalid: eventTime: Required value"#);
    }
}

//! Reads and compare-and-swap writes of single objects, converted to and from their storage version.

use std::ops::Deref;
use std::time::{Duration, Instant};

use api::table::Resource;
use api::{ApiError, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::object::{self, MAX_DEPTH, fits};
use apiserver_model::webhook::WebhookTransport;
use bytes::Bytes;
use serde_json::Value;

use crate::cache::Entry;
use crate::conversion;
use crate::keyed_mutex::KeyGuard;
use crate::listers::Listers;
use crate::store::{Precondition, Store, Stored, Written};

/// Provides access to stored objects. Custom resources may need a conversion webhook on the way in or out.
pub trait Storage: Listers + WebhookTransport {
    /// Returns the etcd client.
    fn store(&self) -> &Store;

    /// Returns how long Events are retained.
    fn event_ttl(&self) -> Duration;

    /// Records the latency of an etcd write that started at `begun`.
    fn record_write(&self, operation: &'static str, row: &Resource, begun: Instant);

    /// Reports that the current task wrote or deleted an object at `revision`.
    fn record_commit(&self, _kind: &Kind, _revision: u64) {}
}

impl<P: Deref<Target: Storage> + Send + Sync> Storage for P {
    fn store(&self) -> &Store {
        (**self).store()
    }

    fn event_ttl(&self) -> Duration {
        (**self).event_ttl()
    }

    fn record_write(&self, operation: &'static str, row: &Resource, begun: Instant) {
        (**self).record_write(operation, row, begun)
    }

    fn record_commit(&self, kind: &Kind, revision: u64) {
        (**self).record_commit(kind, revision)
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
    async fn from_stored(api: &dyn Storage, kind: &Kind, stored: Option<Stored>) -> Result<Option<Self>, ApiError> {
        let Some(stored) = stored else { return Ok(None) };
        let value: Value = serde_json::from_slice(&stored.value)
            .map_err(|e| ApiError::internal(format!("failed to decode {}: {e}", stored.key)))?;
        let refreshed = kind.kept_as().refreshed(&value);
        let renewed = refreshed.is_some() || stored.is_stale;
        let mut value = refreshed.unwrap_or(value);
        meta::set_resource_version(&mut value, stored.revision);
        Self { value, revision: stored.revision, live: true, renewed }.brought_up(api, kind).await.map(Some)
    }

    async fn cached(api: &dyn Storage, kind: &Kind, entry: &Entry) -> Result<Self, ApiError> {
        let Entry { revision, renewed, .. } = *entry;
        Self { value: entry.value(), revision, live: false, renewed }.brought_up(api, kind).await
    }

    /// A custom resource in the version of `kind`, whoever it takes to get there.
    async fn brought_up(mut self, api: &dyn Storage, kind: &Kind) -> Result<Self, ApiError> {
        if kind.custom.is_some() {
            self.renewed |= self.value["apiVersion"] != *kind.kept_as().row.api_version();
            self.value = conversion::served(api, kind, self.value).await?;
        }
        Ok(self)
    }
}

/// The full key of an object in the store.
pub fn store_key(api: &dyn Storage, kind: &Kind, namespace: &str, name: &str) -> String {
    format!("{}/{}/{}", api.store().prefix(), kind.storage_path, kind.key(namespace, name))
}

/// The object as the cache has it, or as the store has it when the cache has not heard of it.
pub async fn current(api: &dyn Storage, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Current>, ApiError> {
    let cached = api.cache(kind).and_then(|cache| cache.get(&kind.key(namespace, name)));
    match cached {
        Some(entry) => Current::cached(api, kind, &entry).await.map(Some),
        None => live(api, kind, namespace, name).await,
    }
}

/// What a write starts from. A real one finds out when the cache was behind; a dry run would not.
pub async fn first(
    api: &dyn Storage,
    kind: &Kind,
    namespace: &str,
    name: &str,
    dry_run: bool,
) -> Result<Option<Current>, ApiError> {
    if dry_run { live(api, kind, namespace, name).await } else { current(api, kind, namespace, name).await }
}

pub async fn live(api: &dyn Storage, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Current>, ApiError> {
    let (stored, _) = api.store().get(&store_key(api, kind, namespace, name)).await?;
    Current::from_stored(api, kind, stored).await
}

/// The object to try again with after a refusal of what the cache had. When it was the newest, the refusal stands: webhooks
/// are not asked twice for the same.
pub async fn newer(
    api: &dyn Storage,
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
    api: &dyn Storage,
    kind: &Kind,
    namespace: &str,
    name: &str,
    turn: Option<&mut KeyGuard<'_>>,
    newer: Option<Current>,
) -> Result<Option<Current>, ApiError> {
    let waited = match turn {
        Some(turn) => turn.lost().await,
        None => false,
    };
    if waited { live(api, kind, namespace, name).await } else { Ok(newer) }
}

/// Writes an object and returns it as it is served.
pub async fn swap(
    api: &dyn Storage,
    kind: &Kind,
    object: &Value,
    over: Precondition<'_>,
    dry_run: bool,
) -> Result<Swapped, ApiError> {
    Encoded::new(api, kind, object).await?.swap(api, kind, over, dry_run).await
}

/// An object in its stored form, which takes a fraction of the memory of the decoded one.
pub struct Encoded {
    key: String,
    bytes: Vec<u8>,
}

impl Encoded {
    /// Converts an object to its storage version and checks its size and depth.
    pub async fn new(api: &dyn Storage, kind: &Kind, object: &Value) -> Result<Self, ApiError> {
        let converted = in_stored_version(api, kind, object).await?;
        let object = converted.as_ref().unwrap_or(object);
        if !fits(object, MAX_DEPTH) {
            return Err(ApiError::bad_request(format!("the object is nested more than {MAX_DEPTH} levels deep")));
        }
        Ok(Self { key: store_key(api, kind, meta::namespace(object), meta::name(object)), bytes: encoded(object)? })
    }

    /// Writes the object and returns it as it is served.
    pub async fn swap(
        &self,
        api: &dyn Storage,
        kind: &Kind,
        over: Precondition<'_>,
        dry_run: bool,
    ) -> Result<Swapped, ApiError> {
        let Self { key, bytes } = self;
        if dry_run {
            // A new object has no resourceVersion.
            return Ok(Swapped::Done(if over.at == 0 {
                bytes.clone().into()
            } else {
                object::with_revision(bytes, over.at)
            }));
        }
        match put(api, kind, key, bytes, over).await? {
            Written::At(revision) => Ok(Swapped::Done(object::with_revision(bytes, revision))),
            Written::Clash(stored) => Ok(Swapped::Clash(Current::from_stored(api, kind, stored).await?)),
        }
    }
}

/// Writes encoded bytes under a key.
pub async fn put(
    api: &dyn Storage,
    kind: &Kind,
    key: &str,
    encoded: &[u8],
    over: Precondition<'_>,
) -> Result<Written, ApiError> {
    let begun = Instant::now();
    let written = api.store().put(key, over, encoded, ttl(api, kind)).await;
    api.record_write(if over.at == 0 { "create" } else { "update" }, &kind.row, begun);
    if let Ok(Written::At(revision)) = written {
        api.caches().note_written(kind, revision);
        api.record_commit(kind, revision);
    }
    Ok(written?)
}

/// A write that changes nothing must hold against the newest object, too.
pub async fn leave(api: &dyn Storage, kind: &Kind, old: &Current) -> Result<Swapped, ApiError> {
    if !old.live {
        let live = live(api, kind, meta::namespace(&old.value), meta::name(&old.value)).await?;
        // The cache does not know by which key an object is encrypted.
        if live.as_ref().is_none_or(|live| live.revision != old.revision || live.renewed && !old.renewed) {
            return Ok(Swapped::Clash(live));
        }
    }
    Ok(Swapped::Done(object::served(&old.value)))
}

/// Converts a custom resource to its storage version. Returns `None` if no conversion is needed.
pub async fn in_stored_version(api: &dyn Storage, kind: &Kind, object: &Value) -> Result<Option<Value>, ApiError> {
    if kind.custom.is_none() || kind.kept.is_none() {
        return Ok(None);
    }
    let kept = conversion::to_kept(api, kind, object.clone()).await?;
    Ok(Some(kind.kept_as().refreshed(&kept).unwrap_or(kept)))
}

/// etcd's own bound on a request, less what surrounds the value.
pub const MAX_OBJECT: usize = (3 << 20) / 2 - 1024;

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

pub async fn swap_away(
    api: &dyn Storage,
    kind: &Kind,
    object: &Value,
    at: u64,
    dry_run: bool,
) -> Result<Swapped, ApiError> {
    let served = |revision| object::with_revision(&object::encode(object), revision);
    if dry_run {
        return Ok(Swapped::Done(served(at)));
    }
    let key = store_key(api, kind, meta::namespace(object), meta::name(object));
    let begun = Instant::now();
    let written = api.store().delete(&key, at).await;
    api.record_write("delete", &kind.row, begun);
    match written? {
        Written::At(revision) => {
            api.caches().note_removed(kind, revision);
            api.record_commit(kind, revision);
            Ok(Swapped::Done(served(revision)))
        }
        Written::Clash(stored) => Ok(Swapped::Clash(Current::from_stored(api, kind, stored).await?)),
    }
}

/// Events live for a while only.
fn ttl(api: &dyn Storage, kind: &Kind) -> Option<Duration> {
    (kind.custom.is_none() && kind.row.plural == "events").then_some(api.event_ttl())
}

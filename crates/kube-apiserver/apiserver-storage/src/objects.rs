//! Reads and compare-and-swap writes of single objects, converted to and from their storage version.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::table::Resource;
use api::{ApiError, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::object::{self, EventType, MAX_DEPTH, is_within_depth};
use apiserver_model::webhook::WebhookTransport;
use bytes::Bytes;
use serde_json::Value;

use crate::cache::{Entry, ResourceStore};
use crate::conversion;
use crate::keyed_mutex::KeyGuard;
use crate::listers::Listers;
use crate::store::{Precondition, Readability, Store, StoredValue, Written};

/// Provides access to stored objects. Custom resources may need a conversion webhook on the way in or out.
pub trait Storage: Listers + WebhookTransport {
    fn store(&self) -> &Store;

    fn event_ttl(&self) -> Duration;

    /// Records the latency of an etcd write that started at `start`.
    fn record_write(&self, operation: &'static str, row: &Resource, start: Instant);

    /// Reports that the current task wrote or deleted an object at `revision`.
    fn record_commit(&self, kind: &Kind, revision: u64);
}

/// The object that a write starts from.
#[derive(Clone)]
pub struct Current {
    /// The object, including its resourceVersion.
    pub value: Value,
    pub revision: u64,
    /// Whether it was read from the store rather than the cache.
    pub live: bool,
    /// Whether writing it back would change what is stored, because its CRD or the encryption key has changed.
    pub is_outdated: bool,
}

impl Current {
    async fn from_stored(
        api: &dyn WebhookTransport,
        kind: &Kind,
        stored: Option<StoredValue>,
    ) -> Result<Option<Self>, ApiError> {
        let Some(stored) = stored else { return Ok(None) };
        let value: Value = serde_json::from_slice(&stored.value)
            .map_err(|e| ApiError::internal(format!("failed to decode {}: {e}", stored.key)))?;
        let refreshed = kind.storage_kind().apply_current_schema(&value);
        let is_outdated = refreshed.is_some() || stored.is_stale;
        let mut value = refreshed.unwrap_or(value);
        meta::set_resource_version(&mut value, stored.revision);
        Self { value, revision: stored.revision, live: true, is_outdated }.in_version_of(api, kind).await.map(Some)
    }

    async fn cached(api: &dyn WebhookTransport, kind: &Kind, entry: &Entry) -> Result<Self, ApiError> {
        let Entry { revision, is_outdated, .. } = *entry;
        Self { value: entry.value(), revision, live: false, is_outdated }.in_version_of(api, kind).await
    }

    /// Converts a custom resource to the version of `kind`, calling the conversion webhook if necessary.
    async fn in_version_of(mut self, api: &dyn WebhookTransport, kind: &Kind) -> Result<Self, ApiError> {
        if kind.custom.is_some() {
            self.is_outdated |= self.value["apiVersion"] != *kind.storage_kind().row.api_version();
            self.value = conversion::served(api, kind, self.value).await?;
        }
        Ok(self)
    }
}

pub enum Swapped {
    Done(Bytes),
    /// A conflict, with the current object, or `None` if it was deleted.
    Conflict(Option<Current>),
}

/// The decoded objects of one resource. Each method takes the `kind` of the version that the caller works in.
pub struct Objects<'a> {
    resource: Arc<ResourceStore>,
    converters: &'a dyn WebhookTransport,
    /// Provides the Event TTL, and records metrics and history.
    server: Option<&'a dyn Storage>,
}

impl<'a> Objects<'a> {
    /// Accesses a store without a server. Writes are not recorded, and Events do not expire.
    pub fn new(resource: Arc<ResourceStore>, converters: &'a dyn WebhookTransport) -> Self {
        Self { resource, converters, server: None }
    }

    /// Accesses a server's store of `kind`.
    pub fn of(api: &'a dyn Storage, kind: &Kind) -> Self {
        Self { server: Some(api), ..Self::new(api.caches().resource(kind), api) }
    }

    /// Returns the client for conversion webhooks.
    pub fn converters(&self) -> &'a dyn WebhookTransport {
        self.converters
    }

    /// Returns the full key of an object in the store.
    pub fn key(&self, namespace: &str, name: &str) -> String {
        self.resource.key(namespace, name)
    }

    /// Returns a cached object without decoding it.
    pub fn cached(&self, namespace: &str, name: &str) -> Option<Arc<Entry>> {
        self.resource.cached(namespace, name)
    }

    /// Reads an object from the cache, or from the store if it is not cached.
    pub async fn current(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Current>, ApiError> {
        match self.resource.cached(namespace, name) {
            Some(entry) => Current::cached(self.converters, kind, &entry).await.map(Some),
            None => self.read_from_store(kind, namespace, name).await,
        }
    }

    /// Reads the object that a write starts from. A dry run reads the store, because it cannot detect a stale cache.
    pub async fn read_for_write(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        dry_run: bool,
    ) -> Result<Option<Current>, ApiError> {
        if dry_run {
            self.read_from_store(kind, namespace, name).await
        } else {
            self.current(kind, namespace, name).await
        }
    }

    pub async fn read_from_store(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Current>, ApiError> {
        let stored = Box::pin(self.resource.get(&self.key(namespace, name))).await?;
        Current::from_stored(self.converters, kind, stored).await
    }

    /// Returns the object to retry with after a write based on the cached `old` was rejected.
    ///
    /// If `old` was current, it returns the rejection, so that webhooks are not called twice.
    pub async fn newer(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        old: &Current,
        error: ApiError,
    ) -> Result<Option<Current>, ApiError> {
        // After a lost response, the newer object may be this very write, which must not be repeated.
        if error.code() >= 500 {
            return Err(error);
        }
        let live = self.read_from_store(kind, namespace, name).await?;
        if live.as_ref().is_some_and(|live| live.revision == old.revision) { Err(error) } else { Ok(live) }
    }

    /// Returns the object to retry with after a conflict. A writer that had to wait for the lock reads it again.
    pub async fn after_conflict(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        lock: Option<&mut KeyGuard<'_>>,
        newer: Option<Current>,
    ) -> Result<Option<Current>, ApiError> {
        let waited = match lock {
            Some(lock) => lock.lock_after_conflict().await,
            None => false,
        };
        if waited { self.read_from_store(kind, namespace, name).await } else { Ok(newer) }
    }

    /// Returns a custom resource as it would be read back in its storage version, or `None` if it needs no conversion.
    pub async fn in_stored_version(&self, kind: &Kind, object: &Value) -> Result<Option<Value>, ApiError> {
        Ok(self
            .to_store(kind, object)
            .await?
            .map(|stored| kind.storage_kind().apply_current_schema(&stored).unwrap_or(stored)))
    }

    /// Converts and prunes a custom resource. The defaults of the storage version are not stored, but added on read.
    async fn to_store(&self, kind: &Kind, object: &Value) -> Result<Option<Value>, ApiError> {
        if kind.custom.is_none() || kind.stored_as.is_none() {
            return Ok(None);
        }
        let mut stored = conversion::to_storage(self.converters, kind, object.clone()).await?;
        kind.storage_kind().custom.iter().for_each(|custom| custom.prune(&mut stored));
        Ok(Some(stored))
    }

    /// Returns whether the store has exactly these bytes at `revision`, encrypted with the current key.
    pub async fn is_stored(&self, encoded: &EncodedObject, revision: u64) -> Result<bool, ApiError> {
        let stored = Box::pin(self.resource.get(&encoded.key)).await?;
        Ok(stored
            .is_some_and(|stored| stored.revision == revision && !stored.is_stale && stored.value == encoded.bytes))
    }

    /// Converts an object to its storage version and checks its size and depth.
    pub async fn encode(&self, kind: &Kind, object: &Value) -> Result<EncodedObject, ApiError> {
        let converted = self.to_store(kind, object).await?;
        let object = converted.as_ref().unwrap_or(object);
        if !is_within_depth(object, MAX_DEPTH) {
            return Err(ApiError::bad_request(format!("the object is nested more than {MAX_DEPTH} levels deep")));
        }
        let (bytes, dropped_managed_fields) = encode_within_limit(object)?;
        Ok(EncodedObject { key: self.key(meta::namespace(object), meta::name(object)), bytes, dropped_managed_fields })
    }

    /// Writes an object if the precondition holds, and returns it as it is served.
    pub async fn write(
        &self,
        kind: &Kind,
        encoded: &EncodedObject,
        precondition: Precondition<'_>,
        dry_run: bool,
    ) -> Result<Swapped, ApiError> {
        let EncodedObject { key, bytes, .. } = encoded;
        let defaulted = with_storage_defaults(kind, bytes);
        let served = defaulted.as_deref().unwrap_or(bytes);
        if dry_run {
            // A new object has no resourceVersion.
            return Ok(Swapped::Done(if precondition.at == 0 {
                served.to_vec().into()
            } else {
                object::with_revision(served, precondition.at)
            }));
        }
        self.to_swap_outcome(kind, served, self.put(kind, key, bytes, precondition).await?).await
    }

    /// Writes encoded bytes under a key if the precondition holds.
    pub async fn put(
        &self,
        kind: &Kind,
        key: &str,
        encoded: &[u8],
        precondition: Precondition<'_>,
    ) -> Result<Written, ApiError> {
        let is_event = kind.custom.is_none() && kind.row.plural == "events";
        let ttl = self.server.filter(|_| is_event).map(|server| server.event_ttl());
        let start = Instant::now();
        let written = self.resource.put(key, precondition, encoded, ttl).await;
        self.record(if precondition.at == 0 { "create" } else { "update" }, kind, start, &written);
        written
    }

    /// Finishes a write that changes nothing, after checking that a cached `old` is still current.
    pub async fn finish_noop(&self, kind: &Kind, old: &Current) -> Result<Swapped, ApiError> {
        if !old.live {
            let live = self.read_from_store(kind, meta::namespace(&old.value), meta::name(&old.value)).await?;
            // The cache does not record which key an object is encrypted with.
            if live.as_ref().is_none_or(|live| live.revision != old.revision || live.is_outdated && !old.is_outdated) {
                return Ok(Swapped::Conflict(live));
            }
        }
        Ok(Swapped::Done(object::encode_served(&old.value)))
    }

    /// Deletes an object if it is still at revision `at`, and returns `object` as its last state.
    pub async fn delete_if_unchanged(
        &self,
        kind: &Kind,
        object: &Value,
        at: u64,
        dry_run: bool,
    ) -> Result<Swapped, ApiError> {
        let last = object::encode(object);
        if dry_run {
            return Ok(Swapped::Done(object::with_revision(&last, at)));
        }
        self.remove(kind, &self.key(meta::namespace(object), meta::name(object)), &last, at).await
    }

    /// Like [`Self::delete_if_unchanged`], for a last state that is already encoded.
    pub async fn remove(&self, kind: &Kind, key: &str, last: &[u8], at: u64) -> Result<Swapped, ApiError> {
        let start = Instant::now();
        let written = self.resource.delete(key, at).await;
        self.record("delete", kind, start, &written);
        self.to_swap_outcome(kind, last, written?).await
    }

    /// Deletes an object that cannot be decrypted or decoded. `kind` is in its storage version.
    ///
    /// Fails with 409 if the object is readable, and with 503 if a KMS outage may be why it is not.
    pub async fn remove_corrupt(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        dry_run: bool,
    ) -> Result<(), ApiError> {
        let (key, resource) = (self.key(namespace, name), kind.row.group_resource());
        let is_decodable = |stored: &StoredValue| {
            Entry::decode(kind, EventType::Added, &kind.key(namespace, name), &stored.value, stored.revision).is_ok()
        };
        let revision = match self.resource.readability(&key).await? {
            Readability::Absent => return Err(ApiError::not_found(resource, name)),
            Readability::Readable(stored) if is_decodable(&stored) => {
                let why = format!(
                    "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: unsafe \
                     deletion is not allowed because the object is decodable from storage"
                );
                return Err(ApiError::conflict(resource, name, &why));
            }
            Readability::Readable(StoredValue { revision, .. }) | Readability::Corrupt(revision) => revision,
            Readability::Unknown(why) => {
                let message = format!("unsafe deletion is not allowed because the object may be intact: {why}");
                return Err(ApiError::service_unavailable(message));
            }
        };
        if dry_run {
            return Ok(());
        }
        let start = Instant::now();
        let written = self.resource.delete(&key, revision).await;
        self.record("delete", kind, start, &written);
        match written? {
            Written::At(_) => Ok(()),
            Written::Conflict(None) => Err(ApiError::not_found(resource, name)),
            Written::Conflict(Some(_)) => Err(ApiError::resource_version_conflict(resource, name)),
        }
    }

    async fn to_swap_outcome(&self, kind: &Kind, bytes: &[u8], written: Written) -> Result<Swapped, ApiError> {
        Ok(match written {
            Written::At(revision) => Swapped::Done(object::with_revision(bytes, revision)),
            Written::Conflict(stored) => Swapped::Conflict(Current::from_stored(self.converters, kind, stored).await?),
        })
    }

    fn record(&self, operation: &'static str, kind: &Kind, start: Instant, written: &Result<Written, ApiError>) {
        let Some(server) = self.server else { return };
        server.record_write(operation, &kind.row, start);
        if let Ok(Written::At(revision)) = written {
            server.record_commit(kind, *revision);
        }
    }
}

/// Returns what a read of a converted custom resource gives, if that differs from what is stored.
fn with_storage_defaults(kind: &Kind, stored: &[u8]) -> Option<Vec<u8>> {
    let (stored_as, _) = kind.stored_as.as_ref().filter(|_| kind.custom.is_some())?;
    stored_as.apply_current_schema(&serde_json::from_slice(stored).ok()?).map(|object| object::encode(&object))
}

/// An object in its stored form, which takes a fraction of the memory of the decoded one.
pub struct EncodedObject {
    key: String,
    bytes: Vec<u8>,
    dropped_managed_fields: bool,
}

impl EncodedObject {
    /// Returns the object's JSON, which has no resourceVersion.
    pub fn json(&self) -> &[u8] {
        &self.bytes
    }

    /// Replaces the JSON with another encoding for the same key. Returns `None` if that is too large to store.
    pub fn with_json(self, bytes: Vec<u8>) -> Option<Self> {
        (bytes.len() <= MAX_OBJECT_BYTES).then_some(Self { bytes, ..self })
    }

    /// Fails if the object fits the size limit only without its `managedFields`.
    pub fn require_managed_fields(self) -> Result<Self, ApiError> {
        if self.dropped_managed_fields { Err(too_large()) } else { Ok(self) }
    }
}

/// etcd's limit on a request, minus room for the key and the transaction.
pub const MAX_OBJECT_BYTES: usize = (3 << 20) / 2 - 1024;

/// Encodes an object for the store, and returns whether its `managedFields` were dropped to make it fit.
/// They are never dropped if a manager has used server-side apply.
fn encode_within_limit(object: &Value) -> Result<(Vec<u8>, bool), ApiError> {
    let whole = object::encode(object);
    if whole.len() <= MAX_OBJECT_BYTES {
        return Ok((whole, false));
    }
    let mut bare = object.clone();
    match meta::metadata_mut(&mut bare).remove("managedFields") {
        Some(Value::Array(owners)) if owners.iter().all(|owner| owner["operation"] != "Apply") => {
            Ok((encode_within_limit(&bare)?.0, true))
        }
        _ => Err(too_large()),
    }
}

fn too_large() -> ApiError {
    ApiError::too_large("etcdserver: request is too large")
}

/// See [`Objects::current`].
pub async fn current(api: &dyn Storage, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Current>, ApiError> {
    Objects::of(api, kind).current(kind, namespace, name).await
}

/// See [`Objects::live`].
pub async fn live(api: &dyn Storage, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Current>, ApiError> {
    Objects::of(api, kind).read_from_store(kind, namespace, name).await
}

//! Keeps objects of a separate store out of deleted namespaces, although no transaction spans two stores.
//!
//! A consistent list in a terminating namespace first rewrites a fence key in the separate store. Every create compares
//! the key's revision. So the namespace controller's list has the object, or the create rechecks the namespace.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::{ApiError, meta};

use super::Cache;
use super::feed::Feed;
use crate::store::Store;

pub(super) struct NamespaceFence {
    store: Store,
    key: String,
    namespaces: Arc<Cache>,
    core: Arc<Feed>,
    /// A revision of the key. `namespaces` has every change that was made before it was written.
    revision: AtomicU64,
    /// The core revision that preceded this server's last write of the key.
    closed_through: AtomicU64,
}

impl NamespaceFence {
    /// `resource` is the storage path of the resource that `store` holds.
    pub fn new(store: Store, resource: &str, namespaces: Arc<Cache>, core: Arc<Feed>) -> Self {
        let key = format!("{}/{resource}-namespace-fence", store.prefix());
        Self { store, key, namespaces, core, revision: 0.into(), closed_through: 0.into() }
    }

    /// Translates a namespace's key and revision in the main store into a condition for the separate one.
    /// Returns `None` if the namespace is no longer active.
    pub async fn condition(&self, (key, admitted_at): (&str, u64)) -> Result<Option<(&str, u64)>, ApiError> {
        self.core.wait_for_committed(admitted_at).await?;
        // Load the fence revision before reading the namespace, so that the namespace is at least as new as the fence.
        let revision = self.revision.load(Ordering::Acquire);
        let namespace = self.namespaces.find(key.rsplit('/').next().unwrap_or_default())?;
        let is_active = namespace.is_some_and(|it| it.revision == admitted_at || !meta::is_deleting(&it.outline()));
        Ok(is_active.then_some((self.key.as_str(), revision)))
    }

    /// Reads the key again after a condition has failed.
    pub async fn refresh(&self) -> Result<(), ApiError> {
        let (stored, _) = self.store.get(&self.key).await?;
        self.core.wait_until_fresh().await?;
        self.revision.store(stored.map_or(0, |stored| stored.revision), Ordering::Release);
        Ok(())
    }

    /// If the namespace is terminating, makes its unfinished creates fail on all servers.
    pub async fn abort_pending_creates(&self, namespace: &str) -> Result<(), ApiError> {
        let revision = self.core.wait_until_fresh().await?;
        if let Some(namespace) = self.namespaces.find(namespace)?
            && namespace.revision > self.closed_through.load(Ordering::Acquire)
            && meta::is_deleting(&namespace.outline())
        {
            self.store.touch(&self.key).await?;
            self.closed_through.fetch_max(revision, Ordering::AcqRel);
        }
        Ok(())
    }
}

//! Read access to the served kinds and their watch caches.

use std::sync::Arc;

use api::{ApiError, meta};
use apiserver_model::catalog::{Catalog, Kind};
use apiserver_model::object;
use serde_json::Value;

use crate::cache::{Cache, Caches};

/// Looks up kinds and cached objects.
pub trait Listers: Send + Sync {
    fn caches(&self) -> &Caches;

    /// Returns the catalog of built-in kinds.
    fn builtin(&self) -> &Arc<Catalog>;

    /// Returns the current catalog, including custom resources.
    fn catalog(&self) -> Arc<Catalog>;

    /// Returns whether CRDs have been loaded into the catalog.
    fn has_loaded_crds(&self) -> bool {
        !Arc::ptr_eq(&self.catalog(), self.builtin())
    }

    /// Returns 503 until CRDs are loaded, so that clients do not mistake a custom resource for deleted.
    fn check_crds_loaded(&self) -> Result<(), ApiError> {
        if self.has_loaded_crds() {
            return Ok(());
        }
        Err(ApiError::service_unavailable("the server is starting: custom resources are not served yet")
            .with_retry_after(1))
    }

    /// Returns the cache of a kind, or `None` if the kind is not stored or no longer served.
    fn cache(&self, kind: &Kind) -> Option<Arc<Cache>> {
        if kind.custom.is_some() {
            self.caches().custom_resource_cache(&kind.storage_path)
        } else {
            self.caches().get(&kind.storage_path).cloned()
        }
    }

    /// Returns the cache of a built-in kind. Panics if no such kind has this storage path.
    fn cached(&self, storage_path: &str) -> &Arc<Cache> {
        self.caches().get(storage_path).expect("a built-in kind has a cache")
    }

    /// Returns a built-in kind. Panics if it does not exist.
    fn kind(&self, group: &str, version: &str, plural: &str) -> &Arc<Kind> {
        self.builtin().find(group, version, plural).expect("a built-in kind is in the table")
    }
}

/// [`Listers`] over an in-memory store, for unit tests. [`Caches::resource`] writes to it.
pub struct StaticListers {
    catalog: Arc<Catalog>,
    caches: Arc<Caches>,
}

impl StaticListers {
    /// Caches `objects`, which must be in the storage version of their built-in kinds.
    ///
    /// # Panics
    ///
    /// Panics if an object is of any other kind, or if called outside a Tokio runtime.
    pub fn new(objects: &[Value]) -> Self {
        let catalog = Arc::new(Catalog::builtin());
        let caches = Caches::without_store(catalog.stored_kinds().collect());
        for object in objects {
            let holds = |cache: &Arc<Cache>| {
                object["kind"] == *cache.kind.row.kind && object["apiVersion"] == cache.kind.row.api_version()
            };
            let cache = caches.all().find(holds).expect("the object is of a stored built-in kind");
            let resource = caches.resource(&cache.kind);
            resource.seed(&resource.key(meta::namespace(object), meta::name(object)), &object::encode(object));
        }
        Self { catalog, caches: Arc::new(caches) }
    }

    /// Returns the caches, for code that keeps a handle to them.
    pub fn shared_caches(&self) -> &Arc<Caches> {
        &self.caches
    }
}

impl Listers for StaticListers {
    fn caches(&self) -> &Caches {
        &self.caches
    }

    fn builtin(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.catalog.clone()
    }
}

//! What every request handler may use.

use std::sync::Arc;

use api::ApiError;
use arc_swap::ArcSwap;
use daemon::CancellationToken;
use daemon::health::Health;

use crate::admission::dynamic::Registered;
use crate::admission::ledger::Ledger;
use crate::aggregation::Aggregated;
use crate::audit::Auditor;
use crate::authn::Authenticator;
use crate::authn::service_account::Tokens;
use crate::authz::Authorizer;
use crate::cache::{Cache, Caches};
use crate::catalog::{Catalog, Kind};
use crate::config::Config;
use crate::flow::{Ceiling, Flow};
use crate::metrics::Metrics;
use crate::network::Services;
use crate::proxy::Backend;
use crate::rest::turns::Turns;
use crate::store::Store;
use crate::webhook::Clients;

pub struct Api {
    pub config: Config,
    pub started: jiff::Timestamp,
    pub store: Store,
    /// What there is from the start.
    pub builtin: Arc<Catalog>,
    /// The same and all custom resources.
    pub(crate) catalogs: ArcSwap<Catalog>,
    pub caches: Arc<Caches>,
    pub auditor: Option<Arc<Auditor>>,
    pub authenticator: Authenticator,
    pub authorizer: Authorizer,
    pub tokens: Arc<Tokens>,
    pub services: Services,
    pub backend: Backend,
    pub flow: Arc<Flow>,
    pub memory: Ceiling,
    pub health: Health,
    pub metrics: Metrics,
    pub turns: Turns,
    pub registered: Registered,
    pub webhooks: Clients,
    pub ledger: Ledger,
    pub aggregated: Aggregated,
    /// Cancelled when the server is told to stop, which may be a while before it does.
    pub leaving: CancellationToken,
    /// Cancelled when the server drains: watches end then.
    pub stop: CancellationToken,
}

impl Api {
    /// All kinds that are served now.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalogs.load_full()
    }

    /// Whether custom resources are in the catalog already, as far as there are any.
    pub fn knows_customs(&self) -> bool {
        !Arc::ptr_eq(&self.catalog(), &self.builtin)
    }

    /// At first, what is not in the catalog may still be to come; nobody must take it for gone.
    pub fn check_customs(&self) -> Result<(), ApiError> {
        if self.knows_customs() {
            return Ok(());
        }
        Err(ApiError::service_unavailable("the server is starting: custom resources are not served yet")
            .with_retry_after(1))
    }

    pub fn cache(&self, kind: &Kind) -> Option<Arc<Cache>> {
        if kind.custom.is_some() {
            self.caches.custom(&kind.storage_path)
        } else {
            self.caches.get(&kind.storage_path).cloned()
        }
    }

    /// The cache of a kind that is built in, by its storage path.
    pub fn cached(&self, storage_path: &str) -> &Arc<Cache> {
        self.caches.get(storage_path).expect("a built-in kind has a cache")
    }

    pub fn kind(&self, group: &str, version: &str, plural: &str) -> &Arc<Kind> {
        self.builtin.find(group, version, plural).expect("a built-in kind is in the table")
    }
}

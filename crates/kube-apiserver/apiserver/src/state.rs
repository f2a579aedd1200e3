//! The wiring: [`Api`] owns the parts of the server and implements the traits through which each layer reaches them.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use api::ApiError;
use api::table::Resource;
use apiserver_admission::chain::AdmissionContext;
use apiserver_admission::config::AdmissionFlags;
use apiserver_admission::dynamic::{DynamicConfig, DynamicContext};
use apiserver_admission::metrics::AdmissionMetrics;
use apiserver_admission::metrics::pod_security::PodSecurityMetrics;
use apiserver_admission::plugin::PluginRuntime;
use apiserver_admission::resource_quota::evaluator::{QuotaEvaluator, QuotaStorage};
use apiserver_auth::authn::Authenticator;
use apiserver_auth::authn::service_account::Tokens;
use apiserver_auth::authz::Authorizer;
use apiserver_extensions::aggregation::peers::PeerProxy;
use apiserver_extensions::aggregation::{AggregationContext, Aggregator};
use apiserver_extensions::crd::CrdContext;
use apiserver_history::recorder::Recorder;
use apiserver_model::catalog::{Catalog, Kind};
use apiserver_model::webhook::{Clients, ServiceAddress, WebhookTransport};
use apiserver_request::audit::Auditor;
use apiserver_request::flow_control::FlowController;
use apiserver_rest::bootstrap::control_plane::{ControlPlaneContext, EndpointReconciler};
use apiserver_rest::call::{RestContext, RestOptions};
use apiserver_rest::proxy::Backend;
use apiserver_rest::write::allocation::ServiceAllocator;
use apiserver_rest::write::{WriteContext, loopback};
use apiserver_storage::cache::Caches;
use apiserver_storage::keyed_mutex::KeyedMutex;
use apiserver_storage::listers::Listers;
use apiserver_storage::objects::{Current, Objects, Storage, Swapped};
use apiserver_storage::store::Store;
use apiserver_storage::{objects, service_resolver};
use arc_swap::ArcSwap;
use daemon::CancellationToken;
use daemon::health::Health;
use futures::future::BoxFuture;
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::config::Config;
use crate::etcd_overrides::SeparateStores;
use crate::memory_limit::MemoryLimit;
use crate::revocation::Revocations;
use crate::server_metrics::Metrics;

/// The parts of a running API server.
pub struct Api {
    pub(crate) this: Weak<Api>,
    pub config: Config,
    pub started: jiff::Timestamp,
    /// The main store. Leases and Events may be in others.
    pub store: Store,
    pub(crate) separate_stores: SeparateStores,
    pub builtin: Arc<Catalog>,
    /// The current catalog, including custom resources.
    pub(crate) catalogs: ArcSwap<Catalog>,
    /// The revision of the CRD cache that `catalogs` reflects.
    pub(crate) crds_served: tokio::sync::watch::Sender<u64>,
    pub caches: Arc<Caches>,
    pub(crate) history: Option<Arc<Recorder>>,
    pub auditor: Option<Arc<Auditor>>,
    pub authenticator: Authenticator,
    pub(crate) revocations: Arc<Revocations>,
    pub authorizer: Authorizer,
    pub tokens: Arc<Tokens>,
    pub services: ServiceAllocator,
    pub backend: Backend,
    pub flow: Arc<FlowController>,
    pub memory: MemoryLimit,
    pub health: Health,
    pub metrics: Metrics,
    pub(crate) tracer: Option<traces::Provider>,
    pub write_locks: KeyedMutex,
    pub dynamic_config: DynamicConfig,
    pub webhooks: Clients,
    pub quota_evaluator: QuotaEvaluator,
    pub aggregated: Aggregator,
    pub(crate) peers: Option<PeerProxy>,
    /// Cancelled when shutdown is requested. `stop` follows after `--shutdown-delay-duration`.
    pub shutdown_requested: CancellationToken,
    /// Cancelled when the server drains: watches end then.
    pub stop: CancellationToken,
}

impl Api {
    pub(crate) fn leases(&self) -> Arc<apiserver_storage::cache::ResourceStore> {
        self.caches.resource(self.kind("coordination.k8s.io", "v1", "leases"))
    }
}

impl WebhookTransport for Api {
    fn webhook_clients(&self) -> &Clients {
        &self.webhooks
    }

    fn sync_services(&self) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.caches.wait_for_own_writes(self.cached("services/specs")))
    }

    fn resolve_service(&self, namespace: &str, name: &str, port: u16) -> Result<ServiceAddress, ApiError> {
        service_resolver::resolve(self, namespace, name, port)
    }
}

impl Listers for Api {
    fn caches(&self) -> &Caches {
        &self.caches
    }

    fn builtin(&self) -> &Arc<Catalog> {
        &self.builtin
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.catalogs.load_full()
    }
}

impl Storage for Api {
    fn store(&self) -> &Store {
        &self.store
    }

    fn event_ttl(&self) -> Duration {
        self.config.flags.event_ttl
    }

    fn record_write(&self, operation: &'static str, row: &Resource, start: Instant) {
        self.metrics.record_store_write(operation, row, start);
    }

    fn record_commit(&self, kind: &Kind, revision: u64) {
        if let Some(history) = &self.history {
            history.record_commit(kind, revision);
        }
    }
}

impl PluginRuntime for Api {
    fn admission_flags(&self) -> &AdmissionFlags {
        &self.config.flags.admission
    }

    fn admission_metrics(&self) -> &AdmissionMetrics {
        &self.metrics.admission
    }
}

impl AdmissionContext for Api {
    fn quota_evaluator(&self) -> &QuotaEvaluator {
        &self.quota_evaluator
    }

    fn allow_privileged(&self) -> bool {
        self.config.flags.allow_privileged
    }

    fn pod_security_metrics(&self) -> &PodSecurityMetrics {
        &self.metrics.pod_security
    }

    fn create_namespace(&self, name: String) -> BoxFuture<'_, Result<(), ApiError>> {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        loopback::ensure(self, Listers::kind(self, "", "v1", "namespaces"), namespace, &|old, _| old.clone())
    }

    fn aggregated_resource(&self, kind: &schema::Gvk) -> Option<(String, bool)> {
        let versions = self.aggregated.routing_table();
        let state = versions.remotes().find(|it| *it.group == *kind.group && *it.version == *kind.version)?.state();
        let found = state.resources.iter().flatten().find(|it| it["responseKind"]["kind"] == *kind.kind)?;
        Some((found["resource"].as_str()?.to_owned(), found["scope"] == "Namespaced"))
    }
}

impl DynamicContext for Api {
    fn dynamic_config(&self) -> &DynamicConfig {
        &self.dynamic_config
    }

    fn authorizer(&self) -> &Authorizer {
        &self.authorizer
    }
}

impl QuotaStorage for Api {
    fn get_quota<'a>(&'a self, namespace: &'a str, name: &'a str) -> BoxFuture<'a, Result<Option<Current>, ApiError>> {
        Box::pin(objects::live(self, self.kind("", "v1", "resourcequotas"), namespace, name))
    }

    fn update_quota<'a>(&'a self, quota: &'a Value, revision: u64) -> BoxFuture<'a, Result<Swapped, ApiError>> {
        Box::pin(async move {
            let kind = self.kind("", "v1", "resourcequotas");
            let objects = Objects::of(self, kind);
            objects.write(kind, &objects.encode(kind, quota).await?, revision.into(), false).await
        })
    }
}

impl WriteContext for Api {
    fn write_locks(&self) -> &KeyedMutex {
        &self.write_locks
    }

    fn services(&self) -> &ServiceAllocator {
        &self.services
    }

    fn generic_workload(&self) -> bool {
        self.config.generic_workload
    }
}

impl RestContext for Api {
    fn rest_options(&self) -> RestOptions<'_> {
        RestOptions {
            request_timeout: self.config.flags.request_timeout,
            min_watch_timeout: Duration::from_secs(self.config.flags.min_request_timeout.get().into()),
            paginates_version_zero: !self.config.flags.watch_cache,
            kubelet_address_types: &self.config.flags.kubelet_preferred_address_types,
            accounts: &self.config.flags.accounts,
        }
    }

    fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    fn backend(&self) -> &Backend {
        &self.backend
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }

    fn shared_storage(&self) -> Arc<dyn Storage> {
        self.this.upgrade().expect("an Api exists only inside its Arc")
    }
}

impl ControlPlaneContext for Api {
    fn advertised(&self) -> SocketAddr {
        SocketAddr::new(self.config.advertise, self.config.bind.port())
    }

    fn service_ranges(&self) -> &[IpNet] {
        &self.config.service_ranges
    }

    fn endpoint_reconciler(&self) -> EndpointReconciler {
        self.config.endpoint_reconciler
    }
}

impl CrdContext for Api {
    fn set_catalog(&self, catalog: Arc<Catalog>) {
        let old = self.catalogs.swap(catalog.clone());
        self.metrics.remove_deleted_resources(&old.table, &catalog.table);
    }

    fn report_served(&self, revision: u64) {
        self.crds_served.send_replace(revision);
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}

impl AggregationContext for Api {
    fn aggregated(&self) -> &Aggregator {
        &self.aggregated
    }

    fn backend(&self) -> &Backend {
        &self.backend
    }

    fn record_unavailable(&self, name: &str, reason: &'static str) {
        self.metrics.count_unavailable_apiservice(name, reason);
    }
}

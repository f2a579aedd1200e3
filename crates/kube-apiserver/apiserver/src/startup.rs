//! The start-up sequence, and the health checks that report its steps under upstream's names.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use api::ApiError;
use apiserver_extensions::aggregation::{self, authentication};
use apiserver_extensions::crd;
use apiserver_rest::bootstrap::control_plane::ControlPlaneContext as _;
use apiserver_rest::bootstrap::{control_plane, flow_control, identity_lease, legacy_tokens, rbac};
use daemon::health::Health;

use crate::state::Api;

const BOOTSTRAP_RETRY: Duration = Duration::from_secs(1);

/// A start-up step. A finished step stays finished.
#[derive(Clone, Copy)]
enum Step {
    /// The watch caches, which replace upstream's informers, hold every built-in kind except Leases and Events.
    Caches,
    /// Requests for aggregated APIs are routed.
    ApiServiceRoutes,
    /// Admission webhooks and policies are compiled.
    Admission,
    /// The default FlowSchemas and PriorityLevelConfigurations exist.
    FlowControlDefaults,
    /// The system namespaces, PriorityClasses and ServiceCIDR exist, and ClusterIP allocations are repaired.
    SystemObjects,
    /// The default roles and bindings exist.
    Rbac,
    /// The first reconciliation of the `kubernetes` Service has run.
    KubernetesService,
    /// The built-in controllers are running.
    Controllers,
    /// Every established CRD is served.
    CustomResources,
    /// Every built-in group version has its APIService.
    LocalApiServices,
}

const CHECKS: &[(&str, Step)] = &[
    ("poststarthook/generic-apiserver-start-informers", Step::Caches),
    ("poststarthook/start-apiextensions-informers", Step::Caches),
    ("poststarthook/start-kube-aggregator-informers", Step::Caches),
    ("poststarthook/storage-readiness", Step::Caches),
    ("poststarthook/apiservice-registration-controller", Step::ApiServiceRoutes),
    ("poststarthook/start-apiserver-admission-initializer", Step::Admission),
    ("poststarthook/priority-and-fairness-config-producer", Step::FlowControlDefaults),
    ("poststarthook/scheduling/bootstrap-system-priority-classes", Step::SystemObjects),
    ("poststarthook/start-kubernetes-service-cidr-controller", Step::SystemObjects),
    ("poststarthook/start-service-ip-repair-controllers", Step::SystemObjects),
    ("poststarthook/start-system-namespaces-controller", Step::SystemObjects),
    ("poststarthook/rbac/bootstrap-roles", Step::Rbac),
    ("poststarthook/bootstrap-controller", Step::KubernetesService),
    ("poststarthook/apiservice-discovery-controller", Step::Controllers),
    ("poststarthook/apiservice-openapi-controller", Step::Controllers),
    ("poststarthook/apiservice-openapiv3-controller", Step::Controllers),
    ("poststarthook/apiservice-status-local-available-controller", Step::Controllers),
    ("poststarthook/apiservice-status-remote-available-controller", Step::Controllers),
    ("poststarthook/kube-apiserver-autoregistration", Step::Controllers),
    ("poststarthook/priority-and-fairness-config-consumer", Step::Controllers),
    ("poststarthook/start-cluster-authentication-info-controller", Step::Controllers),
    ("poststarthook/start-kube-apiserver-identity-lease-controller", Step::Controllers),
    ("poststarthook/start-kube-apiserver-identity-lease-garbage-collector", Step::Controllers),
    ("poststarthook/start-legacy-token-tracking-controller", Step::Controllers),
    ("poststarthook/crd-informer-synced", Step::CustomResources),
    ("poststarthook/start-apiextensions-controllers", Step::CustomResources),
    ("autoregister-completion", Step::LocalApiServices),
];

/// The set of finished steps. Clones share it.
#[derive(Clone, Default)]
pub struct Startup(Arc<AtomicU32>);

impl Startup {
    /// Adds the start-up checks. `/livez` ignores their failures during `grace`.
    pub fn register(&self, health: &Health, grace: Duration) {
        for &(name, step) in CHECKS {
            let startup = self.clone();
            health.startup(name, grace, move || startup.check(step));
        }
    }

    fn check(&self, step: Step) -> Result<(), String> {
        if self.0.load(Ordering::Acquire) & (1 << step as u32) == 0 { Err("not finished".to_owned()) } else { Ok(()) }
    }

    fn finish(&self, step: Step) {
        self.0.fetch_or(1 << step as u32, Ordering::Release);
    }

    /// Creates the cluster's default objects, then runs the built-in controllers until the server stops.
    pub async fn run(self, api: Arc<Api>) {
        // The server exits with this error. Until then, discovery must not claim that the resource is gone.
        if crate::runtime_config::check_disabled_are_empty(&*api).await.is_err() {
            return;
        }
        self.finish(Step::Caches);
        api.aggregated.refresh(&*api);
        self.finish(Step::ApiServiceRoutes);
        while let Err(error) = self.bootstrap(&api).await {
            tracing::warn!(%error, "failed to create the cluster's default objects at startup; retrying");
            tokio::select! {
                () = api.stop.cancelled() => return,
                () = tokio::time::sleep(BOOTSTRAP_RETRY) => {}
            }
        }
        // Runs before the server is ready, so no other Service gets this address. The controller retries a failure.
        let _ = control_plane::reconcile(&*api).await;
        self.finish(Step::KubernetesService);
        let (served, custom_resources) = tokio::sync::oneshot::channel();
        let ready = async {
            self.finish(Step::Controllers);
            if custom_resources.await.is_err() {
                return;
            }
            self.finish(Step::CustomResources);
            aggregation::wait_registered(&*api).await;
            self.finish(Step::LocalApiServices);
            if api.leases().wait_until_loaded().await.is_err() {
                return;
            }
            tracing::info!(port = api.config.bind.port(), "API server is ready");
            daemon::notify::ready();
        };
        let stop = &api.stop;
        let config = &api.config;
        // `ready` is polled last, after every controller has started.
        tokio::join!(
            biased;
            crd::run(api.clone(), served, stop.clone()),
            flow_control::run(&*api, &api.flow, stop.clone()),
            aggregation::run(api.clone(), stop.clone()),
            authentication::run(&*api, &config.flags.client_ca_file, config.front_proxies.as_ref(), stop.clone()),
            control_plane::run(&*api, api.shutdown_requested.clone()),
            identity_lease::run(&*api, stop.clone()),
            legacy_tokens::run(&*api),
            stop.run_until_cancelled(config.flags.peers.run(&*api, api.peers.as_ref(), api.advertised())),
            control_plane::repair_addresses(&*api, stop.clone()),
            control_plane::repair_node_ports(&*api, stop.clone()),
            stop.run_until_cancelled(ready),
        );
    }

    async fn bootstrap(&self, api: &Api) -> Result<(), ApiError> {
        api.dynamic_config.current(&api.caches).await?;
        self.finish(Step::Admission);
        flow_control::bootstrap(api).await?;
        self.finish(Step::FlowControlDefaults);
        control_plane::bootstrap(api).await?;
        self.finish(Step::SystemObjects);
        rbac::bootstrap(api).await?;
        self.finish(Step::Rbac);
        Ok(())
    }
}

//! Builds the parts of the kubelet, and runs them until shutdown.
//!
//! Containers keep running when the kubelet exits.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use client::recorder::Type;
use client::{Informer, Recorder};
use daemon::CancellationToken;
use daemon::health::Health;
use features::Gate;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use kube::api::Api;
use kube::runtime::watcher;
use kubelet_common::events::Events;
use kubelet_common::metrics;
use kubelet_common::object_cache::ObjectCache;
use kubelet_config::settings::Settings;
use kubelet_devices::plugin_watcher::Watcher;
use kubelet_devices::plugins::device_plugin;
use kubelet_devices::{cpu_manager, dra, topology_manager};
use kubelet_node::certificates::{self, Role, bootstrap};
use kubelet_node::{capacity, csi_limits, eviction, image_gc, kernel, lease, register, shutdown};
use kubelet_pods::manager::Pods;
use kubelet_pods::worker::WorkerDeps;
use kubelet_pods::{admission, backup, container, memory_qos, pleg, static_pods};
use kubelet_runtime::cgroups::Cgroups;
use kubelet_runtime::images::Images;
use kubelet_server::auth::Authenticator;
use kubelet_server::{pod_resources, pods_api, server, tls};
use kubelet_volumes::token::Tokens;
use kubelet_volumes::{directory, propagation};
use tokio::net::{TcpListener, UnixListener};
use tokio_util::task::TaskTracker;

use crate::context::Context;

pub struct App {
    ctx: Arc<Context>,
    pods: Arc<Pods>,
    health: Health,
    api_listener: TcpListener,
    health_listener: Option<TcpListener>,
    tls: tls::Tls,
    plugins: (Watcher, UnixListener),
    pod_resources: UnixListener,
    pods_api: Option<UnixListener>,
    tracing: Option<traces::Provider>,
}

fn start_tracing(settings: &Settings) -> anyhow::Result<Option<traces::Provider>> {
    let Some(config) = &settings.config.tracing else { return Ok(None) };
    let resource = [("service.name", "kubelet"), ("host.name", settings.node_name.as_str())];
    let provider = traces::Provider::start(config, &resource).context("tracing")?;
    provider.install();
    Ok(Some(provider))
}

/// Builds every part of the kubelet. All startup steps that can fail run here, before any task starts.
///
/// Fails if the node's directories, sockets or credentials cannot be set up.
pub async fn build(settings: Settings, token: &CancellationToken) -> anyhow::Result<App> {
    for dir in ["pods", "plugins", "plugins_registry", "image_manager"].map(|name| settings.root_dir.join(name)) {
        directory::create_private_dir(&dir).with_context(|| format!("failed to create directory {}", dir.display()))?;
    }
    if let Err(error) = propagation::ensure_shared_mount(&settings.root_dir) {
        tracing::warn!(%error, "failed to make --root-dir a shared mount; mountPropagation will not work");
    }
    if settings.config.protect_kernel_defaults {
        kernel::check()?;
    }
    let machine = capacity::discover_machine(&settings)?;
    let plugins = topology_manager::discover_topology(&settings)?;
    let tracing = start_tracing(&settings)?;
    let health = Health::new();
    health.metrics().register(|registry| plugins.metrics.register(registry));
    client::metrics::register(health.metrics());
    let metrics = health.metrics().register(metrics::Metrics::new);
    let cri = cri::Client::new(&settings.config.container_runtime_endpoint)?.observed_by(metrics.clone());
    let pod_limits = if settings.config.enforces_allocatable() { &machine.enforced } else { &machine.capacity };
    let milli = |name: &str| pod_limits.get(name).map_or(0, podsync::quantity::milli);
    let cgroups = Cgroups::new(&settings.config, cri.clone(), milli("cpu"), milli("memory") / 1000);
    let allocatable_memory = machine.allocatable.get("memory").map_or(0, podsync::quantity::value);
    let cgroups = memory_qos::configure(cgroups, &settings, allocatable_memory)?;
    let api = bootstrap::connect(&settings).await?;
    let recorder = api.clone().map(|api| Recorder::new(api, "kubelet", Some(&settings.node_name)));
    let events = Events::new(recorder);
    let objects = ObjectCache::new(api.clone());
    let tls = tls::config(&settings)?;
    let config = &settings.config;
    let api_listener = daemon::health::bind(SocketAddr::new(config.address, config.port)).await?;
    let health_listener = match config.healthz_port {
        0 => None,
        port => Some(daemon::health::bind(SocketAddr::new(config.healthz_bind_address, port)).await?),
    };
    let services = api.clone().map(|api| {
        let services: Api<Service> = Api::all(api);
        Informer::builder(services, watcher::Config::default())
            .keep_fields(container::services::FIELDS)
            .compressed()
            .start(token.clone())
    });
    let ctx = Arc::new(Context {
        images: Images::new(cri.clone(), events.clone(), objects.clone(), &settings, api.clone()),
        tokens: Tokens::new(api.clone()),
        node: Default::default(),
        plugins,
        locks: Default::default(),
        is_shutting_down: Default::default(),
        cpu_manager: cpu_manager::CpuManager::new(config)?,
        pressure: Default::default(),
        cpu_rate: Default::default(),
        images_used: Default::default(),
        settings,
        cri,
        api,
        events,
        metrics,
        cgroups,
        objects,
        services,
        machine,
    });
    health.metrics().register(|registry| ctx.tokens.certificates.register(registry));
    let plugins = (Watcher::new(ctx.clone())?, device_plugin::bind(&ctx.settings, &ctx.plugins)?);
    let pod_resources = pod_resources::bind(&ctx.settings)?;
    let pods_api = ctx.settings.is_gate_enabled(Gate::PodsAPI).then(|| pods_api::bind(&ctx.settings)).transpose()?;
    let pods = Arc::default();
    Ok(App { plugins, pod_resources, pods_api, tracing, ctx, pods, health, api_listener, health_listener, tls })
}

/// The kubelet's background tasks. A panic in one exits the process, since the node would otherwise stay Ready but not
/// work.
struct BackgroundTasks {
    tracker: TaskTracker,
    token: CancellationToken,
}

impl BackgroundTasks {
    /// Spawns a task that is dropped at shutdown.
    fn spawn(&self, work: impl Future<Output: Send> + Send + 'static) {
        self.spawn_graceful(self.token.clone().run_until_cancelled_owned(work));
    }

    /// Spawns a task that watches the token itself. Shutdown waits for it.
    fn spawn_graceful(&self, work: impl Future<Output: Send> + Send + 'static) {
        let ended = self.tracker.spawn(work);
        tokio::spawn(async move {
            if ended.await.is_err_and(|error| error.is_panic()) {
                tracing::error!("kubelet background task panicked; exiting");
                std::process::exit(1);
            }
        });
    }
}

impl App {
    pub async fn run(self, token: CancellationToken) {
        let tasks = BackgroundTasks { tracker: TaskTracker::new(), token: token.clone() };
        if let Some(listener) = self.health_listener {
            tasks.spawn_graceful(daemon::health::serve(listener, None, self.health.clone(), token.clone()));
        }
        if self.ctx.settings.config.make_iptables_util_chains {
            tasks.spawn(crate::firewall::run());
        }
        let ctx = self.ctx.clone();
        tasks.spawn(async move { backup::finish_interrupted_capture(&ctx.settings.root_dir, &ctx.cri).await });
        kubelet_volumes::find_deleted_volumes(&self.ctx.settings).await;
        let authenticator = Authenticator::new(self.ctx.api.clone(), &self.ctx.settings);
        let (health, tracing) = (self.health.clone(), self.tracing.clone());
        let server = server::Server::new(self.ctx.clone(), self.pods.clone(), health, authenticator, tracing);
        tasks.spawn(server.run(self.api_listener, self.tls));
        start_plugins(&self.ctx, &self.pods, self.plugins, &tasks).await;
        // Static pods are read before the informer starts, because a mirror pod without a known static pod is deleted.
        if let Some(dir) = self.ctx.settings.config.static_pod_path.clone() {
            tasks.spawn(static_pods::start(self.ctx.clone(), self.pods.clone(), dir));
        }
        let informer = start_api_tasks(&self.ctx, &self.pods, &tasks);
        tasks.spawn(pod_resources::run(self.ctx.clone(), self.pods.clone(), self.pod_resources));
        if let Some(listener) = self.pods_api {
            tasks.spawn(pods_api::run(self.pods.clone(), listener));
        }
        tasks.spawn(admission::preempt_for_static_pods(self.ctx.clone(), self.pods.clone()));
        tasks.spawn(memory_qos::reconcile(self.ctx.clone(), self.pods.clone()));
        tasks.spawn(pleg::run(self.ctx.clone(), self.pods.clone(), self.health.clone()));
        tasks.spawn(refresh_on_object_changes(self.ctx.clone(), self.pods.clone()));
        tasks.spawn(eviction::run(self.ctx.clone(), self.pods.clone()));
        if !self.ctx.settings.shutdown.is_empty() {
            tasks.spawn(shutdown::run(self.ctx.clone(), self.pods.clone()));
        }
        tasks.spawn(image_gc::run(self.ctx.clone(), self.pods.clone()));
        self.ctx.events.record_for_node(&self.ctx.settings.node_name, Type::Normal, "Starting", "Starting kubelet.");
        daemon::notify::ready();
        tracing::info!(node = self.ctx.settings.node_name, "kubelet started");
        let pods = self.pods.clone();
        tokio::select! {
            // Cancellation is checked first, because `synced` also returns when the informer is stopped.
            biased;
            () = token.cancelled() => {}
            () = async {
                if let Some(informer) = informer {
                    informer.synced().await;
                }
                pods.set_sources_ready();
                std::future::pending::<()>().await;
            } => {}
        }
        daemon::notify::stopping();
        tasks.tracker.close();
        tasks.tracker.wait().await;
        if let Some(provider) = self.tracing {
            provider.shutdown().await;
        }
    }
}

async fn start_plugins(
    ctx: &Arc<Context>,
    pods: &Arc<Pods>,
    (mut watcher, socket): (Watcher, UnixListener),
    tasks: &BackgroundTasks,
) {
    let mut changes = ctx.plugins.changes();
    watcher.register_existing().await;
    let (ctx, pods) = (ctx.clone(), pods.clone());
    let all = futures::future::join5(
        follow_device_health(ctx.clone(), pods.clone()),
        watcher.run(),
        futures::future::join(
            device_plugin::run(ctx.clone(), socket),
            device_plugin::run_at_standard_path(ctx.clone()),
        ),
        dra::delete_stale_slices(ctx.clone(), None),
        async move {
            while changes.changed().await.is_ok() {
                ctx.node.request_status_sync();
                pods.retry_non_running();
                pods.all()
                    .iter()
                    .filter(|entry| !podsync::devices::requests(&entry.desired().pod).is_empty())
                    .for_each(|entry| entry.wake());
            }
        },
    );
    tasks.spawn(all);
}

/// Makes pods with ResourceClaims update their status when a DRA driver reports a change in device health.
async fn follow_device_health(ctx: Arc<Context>, pods: Arc<Pods>) {
    let has_claims = |pod: &Pod| pod.spec.as_ref().is_some_and(|spec| spec.resource_claims.is_some());
    loop {
        ctx.plugins.health_changed().await;
        pods.all().iter().filter(|entry| has_claims(&entry.desired().pod)).for_each(|entry| entry.wake());
    }
}

/// Applies a watch event of this node's Node object.
fn node_changed(ctx: &Context, pods: &Pods, change: &client::Change<Node>) {
    let client::Change::Updated { old, new } = change else {
        match change {
            client::Change::Deleted(_) => ctx.node.clear(),
            _ => ctx.node.update(change.object().clone()),
        }
        // The pods' addresses may be from pod CIDRs that the node no longer has.
        pods.wake_all();
        return ctx.node.request_status_sync();
    };
    ctx.node.apply_watch_event(old, new.clone());
    let [was, is] = [old, new].map(|node| node.status.as_ref());
    if old.spec != new.spec || was.map(|of| &of.capacity) != is.map(|of| &of.capacity) {
        ctx.node.request_status_sync();
    }
    if old.spec.as_ref().map(|of| &of.pod_cidrs) != new.spec.as_ref().map(|of| &of.pod_cidrs) {
        pods.wake_all();
    }
    if was.map(|of| &of.volumes_attached) != is.map(|of| &of.volumes_attached) {
        pods.retry_non_running();
    }
}

/// Starts the tasks that need an API server, and returns the pod informer.
fn start_api_tasks(ctx: &Arc<Context>, pods: &Arc<Pods>, tasks: &BackgroundTasks) -> Option<Informer<Pod>> {
    let (client, token) = (ctx.api.clone()?, &tasks.token);
    let name = ctx.settings.node_name.clone();
    tasks.spawn(register::Registrar::new(ctx.clone(), client.clone()).run());
    for role in [Role::Server, Role::Client].into_iter().filter(|role| role.is_rotated(&ctx.settings)) {
        tasks.spawn(certificates::run(ctx.clone(), client.clone(), role));
    }
    tasks.spawn(csi_limits::run(ctx.clone(), client.clone(), token.clone()));
    tasks.spawn(lease::run(ctx.clone(), client.clone()));
    let (weak_ctx, node_pods) = (Arc::downgrade(ctx), pods.clone());
    let nodes = watcher::Config::default().fields(&format!("metadata.name={name}"));
    Informer::<Node>::builder(Api::all(client.clone()), nodes)
        .on_change(move |change| {
            weak_ctx.upgrade().inspect(|ctx| node_changed(ctx, &node_pods, change));
        })
        .start(token.clone());
    let (deps, pods) = (ctx.clone() as Arc<dyn WorkerDeps>, pods.clone());
    let own_pods = watcher::Config::default().fields(&format!("spec.nodeName={name}"));
    let informer = Informer::builder(Api::all(client), own_pods).trim(podsync::pod::prepare_from_api);
    Some(informer.on_change(move |change| pods.apply(&deps, change)).start(token.clone()))
}

async fn refresh_on_object_changes(ctx: Arc<Context>, pods: Arc<Pods>) {
    let (mut changes, mut certificates) = (ctx.objects.changes(), ctx.tokens.certificates.changes());
    loop {
        let marked = tokio::select! {
            change = changes.recv() => change.map(|reference| pods.refresh_users_of(&reference)),
            uid = certificates.recv() => uid.map(|uid| pods.refresh_pod(&uid)),
        };
        match marked {
            Ok(()) => {}
            Err(tokio::sync::broadcast::error::RecvError::Lagged(_)) => pods.refresh_all(),
            Err(tokio::sync::broadcast::error::RecvError::Closed) => return,
        }
    }
}

//! One kubelet process: the pod workers and the PLEG on a Tokio runtime of their own.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};
use std::time::Duration;

use client::{Change, Informer};
use daemon::health::Health;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Pod, Service};
use kubelet_common::deps::*;
use kubelet_common::events::Events;
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_common::machine::Machine;
use kubelet_common::metrics::Metrics;
use kubelet_common::node_cache::NodeCache;
use kubelet_common::object_cache::ObjectCache;
use kubelet_config::settings::Settings;
use kubelet_devices::cpu_manager::{CpuManager, HasCpuManager};
use kubelet_devices::plugins::{HasPlugins, Plugins};
use kubelet_runtime::cgroups::{Cgroups, HasCgroups};
use kubelet_runtime::images::{HasImages, Images};
use kubelet_volumes::token::{HasTokens, Tokens};
use parking_lot::Mutex;
use podsync::{eviction, quantity};

use super::api_server;
use super::faults::Fault;
use super::runtime::Runtime;
use super::world::{NODE_MILLI_CPU, SharedWorld, World};
use crate::container::services::HasServices;
use crate::manager::Pods;
use crate::worker::WorkerDeps;
use crate::{clock, pleg};

const MEMORY_BYTES: i64 = 8 << 30;
const TICK: Duration = Duration::from_millis(250);

/// Keeps all files below `root`, and creates no cgroups.
pub fn settings(root: &Path) -> Settings {
    let dir = root.to_str().expect("UTF-8");
    let flags = ["kubelet", "--fail-swap-on=false", "--cgroups-per-qos=false", "--cgroup-root", dir, "--root-dir", dir];
    let mut settings = Settings::load(&clap::Parser::parse_from(flags)).expect("valid flags");
    let config = &mut settings.config;
    [config.pod_logs_dir, config.container_log_links_dir, config.resolv_conf] =
        ["logs", "links", "resolv.conf"].map(|name| root.join(name));
    config.crash_loop_back_off.max_container_restart_period = Duration::from_secs(20);
    config.container_log_monitor_interval = Duration::from_secs(100);
    settings
}

struct Deps {
    settings: Settings,
    cri: cri::Client,
    api: kube::Client,
    events: Events,
    metrics: Metrics,
    objects: ObjectCache,
    machine: Machine,
    cgroups: Cgroups,
    images: Images,
    tokens: Tokens,
    node: NodeCache,
    locks: KeyedMutex,
    plugins: Plugins,
    pressure: Mutex<eviction::ThresholdState>,
    is_shutting_down: AtomicBool,
}

kubelet_common::provide! {
    Deps, self;
    HasSettings::settings -> &Settings = &self.settings;
    HasCri::cri -> &cri::Client = &self.cri;
    HasApi::api -> Option<&kube::Client> = Some(&self.api);
    HasEvents::events -> &Events = &self.events;
    HasMetrics::metrics -> &Metrics = &self.metrics;
    HasObjects::objects -> &ObjectCache = &self.objects;
    HasMachine::machine -> &Machine = &self.machine;
    HasCgroups::cgroups -> &Cgroups = &self.cgroups;
    HasImages::images -> &Images = &self.images;
    HasTokens::tokens -> &Tokens = &self.tokens;
    HasNode::node -> &NodeCache = &self.node;
    HasLocks::locks -> &KeyedMutex = &self.locks;
    HasPlugins::plugins -> &Plugins = &self.plugins;
    HasPressure::pressure -> &Mutex<eviction::ThresholdState> = &self.pressure;
    HasShutdown::is_shutting_down -> &AtomicBool = &self.is_shutting_down;
    HasHostIps::host_ips -> Vec<String> = vec!["192.0.2.1".into()];
    HasCpuManager::cpu_manager -> Option<&CpuManager> = None;
    HasServices::services -> Option<&Informer<Service>> = None;
}

impl Deps {
    fn new(world: &SharedWorld, settings: Settings, health: &Health) -> Self {
        let cri = cri::Client::fake(Arc::new(Runtime(world.clone())));
        let (events, objects) = (Events::new(None), ObjectCache::new(None));
        let capacity = [("cpu", NODE_MILLI_CPU), ("memory", MEMORY_BYTES * 1000), ("pods", 110_000)];
        let capacity = BTreeMap::from(capacity.map(|(name, milli)| (name.to_owned(), quantity::from_milli(milli))));
        Self {
            api: api_server::client(world.clone()),
            metrics: health.metrics().register(Metrics::new),
            machine: Machine {
                ips: Vec::new(),
                enforced: capacity.clone(),
                allocatable: capacity.clone(),
                capacity,
                memory_bytes: MEMORY_BYTES,
            },
            cgroups: Cgroups::new(&settings.config, cri.clone(), NODE_MILLI_CPU, MEMORY_BYTES),
            images: Images::new(cri.clone(), events.clone(), objects.clone(), &settings, None),
            tokens: Tokens::new(None),
            node: NodeCache::default(),
            locks: KeyedMutex::default(),
            plugins: Plugins::default(),
            pressure: Mutex::default(),
            is_shutting_down: false.into(),
            settings,
            cri,
            events,
            objects,
        }
    }
}

pub struct Kubelet {
    executor: tokio::runtime::Runtime,
    world: SharedWorld,
    settings: Settings,
    deps: Arc<dyn WorkerDeps>,
    pub pods: Arc<Pods>,
}

impl Kubelet {
    pub fn start(world: &SharedWorld, settings: Settings) -> Self {
        detect_panics();
        world.lock().network.install(&settings.root_dir);
        kubelet_common::blocking::use_simulated_threads();
        let executor = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let (executor, pods, health) = (executor.expect("a runtime"), Arc::<Pods>::default(), Health::new());
        let deps = {
            let _entered = executor.enter();
            Arc::new(Deps::new(world, settings.clone(), &health))
        };
        executor.spawn(pleg::run(deps.clone(), pods.clone(), health));
        executor.spawn(run_fake_informer(world.clone(), deps.clone(), pods.clone()));
        let kubelet = Self { executor, world: world.clone(), settings, deps, pods };
        kubelet.run_in_runtime(|| kubelet.pods.resume_removals(&kubelet.deps));
        kubelet.apply_static(world.lock().manifests.clone());
        kubelet
    }

    fn run_in_runtime(&self, work: impl FnOnce()) {
        let _entered = self.executor.enter();
        work();
    }

    pub fn apply_static(&self, manifests: Vec<Pod>) {
        self.run_in_runtime(|| self.pods.apply_static(&self.deps, manifests));
    }

    pub fn run_for(&self, mut duration: Duration) {
        self.executor.block_on(async {
            clock::simulated::resume();
            while !duration.is_zero() {
                tokio::time::sleep(duration.min(TICK)).await;
                duration = duration.saturating_sub(TICK);
                self.world.lock().tick();
            }
            clock::simulated::stop_at(clock::simulated::true_time());
        });
        if HAS_PANICKED.take() {
            self.world.lock().record_violation("kubelet", Err(anyhow::anyhow!("a task panicked")));
        }
    }

    /// Kills the process, applies `meanwhile`, and starts another after `downtime`.
    pub fn restart(self, downtime: Duration, meanwhile: impl FnOnce(&mut World)) -> Self {
        let interrupted = self.world.lock().in_flight.clone();
        drop(self.executor);
        let mut world = self.world.lock();
        world.log(&format!("* kubelet killed during {interrupted:?}"));
        world.faults.extend(interrupted.into_iter().filter_map(|call| match call {
            "create_container" | "start_container" => Some(Fault::RestartDuringStart),
            "stop_container" => Some(Fault::RestartDuringStop),
            "update_container_resources" => Some(Fault::RestartDuringResize),
            "hook" => Some(Fault::RestartDuringHook),
            _ => None,
        }));
        meanwhile(&mut world);
        clock::simulated::stop_at(clock::simulated::true_time() + downtime);
        world.tick();
        world.log("* kubelet started");
        drop(world);
        Self::start(&self.world, self.settings)
    }

    /// Lists the workers, pod directories and log directories that exist.
    pub fn leftover_pod_state(&self) -> Vec<String> {
        let dirs = [self.settings.pods_dir(), self.settings.config.pod_logs_dir.clone()];
        let files = dirs.into_iter().flat_map(std::fs::read_dir).flatten().flatten();
        let workers = self.pods.all().into_iter().map(|entry| format!("worker of {}", entry.uid));
        files.map(|file| file.path().display().to_string()).chain(workers).collect()
    }
}

/// Stands in for the pod informer: lists, then delivers changes in order with a delay.
async fn run_fake_informer(world: SharedWorld, deps: Arc<dyn WorkerDeps>, pods: Arc<Pods>) {
    while clock::simulated::true_time() < world.lock().api_down_until {
        tokio::time::sleep(TICK).await;
    }
    let (watch, mut changes) = futures::channel::mpsc::unbounded();
    world.lock().watch = Some(watch);
    let listed = world.lock().pods.clone();
    listed.into_values().for_each(|pod| pods.apply(&deps, &Change::Added(pod)));
    pods.set_sources_ready();
    while let Some(change) = changes.next().await {
        let latency = world.lock().latency("watch", 40);
        tokio::time::sleep(latency).await;
        pods.apply(&deps, &change);
    }
}

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Tokio and the worker supervisor both catch panics, which would otherwise go unnoticed.
fn detect_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.set(true);
            previous(info);
        }));
    });
}

//! A single-threaded cluster with the real controllers and scheduler, and a simulated API server and kubelets.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::meta;
use clap::Parser;
use controller_manager::flags::{Args, Flags};
use controller_manager::manager::Manager;
use daemon::CancellationToken;
use daemon::health::Health;
use parking_lot::Mutex;
use scheduler::config::Config;
use scheduler::core::Core;
use scheduler::metrics::Metrics;
use scheduler::scheduler::Shared;
use scheduler::writer::Writer;
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::admission::Outage;
use crate::clock;
use crate::rng::Rng;
use crate::scenarios::Scenario;
use crate::server::Connection;
use crate::verbs::{Api, Patch, of};

pub type Counters = BTreeMap<String, u64>;

pub struct World {
    pub scenario: &'static Scenario,
    pub api: Mutex<Api>,
    pub rng: Rng,
    /// The kind whose watches are often far behind the others.
    pub lagging_kind: usize,
    pub outage: OnceLock<Outage>,
    has_faults: AtomicBool,
    counters: Mutex<Counters>,
}

impl World {
    pub fn new(seed: u64) -> Arc<Self> {
        let (scenario, rng) = (Scenario::of(seed), Rng::new(!seed));
        let lagging_kind = of(rng.pick(&Vec::from_iter(scenario.kinds.split_whitespace())).expect("there are some"));
        Arc::new(Self {
            scenario,
            lagging_kind,
            api: Mutex::new(Api::new(seed)),
            rng,
            outage: OnceLock::new(),
            has_faults: AtomicBool::new(true),
            counters: Mutex::default(),
        })
    }

    /// Whether faults are being injected.
    pub fn has_faults(&self) -> bool {
        self.has_faults.load(Ordering::Relaxed)
    }

    pub fn stop_faults(&self) {
        self.has_faults.store(false, Ordering::Relaxed);
    }

    pub fn count(&self, what: &'static str) {
        *self.counters.lock().entry(what.to_owned()).or_default() += 1;
    }

    pub fn counters(&self) -> Counters {
        self.counters.lock().clone()
    }
}

/// User actions. Their requests must be valid, but may fail because an object was created or deleted meanwhile.
impl World {
    pub fn all(&self, plural: &str) -> Vec<Arc<Value>> {
        self.api.lock().store.list(of(plural)).cloned().collect()
    }

    pub fn any(&self, plural: &str) -> Option<Arc<Value>> {
        self.rng.pick(&self.all(plural)).cloned()
    }

    pub fn make(&self, plural: &str, namespace: &str, object: Value) {
        tolerate(self.api.lock().create(of(plural), namespace, object));
    }

    pub fn patch(&self, plural: &str, name: (&str, &str), patch: Value) {
        let sub = if patch["status"].is_null() { "" } else { "status" };
        tolerate(self.api.lock().patch(of(plural), name, sub, &Patch::Merge(patch)));
    }

    pub fn delete(&self, plural: &str, name: (&str, &str)) {
        tolerate(self.api.lock().delete(of(plural), name, &Value::Null));
    }

    pub fn delete_any(&self, plural: &str) {
        self.any(plural).inspect(|object| self.delete(plural, named(object)));
    }
}

pub fn named(object: &Value) -> (&str, &str) {
    (meta::namespace(object), meta::name(object))
}

fn tolerate(outcome: Result<Arc<Value>, api::ApiError>) {
    assert!(outcome.as_ref().err().is_none_or(|error| matches!(error.code(), 403 | 404 | 409)), "{outcome:?}");
}

/// A daemon that is started again whenever it is killed, as systemd would.
pub struct Daemon {
    task: JoinHandle<()>,
}

impl Daemon {
    pub fn keep<F, Fut>(world: &Arc<World>, run: F) -> Self
    where
        F: Fn(Arc<World>, Arc<Connection>, CancellationToken) -> Fut + Send + 'static,
        Fut: Future<Output = ()> + Send,
    {
        let world = world.clone();
        let task = tokio::spawn(async move {
            loop {
                let killed = CancellationToken::new();
                let writes = if world.has_faults() { world.rng.within(1..60) } else { 0 };
                killed
                    .run_until_cancelled(run(world.clone(), Connection::new(&world, &killed, writes), killed.clone()))
                    .await;
                sleep(world.rng.millis(0..3_000)).await;
            }
        });
        Self { task }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The controller to disable in this process's simulation, if any.
pub static LEFT_OUT: OnceLock<&str> = OnceLock::new();

fn flags(scenario: &Scenario) -> Arc<Flags> {
    let off = LEFT_OUT.get().map(|name| format!("-{name},")).unwrap_or_default();
    let all = format!("--controllers={off}*,bootstrapsigner,tokencleaner");
    let args = Args::parse_from(["kube-controller-manager", "--kubeconfig=none", &all].iter().chain(scenario.flags));
    let mut flags = Flags::check(args, &controller_manager::controllers::names()).expect("valid flags");
    (scenario.configure)(&mut flags);
    Arc::new(flags)
}

/// Runs the controller manager. Sometimes it runs two: the first is stopped or killed, and the standby takes over.
pub async fn controllers(world: Arc<World>, connection: Arc<Connection>, token: CancellationToken) {
    static FLAGS: OnceLock<Arc<Flags>> = OnceLock::new();
    let flags = FLAGS.get_or_init(|| flags(world.scenario));
    let manager = |connection: Arc<Connection>| {
        let own = connection.client("kube-controller-manager");
        let accounts = Some(move |account: &str| connection.client(account));
        Manager::new(own, flags.clone(), &Health::new()).with_clock(clock::now).with_accounts(accounts)
    };
    if !(world.has_faults() && world.rng.percent(15)) {
        return manager(connection).run(token).await;
    }
    let (killed, stop) = (token.child_token(), token.child_token());
    let (first, second) = (manager(Connection::new(&world, &killed, world.rng.within(1..40))), manager(connection));
    let Some(standby) = second.start_standby(&token).await else { return };
    let stopping = async {
        sleep(world.rng.millis(2_000..15_000)).await;
        stop.cancel();
    };
    let stopped = killed.run_until_cancelled(futures::future::join(first.run(stop.clone()), stopping)).await;
    world.count(if stopped.is_some() { "leaders that handed over" } else { "leaders killed beside a standby" });
    killed.cancel();
    standby.run_as_leader(token).await;
}

pub async fn schedulers(world: Arc<World>, connection: Arc<Connection>, token: CancellationToken) {
    let client = connection.client("kube-scheduler");
    let config = Config::load(None, world.scenario.features()).expect("the defaults are valid");
    let health = Health::new();
    let names = config.profiles.iter().map(|profile| &*profile.scheduler_name);
    let writer = Arc::new(Writer::new(client.clone(), names, None));
    let core = Core::new(config.profiles, config.backoff, world.rng.next_u64(), Metrics::new(health.metrics()));
    let shared = Shared::new(core);
    let informers = scheduler::informers::start(&client, &shared, world.scenario.features(), &token);
    tokio::select! { () = informers.synced() => {}, () = token.cancelled() => return }
    scheduler::scheduler::run(shared, writer, token).await;
}

/// Waits until `unmet` returns nothing. On a timeout, the error is its last result.
pub async fn converge(limit: Duration, unmet: impl Fn() -> Vec<String>) -> Result<(), Vec<String>> {
    let deadline = tokio::time::Instant::now() + limit;
    loop {
        let missing = unmet();
        if missing.is_empty() {
            return Ok(());
        }
        if tokio::time::Instant::now() > deadline {
            return Err(missing);
        }
        sleep(Duration::from_secs(1)).await;
    }
}

//! A cluster in one thread: the real controllers and the real scheduler, with an API server and kubelets that are simulated.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::meta;
use clap::Parser;
use controller_manager::flags::{Args, Flags};
use controller_manager::manager::{self, Manager};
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
use crate::dice::Dice;
use crate::rules::{Api, Patch, of};
use crate::scenes::Scene;
use crate::server::Line;

pub type Figures = BTreeMap<String, u64>;

pub struct World {
    pub scene: &'static Scene,
    pub api: Mutex<Api>,
    pub dice: Dice,
    /// The kind whose watches are often far behind the others.
    pub laggard: usize,
    pub outage: OnceLock<Outage>,
    rough: AtomicBool,
    figures: Mutex<Figures>,
}

impl World {
    pub fn new(seed: u64) -> Arc<Self> {
        let (scene, dice) = (Scene::of(seed), Dice::new(!seed));
        let laggard = of(dice.pick(&Vec::from_iter(scene.kinds.split_whitespace())).expect("there are some"));
        Arc::new(Self {
            scene,
            laggard,
            api: Mutex::new(Api::new(seed)),
            dice,
            outage: OnceLock::new(),
            rough: AtomicBool::new(true),
            figures: Mutex::default(),
        })
    }

    /// Whether things go wrong.
    pub fn is_rough(&self) -> bool {
        self.rough.load(Ordering::Relaxed)
    }

    pub fn calm(&self) {
        self.rough.store(false, Ordering::Relaxed);
    }

    pub fn count(&self, what: &'static str) {
        *self.figures.lock().entry(what.to_owned()).or_default() += 1;
    }

    pub fn figures(&self) -> Figures {
        self.figures.lock().clone()
    }
}

/// What people do. An object that they name may have come or gone meanwhile; what they send is valid.
impl World {
    pub fn all(&self, plural: &str) -> Vec<Arc<Value>> {
        self.api.lock().store.list(of(plural)).cloned().collect()
    }

    pub fn any(&self, plural: &str) -> Option<Arc<Value>> {
        self.dice.pick(&self.all(plural)).cloned()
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
        F: Fn(Arc<World>, Arc<Line>, CancellationToken) -> Fut + Send + 'static,
        Fut: Future<Output = ()> + Send,
    {
        let world = world.clone();
        let task = tokio::spawn(async move {
            loop {
                let killed = CancellationToken::new();
                let writes = if world.is_rough() { world.dice.within(1..60) } else { 0 };
                killed
                    .run_until_cancelled(run(world.clone(), Line::new(&world, &killed, writes), killed.clone()))
                    .await;
                sleep(world.dice.millis(0..3_000)).await;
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

/// For the controller manager of this process's world, if that is to do without one.
pub static LEFT_OUT: OnceLock<&str> = OnceLock::new();

fn flags(scene: &Scene) -> Arc<Flags> {
    let off = LEFT_OUT.get().map(|name| format!("-{name},")).unwrap_or_default();
    let all = format!("--controllers={off}*,bootstrapsigner,tokencleaner");
    let args = Args::parse_from(["kube-controller-manager", "--kubeconfig=none", &all].iter().chain(scene.flags));
    let mut flags = Flags::check(args, &controller_manager::controllers::names()).expect("valid flags");
    (scene.equip)(&mut flags);
    Arc::new(flags)
}

/// Now and then two of them: one is stopped or killed, and the other, who has stood by, takes over.
pub async fn controllers(world: Arc<World>, line: Arc<Line>, token: CancellationToken) {
    static FLAGS: OnceLock<Arc<Flags>> = OnceLock::new();
    let flags = FLAGS.get_or_init(|| flags(world.scene));
    let manager = |line: Arc<Line>| {
        let own = line.client("kube-controller-manager");
        let accounts = Some(move |account: &str| line.client(account));
        Manager::new(own, flags.clone(), &Health::new()).with_clock(clock::now).with_accounts(accounts)
    };
    if !(world.is_rough() && world.dice.percent(15)) {
        return manager(line).run(token).await;
    }
    let (killed, stop) = (token.child_token(), token.child_token());
    let (first, second) = (manager(Line::new(&world, &killed, world.dice.within(1..40))), manager(line));
    let Some(standby) = second.stand_by(&token).await else { return };
    let stopping = async {
        sleep(world.dice.millis(2_000..15_000)).await;
        stop.cancel();
    };
    let stopped = killed.run_until_cancelled(futures::future::join(first.run(stop.clone()), stopping)).await;
    world.count(if stopped.is_some() { "leaders that handed over" } else { "leaders killed beside a standby" });
    killed.cancel();
    standby.take_over(token).await;
}

pub async fn schedulers(world: Arc<World>, line: Arc<Line>, token: CancellationToken) {
    let client = line.client("kube-scheduler");
    let config = Config::load(None, world.scene.features()).expect("the defaults are valid");
    let health = Health::new();
    let names = config.profiles.iter().map(|profile| &*profile.scheduler_name);
    let writer = Arc::new(Writer::new(client.clone(), names, None));
    let core = Core::new(config.profiles, config.backoff, world.dice.roll(), Metrics::new(health.metrics()));
    let shared = Shared::new(core);
    let informers = scheduler::informers::start(&client, &shared, world.scene.features(), &token);
    tokio::select! { () = informers.synced() => {}, () = token.cancelled() => return }
    scheduler::scheduler::run(shared, writer, token).await;
}

/// Waits until `holds` says nothing any more; what it said last if that takes too long.
pub async fn settles(limit: Duration, holds: impl Fn() -> Vec<String>) -> Result<(), Vec<String>> {
    let deadline = tokio::time::Instant::now() + limit;
    loop {
        let missing = holds();
        if missing.is_empty() {
            return Ok(());
        }
        if tokio::time::Instant::now() > deadline {
            return Err(missing);
        }
        sleep(Duration::from_secs(1)).await;
    }
}

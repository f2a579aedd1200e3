//! Builds the controllers, starts the informers, and runs everything until leadership ends.
//!
//! A standby keeps its caches and queues current, but runs no workers (docs/design/controllers.md).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::informer::LATEST_REVISION;
use client::kube::Client;
use client::leader::LeadershipDeadline;
use client::queue::Outcome;
use client::{Key, Recorder};
use controllers::autoscaler::replicas::CpuWarmUp;
use daemon::CancellationToken;
use daemon::clock::SteadyClock;
use daemon::health::Health;
use futures::future::{BoxFuture, FutureExt as _};
use jiff::Timestamp;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::autoscaler::{self, HpaController};
use crate::controllers::{Built, Row, Setup, TABLE};
use crate::discovery_loop::DiscoveryLoop;
use crate::executor::Executor;
use crate::expectations::Expectations;
use crate::flags::Flags;
use crate::garbage::Collector;
use crate::gauges::Gauges;
use crate::indexes::Indexes;
use crate::informers::{Caches, Informers};
use crate::names::{AUTOSCALER, GARBAGE_COLLECTOR, MIGRATOR, NAMESPACE};
use crate::namespace::{self, Namespaces};
use crate::object_counts::ObjectCounts;
use crate::samples::SampleRecorder;
use crate::storage_migration::{self, Migrator};
use crate::work::{Clock, ControllerRunner, Metrics, WorkQueue};

/// Keys of deleted objects accumulate in a standby's queues. The standby restarts with empty queues once they hold
/// twice their initial number of keys plus this many.
const MAX_STANDBY_QUEUE_GROWTH: usize = 100_000;
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the client of a ServiceAccount, given its name.
type AccountClientFactory = Box<dyn Fn(&str) -> Client + Send + Sync>;

pub struct Manager {
    client: Client,
    flags: Arc<Flags>,
    metrics: Metrics,
    samples: SampleRecorder,
    gauges: Gauges,
    wall_clock: fn() -> Timestamp,
    /// Whether the caches have synced at least once.
    has_synced: Arc<AtomicBool>,
    /// The controllers' ServiceAccount clients. Without them, all use the manager's client.
    accounts: Option<AccountClientFactory>,
    /// How long leadership is valid. Leader election extends it.
    pub tenure: LeadershipDeadline,
}

/// Controllers that are built but have no workers yet. Their caches are kept current until this is dropped.
pub struct StandbyControllers<'a> {
    manager: &'a Manager,
    caches: Caches,
    clock: Clock,
    pools: Vec<WorkerPool>,
    /// Workers of the controllers that read Secrets.
    secret_pools: Vec<WorkerPool>,
    /// Cancelled to stop leading, or to stop waiting for leadership.
    term: CancellationToken,
    watching: CancellationToken,
}

/// Starts the workers of a controller.
type WorkerPool = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

impl Manager {
    pub fn new(client: Client, flags: Arc<Flags>, health: &Health) -> Self {
        let metrics = Metrics::register(health.metrics());
        let samples = SampleRecorder::register(health.metrics());
        let gauges = Gauges::register(health.metrics(), flags.clone());
        let has_synced = Arc::new(AtomicBool::new(false));
        let seen = has_synced.clone();
        health.ready("informer-sync", move || {
            if seen.load(Ordering::Relaxed) { Ok(()) } else { Err("informer caches are not synced".into()) }
        });
        Self {
            has_synced,
            client,
            flags,
            metrics,
            samples,
            gauges,
            wall_clock: Timestamp::now,
            accounts: None,
            tenure: LeadershipDeadline::default(),
        }
    }

    /// Makes each controller use its own ServiceAccount.
    #[must_use]
    pub fn with_accounts(self, accounts: Option<impl Fn(&str) -> Client + Send + Sync + 'static>) -> Self {
        Self { accounts: accounts.map(|of| Box::new(of) as AccountClientFactory), ..self }
    }

    /// Replaces the system clock, for simulations.
    #[must_use]
    pub fn with_clock(self, wall_clock: fn() -> Timestamp) -> Self {
        Self { wall_clock, ..self }
    }

    /// Runs the controllers without leader election, until the token is cancelled. Requests in flight are completed.
    pub async fn run(&self, token: CancellationToken) {
        let mut revision = 0;
        while !token.is_cancelled()
            && let Some(standby) = self.start_standby(&token).await
        {
            standby.run_workers(std::mem::replace(&mut revision, LATEST_REVISION)).await;
        }
    }

    /// Starts the informers. Returns `None` if the token is cancelled first.
    pub async fn start_standby(&self, token: &CancellationToken) -> Option<StandbyControllers<'_>> {
        self.samples.mute(true);
        let (mut informers, term, watching) = (Informers::default(), token.child_token(), CancellationToken::new());
        let (client, rediscover) = (self.client.clone(), Arc::new(Notify::new()));
        let counted = Arc::new(ObjectCounts::new(client.clone(), rediscover.clone(), watching.clone()));
        let mut standby = StandbyControllers {
            manager: self,
            caches: informers.caches(),
            clock: term_clock(self.wall_clock, &term, &watching),
            pools: Vec::new(),
            secret_pools: Vec::new(),
            term,
            watching: watching.clone(),
        };
        let indexes = Indexes::new(&mut informers);
        standby.add_table_controllers(&mut informers, &indexes, &counted);
        standby.add_autoscalers(&mut informers, &indexes);
        standby.add_migrator(&mut informers);
        let emptied = standby.add_namespace_controller(&mut informers);
        let collector = standby.add_collector(&rediscover, emptied);
        if let Some(collector) = &collector {
            collector.share_informers(&mut informers);
        }
        let (pending, samples) = (informers.into_pending().enabled_by(self.flags.features()), self.samples.clone());
        token
            .run_until_cancelled(
                DiscoveryLoop { client, samples, pending, counted, collector, rediscover, watching }.start().boxed(),
            )
            .await?;
        let (caches, monitor) =
            (standby.caches.clone(), limit_standby_queues(self.metrics.clone(), standby.term_token()));
        let has_synced = self.has_synced.clone();
        let monitor = async move {
            caches.catch_up(0).await;
            has_synced.store(true, Ordering::Relaxed);
            monitor.await;
        };
        tokio::spawn(standby.watching.clone().run_until_cancelled_owned(monitor));
        Some(standby)
    }

    fn runs_gc(&self) -> bool {
        self.flags.enable_garbage_collector && self.flags.enables(GARBAGE_COLLECTOR.0, GARBAGE_COLLECTOR.1)
    }
}

impl StandbyControllers<'_> {
    /// Returns a token that is cancelled when this standby must be replaced.
    pub(crate) fn term_token(&self) -> CancellationToken {
        self.term.clone()
    }

    /// Like [`Manager::run`], but first waits until the caches have the previous leader's writes, to avoid duplicate
    /// pods.
    pub async fn run_as_leader(&self, leading: CancellationToken) {
        let end = self.term.run_until_cancelled(leading.cancelled()).map(|_| self.term.cancel());
        tokio::join!(self.run_workers(LATEST_REVISION), end);
    }

    async fn run_workers(&self, revision: u64) {
        self.manager.samples.mute(false);
        if self.term.run_until_cancelled(self.caches.catch_up(revision)).await.is_none() {
            return;
        }
        let _exported = self.manager.gauges.export(&self.caches);
        let mut tasks = JoinSet::from_iter(self.pools.iter().map(|pool| pool()));
        tracing::info!("controllers running");
        if self.term.run_until_cancelled(self.caches.catch_up_secrets(revision)).await.is_some() {
            tasks.extend(self.secret_pools.iter().map(|pool| pool()));
        }
        self.term.cancelled().await;
        while tasks.join_next().await.is_some() {}
    }

    fn executor(&self, component: &str, account: &str) -> Executor {
        let Manager { client: own, accounts, flags, .. } = self.manager;
        let accounts = accounts.as_ref().filter(|_| !account.is_empty());
        let client = accounts.map_or_else(|| own.clone(), |accounts| accounts(account));
        Executor::new(client.clone(), own.clone(), Recorder::new(client, component, None))
            .with_rate(flags.writes.rate())
            .while_leading(self.term_token(), self.manager.tenure.clone())
    }

    fn pool<T, Fut>(
        &self,
        work: WorkQueue,
        workers: usize,
        controller: Arc<T>,
        sync: fn(Arc<T>, Key) -> Fut,
    ) -> WorkerPool
    where
        T: Send + Sync + 'static,
        Fut: Future<Output = Outcome> + Send + 'static,
    {
        let term = self.term_token();
        Box::new(move || {
            let (work, term, controller) = (work.clone(), term.clone(), controller.clone());
            async move { work.run(workers, &term, move |key| sync(controller.clone(), key)).await }.boxed()
        })
    }

    fn add_table_controllers(&mut self, informers: &mut Informers, indexes: &Indexes, counted: &Arc<ObjectCounts>) {
        let Manager { flags, metrics, samples, .. } = self.manager;
        let (indexes, caches) = (indexes.clone(), self.caches.clone());
        let mut setup = Setup { informers, caches, indexes, flags, metrics, samples, counted };
        for row in TABLE.iter().filter(|row| flags.enables(row.name, row.alias)) {
            self.add_controller(row, (row.build)(&mut setup));
        }
    }

    fn add_controller(&mut self, row: &Row, built: Built) {
        let Built { work, workers, controller, reads_secrets, skips } = built;
        let runner = ControllerRunner {
            name: row.name,
            controller,
            skips,
            executor: self.executor(row.component, row.account),
            caches: self.caches.clone(),
            expectations: Expectations::default(),
            repeated_updates: Default::default(),
            failures: Default::default(),
            samples: self.manager.samples.clone(),
            clock: self.clock.clone(),
        };
        let pool = self.pool(work, workers, Arc::new(runner), ControllerRunner::sync);
        if reads_secrets { self.secret_pools.push(pool) } else { self.pools.push(pool) }
    }

    fn add_namespace_controller(&mut self, informers: &mut Informers) -> Option<namespace::Wake> {
        let (Manager { flags, metrics, .. }, clock) = (self.manager, self.clock.clone());
        flags.enables(NAMESPACE.0, NAMESPACE.1).then(|| {
            let work = WorkQueue::new("namespace", metrics);
            namespace::enqueue_on_change(informers, &self.caches, &work, clock.clone());
            let (executor, caches) = (self.executor(NAMESPACE.0, NAMESPACE.0), self.caches.clone());
            let namespaces = Arc::new(Namespaces {
                executor,
                caches,
                clock: clock.clone(),
                gc_reports_deletions: self.manager.runs_gc(),
            });
            self.pools.push(self.pool(work.clone(), flags.concurrent_namespace_syncs, namespaces, Namespaces::sync));
            namespace::deletion_handler(&self.caches, &work, clock)
        })
    }

    fn add_autoscalers(&mut self, informers: &mut Informers, indexes: &Indexes) {
        let Manager { flags, metrics, samples, .. } = self.manager;
        if !flags.enables(AUTOSCALER.0, AUTOSCALER.1) {
            return;
        }
        let work = WorkQueue::new("horizontalpodautoscaler", metrics);
        autoscaler::enqueue_on_change(informers, &work);
        let autoscalers = HpaController {
            executor: self.executor("horizontal-pod-autoscaler", "horizontal-pod-autoscaler"),
            caches: self.caches.clone(),
            labels: indexes.labels.clone(),
            period: flags.horizontal_pod_autoscaler_sync_period,
            tolerance: flags.horizontal_pod_autoscaler_tolerance,
            warm_up: CpuWarmUp {
                period: flags.horizontal_pod_autoscaler_cpu_initialization_period,
                readiness_delay: flags.horizontal_pod_autoscaler_initial_readiness_delay,
            },
            down_window: flags.horizontal_pod_autoscaler_downscale_stabilization,
            samples: samples.clone(),
            clock: self.clock.clone(),
            features: flags.features(),
            known: Default::default(),
        };
        let workers = flags.concurrent_horizontal_pod_autoscaler_syncs;
        self.pools.push(self.pool(work, workers, Arc::new(autoscalers), HpaController::sync));
    }

    fn add_migrator(&mut self, informers: &mut Informers) {
        let Manager { flags, metrics, .. } = self.manager;
        if flags.is_gated_off(MIGRATOR.0) || !flags.enables(MIGRATOR.0, MIGRATOR.1) {
            return;
        }
        let work = WorkQueue::new(MIGRATOR.0, metrics);
        storage_migration::enqueue_on_change(informers, &work);
        let migrator = Arc::new(Migrator::new(self.executor(MIGRATOR.0, MIGRATOR.0), self.clock.clone()));
        self.pools.push(self.pool(work, storage_migration::WORKERS, migrator, Migrator::sync));
    }

    fn add_collector(&mut self, rediscover: &Arc<Notify>, emptied: Option<namespace::Wake>) -> Option<Arc<Collector>> {
        self.manager.runs_gc().then(|| {
            let work = WorkQueue::new("garbage_collector_attempt_to_delete", &self.manager.metrics);
            let executor = self.executor(GARBAGE_COLLECTOR.0, "generic-garbage-collector");
            let collector = Collector::new(executor, work.clone(), rediscover.clone(), emptied);
            let pool = self.pool(work, self.manager.flags.concurrent_gc_syncs, collector.clone(), Collector::sync);
            let (term, lists) = (self.term_token(), collector.clone());
            self.pools.push(Box::new(move || {
                let (listed, work) = (term.clone().run_until_cancelled_owned(lists.clone().synced()), pool());
                listed.then(|_| work).boxed()
            }));
            collector
        })
    }
}

impl Drop for StandbyControllers<'_> {
    fn drop(&mut self) {
        self.watching.cancel();
    }
}

/// Returns the wall clock for one term, and ends the term when that clock is set.
///
/// Controllers remember times, such as when a node last reported. After a step forward they would evict every pod, and
/// after a step back they would wait for as long. The next term starts without those times, and syncs every object.
fn term_clock(wall: fn() -> Timestamp, term: &CancellationToken, watching: &CancellationToken) -> Clock {
    let (steady, term) = (SteadyClock::starting_at(wall()), term.clone());
    tokio::spawn(watching.clone().run_until_cancelled_owned(async move {
        steady.stepped(wall).await;
        tracing::warn!("the clock was set; restarting the controllers");
        term.cancel();
    }));
    // The step stays hidden until the term has ended.
    Arc::new(move || {
        let now = wall();
        if steady.has_stepped(now) { steady.now() } else { now }
    })
}

/// Ends the term of a standby whose queues have grown beyond [`MAX_STANDBY_QUEUE_GROWTH`]. Returns once workers run.
async fn limit_standby_queues(queues: Metrics, term: CancellationToken) {
    let mut first = None;
    loop {
        tokio::time::sleep(QUEUE_CHECK_INTERVAL).await;
        let Some(keys) = queues.standby_key_count() else { return };
        if keys > 2 * *first.get_or_insert(keys) + MAX_STANDBY_QUEUE_GROWTH {
            tracing::info!(keys, "standby work queues grew too large; restarting with empty queues");
            return term.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_queues_of_a_standby_are_bounded() {
        let (queues, term) = (Metrics::register(Health::new().metrics()), CancellationToken::new());
        let work = WorkQueue::new("job", &queues);
        tokio::spawn(limit_standby_queues(queues, term.clone()));
        for (keys, is_over) in [
            (0..10, false),
            (10..MAX_STANDBY_QUEUE_GROWTH + 20, false),
            (MAX_STANDBY_QUEUE_GROWTH..MAX_STANDBY_QUEUE_GROWTH + 21, true),
        ] {
            keys.for_each(|name| work.add(Key::new("", &name.to_string())));
            assert_eq!(tokio::time::timeout(2 * QUEUE_CHECK_INTERVAL, term.cancelled()).await.is_ok(), is_over);
        }
    }
}

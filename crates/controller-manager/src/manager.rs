//! Builds the controllers, starts the informers, and runs everything until leadership ends.

use std::sync::Arc;
use std::time::Duration;

use client::Recorder;
use client::kube::Client;
use controllers::autoscaler::replicas::WarmUp;
use controllers::metrics::DISCOVERY_ERRORS;
use daemon::CancellationToken;
use daemon::health::Health;
use jiff::Timestamp;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::autoscaler::{self, Autoscalers};
use crate::controllers::{AUTOSCALER, Built, GARBAGE_COLLECTOR, NAMESPACE, Row, Setup, TABLE};
use crate::counted::Counted;
use crate::discovery::{Discovered, discover};
use crate::executor::Executor;
use crate::expectations::Expectations;
use crate::flags::Flags;
use crate::garbage::Collector;
use crate::gauges::Gauges;
use crate::hand_over;
use crate::index::Indexes;
use crate::informers::{Caches, Informers, Pending, Started};
use crate::namespace::{self, Namespaces};
use crate::samples::Samples;
use crate::work::{Clock, Metrics, Runner, Work};

/// Discovery is asked again after this, doubling while nothing changes; a new CustomResourceDefinition asks at once.
const FIRST_RECHECK: Duration = Duration::from_secs(10);
const SHORTEST_RECHECK: Duration = Duration::from_secs(1);
const LONGEST_RECHECK: Duration = Duration::from_secs(300);

/// The client of a service account, by its name.
type Accounts = Box<dyn Fn(&str) -> Client + Send + Sync>;

pub struct Manager {
    client: Client,
    flags: Arc<Flags>,
    metrics: Metrics,
    samples: Samples,
    gauges: Gauges,
    clock: Clock,
    /// Whom the controllers write as, if not as the manager itself.
    accounts: Option<Accounts>,
}

/// Controllers that are ready to begin, and caches of which they have not heard yet.
pub struct Standby {
    watches: Watches,
    listed: Vec<Started>,
    pending: Pending,
    discovered: Discovered,
    rediscover: Arc<Notify>,
    counted: Arc<Counted>,
    built: Vec<(&'static Row, Built)>,
    namespaces: Option<(Work, Arc<Namespaces>)>,
    autoscalers: Option<(Work, Arc<Autoscalers>)>,
}

/// The caches are kept current until this is dropped.
struct Watches {
    caches: Caches,
    /// A revision of the store.
    begun_after: u64,
    token: CancellationToken,
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.token.cancel();
    }
}

/// All controllers by name and alias.
pub fn names() -> Vec<(&'static str, &'static str)> {
    TABLE.iter().map(|row| (row.name, row.alias)).chain([NAMESPACE, GARBAGE_COLLECTOR, AUTOSCALER]).collect()
}

impl Manager {
    pub fn new(client: Client, flags: Arc<Flags>, health: &Health) -> Self {
        let metrics = Metrics::register(health.metrics());
        let samples = Samples::register(health.metrics());
        let gauges = Gauges::register(health.metrics(), flags.clone());
        Self { client, flags, metrics, samples, gauges, clock: Timestamp::now, accounts: None }
    }

    /// Has each controller write as a service account of its own.
    #[must_use]
    pub fn with_accounts(self, accounts: Option<impl Fn(&str) -> Client + Send + Sync + 'static>) -> Self {
        Self { accounts: accounts.map(|of| Box::new(of) as Accounts), ..self }
    }

    /// What the controllers take for the time; a simulation has its own.
    #[must_use]
    pub fn with_clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }

    fn executor(&self, component: &str, account: &str) -> Executor {
        let accounts = self.accounts.as_ref().filter(|_| !account.is_empty());
        let client = accounts.map_or_else(|| self.client.clone(), |accounts| accounts(account));
        Executor::new(client.clone(), self.client.clone(), Recorder::new(client, component, None))
            .with_rate(self.flags.writes.rate())
    }

    /// Works until the token is cancelled; what is under way is completed.
    pub async fn run(&self, token: CancellationToken) {
        if let Some(standby) = self.stand_by(&token).await {
            self.work(standby, token).await;
        }
    }

    /// Begins to fill the caches. `None` if the token is cancelled first.
    pub async fn stand_by(&self, token: &CancellationToken) -> Option<Standby> {
        let (mut informers, watching) = (Informers::default(), CancellationToken::new());
        let indexes = Indexes::follow(&mut informers);
        let caches = informers.caches();
        let rediscover = Arc::new(Notify::new());
        let counted = Arc::new(Counted::new(self.client.clone(), rediscover.clone(), watching.clone()));
        let built = self.build(&mut informers, &caches, &indexes, &counted);
        let namespaces = self.build_namespaces(&mut informers, &caches);
        let autoscalers = self.build_autoscalers(&mut informers, &caches);
        let pending = informers.into_pending();
        let discovered = self.first_discovery(&pending.groups(), token).await?;
        let begun_after = hand_over::revision(&self.client).await;
        let listed = pending.watch_served(|kind| discovered.serves(kind), &self.client, &watching);
        let watches = Watches { caches, begun_after, token: watching };
        Some(Standby { watches, listed, pending, discovered, rediscover, counted, built, namespaces, autoscalers })
    }

    /// As [`Manager::run`], after a leader who has left that note; returns the one for the next.
    pub async fn take_over(&self, standby: Standby, note: Option<String>, token: CancellationToken) -> Option<String> {
        if hand_over::is_caught_up(&standby.watches.caches, standby.watches.begun_after, note.as_deref()).await {
            tracing::info!("taking over with the caches that are there");
            return self.work(standby, token).await;
        }
        drop(standby);
        self.work(self.stand_by(&token).await?, token).await
    }

    async fn work(&self, standby: Standby, token: CancellationToken) -> Option<String> {
        let Standby { watches, listed, mut pending, discovered, rediscover, counted, built, namespaces, autoscalers } =
            standby;
        let (ours, client, watching) = (pending.groups(), self.client.clone(), watches.token.clone());
        // In a large cluster this takes long, and the Lease is renewed meanwhile.
        let told = tokio::spawn(async move {
            let mut tell = || pending.start_served(|kind| discovered.serves(kind), &client, &watching);
            match Handle::current().runtime_flavor() {
                RuntimeFlavor::MultiThread => tokio::task::block_in_place(tell),
                _ => tell(),
            }
            (pending, discovered)
        });
        let (pending, discovered) = told.await.expect("handlers do not panic");
        tracing::info!(informers = listed.len(), not_served = ?pending.kinds(), "informers started");
        token.run_until_cancelled(futures::future::join_all(listed)).await?;
        let _shown = self.gauges.show(&watches.caches);
        counted.follow(&discovered);
        let mut tasks = JoinSet::new();
        let runners = self.spawn_all(built, &watches.caches, &token, &mut tasks);
        let emptied = namespaces.as_ref().map(|(work, _)| namespace::waking(&watches.caches, work, self.clock));
        if let Some((work, namespaces)) = namespaces {
            let (workers, token) = (self.flags.concurrent_namespace_syncs, token.clone());
            tasks.spawn(async move { work.run(workers, &token, move |key| namespaces.clone().sync(key)).await });
        }
        if let Some((work, autoscalers)) = autoscalers {
            let (workers, token) = (self.flags.concurrent_horizontal_pod_autoscaler_syncs, token.clone());
            tasks.spawn(async move { work.run(workers, &token, move |key| autoscalers.clone().sync(key)).await });
        }
        tracing::info!("controllers running");
        let discovering = async {
            // Kinds may have come while this one stood by, and the collector must know of all dependents.
            let Some(discovered) = self.first_discovery(&ours, &token).await else { return };
            counted.follow(&discovered);
            let collector = self.build_collector(&rediscover, emptied);
            if let Some(collector) = collector.clone() {
                collector.follow(discovered.clone(), &token);
                tasks.spawn(collect(collector, self.flags.concurrent_gc_syncs, token.clone()));
            }
            recheck(self, (pending, discovered), counted, collector, rediscover, watches.token.clone()).await;
        };
        token.run_until_cancelled(discovering).await;
        while tasks.join_next().await.is_some() {}
        hand_over::note(&runners, &watches.caches).await
    }

    fn build(
        &self,
        informers: &mut Informers,
        caches: &Caches,
        indexes: &Indexes,
        counted: &Arc<Counted>,
    ) -> Vec<(&'static Row, Built)> {
        let mut setup = Setup {
            informers,
            caches: caches.clone(),
            indexes: indexes.clone(),
            flags: &self.flags,
            metrics: &self.metrics,
            samples: &self.samples,
            counted,
        };
        let enabled = TABLE.iter().filter(|row| self.flags.enables(row.name, row.alias));
        enabled.map(|row| (row, (row.build)(&mut setup))).collect()
    }

    fn build_namespaces(&self, informers: &mut Informers, caches: &Caches) -> Option<(Work, Arc<Namespaces>)> {
        self.flags.enables(NAMESPACE.0, NAMESPACE.1).then(|| {
            let work = Work::new("namespace", &self.metrics);
            namespace::watch(informers, caches, &work, self.clock);
            let executor = self.executor(NAMESPACE.0, NAMESPACE.0);
            (
                work,
                Arc::new(Namespaces { executor, caches: caches.clone(), clock: self.clock, is_told: self.collects() }),
            )
        })
    }

    fn build_autoscalers(&self, informers: &mut Informers, caches: &Caches) -> Option<(Work, Arc<Autoscalers>)> {
        self.flags.enables(AUTOSCALER.0, AUTOSCALER.1).then(|| {
            let work = Work::new("horizontalpodautoscaler", &self.metrics);
            autoscaler::watch(informers, &work);
            let autoscalers = Autoscalers {
                executor: self.executor("horizontal-pod-autoscaler", "horizontal-pod-autoscaler"),
                caches: caches.clone(),
                period: self.flags.horizontal_pod_autoscaler_sync_period,
                tolerance: self.flags.horizontal_pod_autoscaler_tolerance,
                warm_up: WarmUp {
                    period: self.flags.horizontal_pod_autoscaler_cpu_initialization_period,
                    readiness_delay: self.flags.horizontal_pod_autoscaler_initial_readiness_delay,
                },
                down_window: self.flags.horizontal_pod_autoscaler_downscale_stabilization,
                samples: self.samples.clone(),
                clock: self.clock,
                known: Default::default(),
            };
            (work, Arc::new(autoscalers))
        })
    }

    fn collects(&self) -> bool {
        self.flags.enable_garbage_collector && self.flags.enables(GARBAGE_COLLECTOR.0, GARBAGE_COLLECTOR.1)
    }

    fn build_collector(&self, rediscover: &Arc<Notify>, emptied: Option<namespace::Wake>) -> Option<Arc<Collector>> {
        self.collects().then(|| {
            let work = Work::new("garbage_collector_attempt_to_delete", &self.metrics);
            Collector::new(
                self.executor(GARBAGE_COLLECTOR.0, "generic-garbage-collector"),
                work,
                rediscover.clone(),
                emptied,
            )
        })
    }

    fn spawn_all(
        &self,
        built: Vec<(&'static Row, Built)>,
        caches: &Caches,
        token: &CancellationToken,
        tasks: &mut JoinSet<()>,
    ) -> Vec<Arc<Runner>> {
        let mut runners = Vec::new();
        for (row, Built { work, workers, controller }) in built {
            let runner = Arc::new(Runner {
                name: row.name,
                controller,
                executor: self.executor(row.component, row.account),
                caches: caches.clone(),
                expectations: Expectations::default(),
                failures: Default::default(),
                samples: self.samples.clone(),
                clock: self.clock,
            });
            runners.push(runner.clone());
            let token = token.clone();
            tasks.spawn(async move {
                let sync = move |key| {
                    let runner = runner.clone();
                    async move { runner.sync(key).await }
                };
                work.run(workers, &token, sync).await;
            });
        }
        runners
    }

    /// The API server may not be there yet, or not answer for a group of ours: with an empty cache in place of it,
    /// everything would be taken for gone.
    async fn first_discovery(&self, ours: &[String], token: &CancellationToken) -> Option<Discovered> {
        let mut wait = Duration::from_millis(100);
        loop {
            match discover(&self.client).await {
                Ok(discovered) if !ours.iter().any(|group| discovered.unknown.contains(group)) => {
                    return Some(discovered);
                }
                Ok(discovered) => tracing::warn!(errors = ?discovered.errors, "not all is discovered; will try again"),
                Err(error) => tracing::warn!(%error, "cannot discover the API; will try again"),
            }
            tokio::select! { () = token.cancelled() => return None, () = tokio::time::sleep(wait) => {} }
            wait = (wait * 2).min(FIRST_RECHECK);
        }
    }
}

async fn collect(collector: Arc<Collector>, workers: usize, token: CancellationToken) {
    tokio::select! { () = collector.synced() => {}, () = token.cancelled() => return }
    let work = collector.work().clone();
    work.run(workers, &token, move |uid| collector.clone().sync(uid)).await;
}

/// Starts what was not served at first, and has new kinds collected.
async fn recheck(
    Manager { client, samples, .. }: &Manager,
    (mut pending, mut known): (Pending, Discovered),
    counted: Arc<Counted>,
    collector: Option<Arc<Collector>>,
    rediscover: Arc<Notify>,
    token: CancellationToken,
) {
    let mut wait = FIRST_RECHECK;
    loop {
        tokio::select! {
            () = rediscover.notified() => wait = FIRST_RECHECK,
            () = tokio::time::sleep(wait) => wait = (wait * 2).min(LONGEST_RECHECK),
        }
        let outcome = discover(client).await;
        samples.take(&DISCOVERY_ERRORS.of(!outcome.as_ref().is_ok_and(|found| found.errors.is_empty())));
        let discovered = match outcome {
            Ok(discovered) => discovered.recalling(&known),
            Err(error) => {
                tracing::debug!(%error, "cannot discover the API");
                continue;
            }
        };
        if discovered.kinds.len() != known.kinds.len() {
            wait = FIRST_RECHECK;
        }
        known.clone_from(&discovered);
        pending.start_served(|kind| discovered.serves(kind), client, &token);
        counted.follow(&discovered);
        if let Some(collector) = &collector {
            collector.follow(discovered, &token);
        }
        tokio::time::sleep(SHORTEST_RECHECK).await;
    }
}

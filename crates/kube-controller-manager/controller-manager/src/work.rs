//! Runs a controller: a queue of keys, workers that plan and execute, and the metrics of both.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::kube::Client;
use client::kube::api::{Api, ListParams};
use client::queue::Outcome;
use client::{Change, Key, Queue};
use controllers::meta::Meta;
use controllers::metrics::{Metric, Sample};
use controllers::plan::Op;
use controllers::selector::Labels;
use controllers::{Failure, Plan};
use daemon::CancellationToken;
use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::executor::{Error, Executor};
use crate::expectations::Expectations;
use crate::informers::{Cache, Caches, Object, Source};
use crate::repeated_updates::RepeatedUpdates;
use crate::samples::SampleRecorder;

/// When to retry a key whose writes are not in the caches yet. Their watch events usually queue it sooner.
const CACHE_WAIT_DELAY: Duration = Duration::from_secs(1);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);
/// When all regular workers are busy, up to this many extra workers serve the namespaces that have no worker.
const SPARE_WORKERS: usize = 16;
/// Replacements for blocked workers. Writes can hang in this many namespaces without stalling the others.
const TEMPORARY_WORKERS: usize = 256;

/// Returns the current time.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// A controller that decides with a pure `plan` function.
pub trait Controller: Send + Sync + 'static {
    fn plan(&self, key: &Key, failure: Option<&Failure>, now: Timestamp) -> Plan;

    /// Fetches the uncached data that the next plan for a key needs.
    fn prefetch<'a>(&'a self, _key: &'a Key, _client: &'a Client) -> Option<BoxFuture<'a, ()>> {
        None
    }

    /// Confirms a plan with the API server. Use it before an irreversible write that would be wrong if a cache lacked
    /// an object.
    fn confirm_plan(&self, _key: &Key, _plan: &Plan, _client: &Client) -> Option<BoxFuture<'static, bool>> {
        None
    }

    /// Whether [`Self::confirm_plan`] gets the manager's client, because the controller's role lacks list permission.
    fn confirms_as_manager(&self) -> bool {
        false
    }

    /// Called after a plan was executed, with whether all its writes succeeded.
    fn after_execute(&self, _key: &Key, _is_done: bool) {}

    /// Returns the metric samples for an executed plan. `code` is 200, or the HTTP status of its failure.
    fn samples(&self, _key: &Key, _plan: &Plan, _code: u16, _took: Duration) -> Vec<Sample> {
        Vec::new()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabel {
    name: &'static str,
}

/// The `workqueue_*` metrics of all queues, under upstream's names.
#[derive(Clone)]
pub struct Metrics {
    adds: Family<QueueLabel, Counter>,
    retries: Family<QueueLabel, Counter>,
    duration: Family<QueueLabel, Histogram, fn() -> Histogram>,
    waited: Family<QueueLabel, Histogram, fn() -> Histogram>,
    queues: Queues,
}

impl Metrics {
    pub fn register(metrics: &daemon::metrics::Metrics) -> Self {
        let buckets: fn() -> Histogram = || Histogram::new(exponential_buckets(1e-8, 10.0, 10));
        let this = Self {
            adds: Family::default(),
            retries: Family::default(),
            duration: Family::new_with_constructor(buckets),
            waited: Family::new_with_constructor(buckets),
            queues: Queues::default(),
        };
        metrics.register(|registry| {
            registry.register("workqueue_adds", "Number of items added to the workqueue", this.adds.clone());
            registry.register("workqueue_retries", "Number of retries handled by the workqueue", this.retries.clone());
            registry.register(
                "workqueue_work_duration_seconds",
                "Seconds taken to process a workqueue item",
                this.duration.clone(),
            );
            registry.register(
                "workqueue_queue_duration_seconds",
                "Seconds an item waited in the workqueue",
                this.waited.clone(),
            );
            registry.register_collector(Box::new(this.queues.clone()));
        });
        this
    }

    /// Returns the number of keys in all queues, or `None` once workers have started.
    pub fn standby_key_count(&self) -> Option<usize> {
        self.queues.0.lock().values().map(Queue::backlog_len).sum()
    }
}

/// The work queues by name. Their gauges are computed on each scrape.
#[derive(Clone, Debug, Default)]
struct Queues(Arc<Mutex<BTreeMap<&'static str, Queue<Key>>>>);

type QueueGauge = (&'static str, &'static str, fn(&Queue<Key>) -> f64);

const QUEUE_GAUGES: [QueueGauge; 3] = [
    ("workqueue_depth", "Current depth of the workqueue", |queue| queue.depth() as f64),
    ("workqueue_unfinished_work_seconds", "Total seconds spent on items still in progress", |queue| {
        queue.active_durations().iter().sum::<Duration>().as_secs_f64()
    }),
    ("workqueue_longest_running_processor_seconds", "Seconds spent on the oldest item in progress", |queue| {
        queue.active_durations().into_iter().max().unwrap_or_default().as_secs_f64()
    }),
];

impl Collector for Queues {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        for (metric, help, read) in QUEUE_GAUGES {
            let mut family = encoder.encode_descriptor(metric, help, None, MetricType::Gauge)?;
            for (name, queue) in self.0.lock().iter() {
                ConstGauge::new(read(queue)).encode(family.encode_family(&QueueLabel { name })?)?;
            }
        }
        Ok(())
    }
}

/// A work queue that is fair between namespaces, with its metrics. Cheap to clone.
#[derive(Clone)]
pub struct WorkQueue {
    pub queue: Queue<Key>,
    adds: Counter,
    retries: Counter,
    duration: Histogram,
    waited: Histogram,
}

impl WorkQueue {
    pub fn new(name: &'static str, metrics: &Metrics) -> Self {
        let queue = Queue::with_fair_lanes(|key: &Key| &key.namespace).with_startup_backlog();
        metrics.queues.0.lock().insert(name, queue.clone());
        let name = QueueLabel { name };
        Self {
            queue,
            adds: metrics.adds.get_or_create_owned(&name),
            retries: metrics.retries.get_or_create_owned(&name),
            duration: metrics.duration.get_or_create_owned(&name),
            waited: metrics.waited.get_or_create_owned(&name),
        }
    }

    pub fn add(&self, key: Key) {
        self.adds.inc();
        self.queue.add(key);
    }

    pub fn add_each<K: Object>(&self, objects: &[Arc<K>]) {
        objects.iter().for_each(|object| self.add(Key::of(object.as_ref())));
    }

    pub fn add_after(&self, key: Key, delay: Duration) {
        self.adds.inc();
        self.queue.add_after(key, delay);
    }

    /// Runs workers until the token is cancelled. Namespaces share `workers` tasks, and one that has none while all are
    /// busy gets a spare. With `workers` of 1 there are no spares, because the controller may rely on serial syncs.
    pub async fn run<F, Fut>(&self, workers: usize, token: &CancellationToken, sync: F)
    where
        F: Fn(Key) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Outcome> + Send,
    {
        let this = self.clone();
        let timed = move |key: Key| {
            let (this, sync) = (this.clone(), sync.clone());
            async move {
                this.waited.observe(this.queue.time_in_queue(&key).unwrap_or_default().as_secs_f64());
                let started = Instant::now();
                let outcome = sync(key).await;
                this.duration.observe(started.elapsed().as_secs_f64());
                if matches!(outcome, Outcome::Retry | Outcome::RetryWithin(_)) {
                    this.retries.inc();
                }
                outcome
            }
        };
        self.queue.limit_workers_per_lane(workers);
        self.queue.replace_blocked_workers(if workers > 1 { TEMPORARY_WORKERS } else { 0 });
        self.queue.run(if workers > 1 { workers + SPARE_WORKERS } else { workers }, token, timed).await;
    }

    /// Queues an object whenever it changes.
    pub fn enqueue_on_change<K: Object>(&self, source: &mut Source<K>) {
        let work = self.clone();
        source.on_change(move |change| work.add(Key::of(change.object().as_ref())));
    }

    /// Queues a changed object if `is_relevant` is true for it.
    pub fn enqueue_if<K: Object>(&self, source: &mut Source<K>, is_relevant: fn(&K) -> bool) {
        let work = self.clone();
        source.on_change(move |change| {
            if is_relevant(change.object()) {
                work.add(Key::of(change.object().as_ref()));
            }
        });
    }

    /// Queues the controller, of kind `O`, of a changed object. If the controller changed, queues the old one too.
    pub fn enqueue_owner<O: Object, K: Object>(&self, source: &mut Source<K>) {
        let work = self.clone();
        source.on_change(move |change| {
            let new = owner_key::<O, K>(change.object());
            if let Change::Updated { old, .. } = change
                && let Some(old) = owner_key::<O, K>(old)
                && Some(&old) != new.as_ref()
            {
                work.add(old);
            }
            new.into_iter().for_each(|key| work.add(key));
        });
    }

    /// Queues the possible adopters of an orphan that is new, or whose labels or owners changed.
    pub fn enqueue_adopters<K: Object>(
        &self,
        source: &mut Source<K>,
        adopters: impl Fn(&K) -> Vec<Key> + Send + Sync + 'static,
    ) {
        let work = self.clone();
        source.on_change(move |change| {
            let object = change.object();
            let changed = match change {
                Change::Added(_) => true,
                Change::Updated { old, new } => {
                    old.meta().labels != new.meta().labels || old.meta().owner_references != new.meta().owner_references
                }
                Change::Deleted(_) => false,
            };
            if changed && object.controller().is_none() {
                adopters(object).into_iter().for_each(|key| work.add(key));
            }
        });
    }
}

/// Returns the function for [`WorkQueue::enqueue_adopters`] that finds the `owners` that select an orphan.
pub fn adopters<O: Object, K: Object>(
    owners: &Cache<O>,
    selects: fn(&O, Option<&Labels>) -> bool,
) -> impl Fn(&K) -> Vec<Key> + use<O, K> {
    let owners = owners.clone();
    move |orphan| {
        let (all, labels) = (owners.list_in(orphan.namespace()), Meta::meta(orphan).labels.as_ref());
        all.iter().filter(|owner| selects(owner, labels)).map(|owner| Key::of(owner.as_ref())).collect()
    }
}

/// Lists objects from the API server, and returns whether `uses` is false for all. For [`Controller::confirm_plan`].
pub async fn is_unused<K: Object>(all: Api<K>, mut uses: impl FnMut(&K) -> bool) -> bool {
    let mut page = ListParams::default().limit(500);
    while let Ok(list) = all.list(&page).await.inspect_err(
        |error| tracing::warn!(%error, "failed to list {}s to check whether an object is still in use", K::KIND),
    ) {
        let is_confirmed = !list.items.iter().any(&mut uses);
        page.continue_token = list.metadata.continue_.filter(|token| is_confirmed && !token.is_empty());
        if page.continue_token.is_none() {
            return is_confirmed;
        }
    }
    false
}

/// Returns the key of the object's controller, if that has the kind `O`.
pub fn owner_key<O: Object, K: Object>(object: &K) -> Option<Key> {
    let owner = object.controller()?;
    let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
    (owner.kind == O::KIND && group == O::GROUP).then(|| Key::new(object.namespace(), &owner.name))
}

/// Plans and executes for the keys of one controller.
pub struct ControllerRunner {
    pub name: &'static str,
    pub controller: Arc<dyn Controller>,
    pub skips: Option<&'static Metric>,
    pub executor: Executor,
    pub caches: Caches,
    pub expectations: Expectations,
    pub repeated_updates: RepeatedUpdates,
    pub failures: Mutex<HashMap<Key, Failure>>,
    pub clock: Clock,
    pub samples: SampleRecorder,
}

impl ControllerRunner {
    pub async fn sync(self: Arc<Self>, key: Key) -> Outcome {
        if !self.expectations.satisfied(&key, |write| self.caches.has_observed(write)) {
            self.count_stale_skip(&key);
            return Outcome::After(CACHE_WAIT_DELAY);
        }
        if let Some(reads) = self.controller.prefetch(&key, self.executor.client()) {
            reads.await;
        }
        let failure = self.failures.lock().get(&key).cloned();
        let started = Instant::now();
        let mut plan = self.controller.plan(&key, failure.as_ref(), (self.clock)());
        self.repeated_updates.drop_repeats(&key, &mut plan.ops);
        let reader =
            if self.controller.confirms_as_manager() { self.executor.list_client() } else { self.executor.client() };
        if let Some(is_confirmed) = self.controller.confirm_plan(&key, &plan, reader)
            && tokio::time::timeout(CONFIRM_TIMEOUT, is_confirmed).await != Ok(true)
        {
            return Outcome::Retry;
        }
        let done = self.executor.execute(&plan).await;
        self.controller.after_execute(&key, done.error.is_none());
        let samples =
            self.controller.samples(&key, &plan, done.error.as_ref().map_or(200, Error::code), started.elapsed());
        done.samples.iter().chain(&samples).for_each(|sample| self.samples.record(sample));
        let creates = plan.ops.iter().any(Op::is_create);
        // Sync again after a create, because an object that is deleted before the next relist causes no event. An
        // update that a webhook has undone is already visible in the cache, and needs no requeue.
        if done.error.is_none() && done.written.iter().any(|write| creates || !self.caches.has_observed(write)) {
            plan.requeue(CACHE_WAIT_DELAY);
        }
        self.repeated_updates.record_sent(&key, &plan.ops, &done.written);
        self.expectations.expect(&key, done.written);
        match done.error {
            None => {
                self.failures.lock().remove(&key);
                plan.requeue_after.map_or(Outcome::Done, Outcome::After)
            }
            Some(error) => match (self.handle_error(key, &error), plan.requeue_after) {
                (Outcome::Retry, Some(due)) => Outcome::RetryWithin(due.max(CACHE_WAIT_DELAY)),
                (outcome, due) => due.map_or(outcome, Outcome::After),
            },
        }
    }

    fn count_stale_skip(&self, key: &Key) {
        if let Some(skips) = self.skips
            && let Some(kind) = self.expectations.first_awaited_kind(key)
        {
            self.samples.record(&skips.of(1).with("group", &kind.group).with("resource", &kind.plural));
        }
    }

    fn handle_error(&self, key: Key, error: &Error) -> Outcome {
        if error.is_permanent() {
            return Outcome::Done;
        }
        match error {
            // These errors occur in normal operation. A requester that lacks a permission may get it later.
            Error::Conflict { .. }
            | Error::OwnerGone { .. }
            | Error::UnexpectedlyPresent { .. }
            | Error::NotPermitted { .. } => {
                tracing::debug!(controller = self.name, %key, %error, "controller sync failed; will retry");
            }
            _ => {
                let cause = std::error::Error::source(error).map(ToString::to_string);
                tracing::warn!(controller = self.name, %key, error = error.to_string(), cause, "controller sync failed");
            }
        }
        if let Some(failure) = error.failure() {
            self.failures.lock().insert(key, failure);
        }
        Outcome::Retry
    }
}

//! API Priority and Fairness. Every request belongs to a flow of some priority level, and waits if that level has no
//! free seat. A request that waits too long or finds its queue full is rejected with 429.

mod classify;
pub mod defaults;
pub mod mandatory;
pub mod metrics;
mod report;
mod seats;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::ApiError;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::metrics::GaugeGuard;
use apiserver_model::user::User;
use arc_swap::ArcSwap;
use http::HeaderValue;
use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::classify::Schema;
use self::metrics::{FlowLabels, FlowMetrics};
use self::seats::{Limits, Queuing, SeatDecision, Seats};

pub use self::mandatory::check_mandatory;
pub use self::report::SeatLimits;

/// A list takes one more seat for each this many objects.
const OBJECTS_PER_SEAT: usize = 100;
const MAX_SEATS_PER_REQUEST: usize = 10;
/// A request waits for a seat for at most this fraction (1/N) of its timeout.
const WAIT_TIMEOUT_DIVISOR: u32 = 4;
/// Requests that may wait for slow webhooks without a seat, as a multiple of the total number of seats.
const PARKED_PER_SEAT: usize = 4;

pub struct FlowController {
    total: usize,
    parked: Arc<Semaphore>,
    config: ArcSwap<Config>,
    seats: Mutex<Seats<u64>>,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
    next: std::sync::atomic::AtomicU64,
}

#[derive(Default)]
struct Config {
    schemas: Vec<Schema>,
    levels: BTreeMap<String, Level>,
}

struct Level {
    uid: String,
    /// `None` for an exempt level, whose requests never wait.
    limits: Option<Limits>,
}

/// The FlowSchema and priority level of a request, for the response headers.
#[derive(Clone, Debug)]
pub struct Classification {
    pub schema_uid: HeaderValue,
    pub level_uid: HeaderValue,
}

/// The seats of a running request, released on drop.
pub struct Seat {
    flow: Arc<FlowController>,
    level: String,
    hash: u64,
    width: usize,
    acquired_at: Instant,
    _counted: [GaugeGuard; 2],
}

impl Seat {
    /// Takes a permit to wait for a slow webhook without a seat. Returns `None` if too many requests already do that.
    pub(crate) fn try_reserve_webhook_wait(&self) -> Option<OwnedSemaphorePermit> {
        self.flow.parked.clone().try_acquire_owned().ok()
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut seats = self.flow.seats.lock();
        seats.charge_seat_time(&self.level, self.hash, self.width, self.acquired_at.elapsed());
        let started = seats.release(&self.level, self.width);
        drop(seats);
        self.flow.wake_dispatched(started);
    }
}

impl FlowController {
    /// `total` is the number of seats of all priority levels together.
    pub fn new(total: usize) -> Arc<Self> {
        Arc::new(Self {
            total,
            parked: Arc::new(Semaphore::new(total.saturating_mul(PARKED_PER_SEAT).min(Semaphore::MAX_PERMITS))),
            config: ArcSwap::default(),
            seats: Mutex::new(Seats::new(total)),
            waiting: Mutex::default(),
            next: std::sync::atomic::AtomicU64::new(0),
        })
    }

    /// Replaces the FlowSchemas and priority levels in effect.
    pub fn configure(&self, schemas: Vec<FlowSchema>, levels: Vec<PriorityLevelConfiguration>) {
        let shares: i64 = levels.iter().map(|level| i64::from(shares(level))).sum();
        let levels: BTreeMap<String, Level> = levels
            .into_iter()
            .map(|level| {
                let limits = limits(&level, self.total, shares.max(1));
                let uid = level.metadata.uid.unwrap_or_default();
                (level.metadata.name.unwrap_or_default(), Level { uid, limits })
            })
            .collect();
        let limits = levels.iter().filter_map(|(name, level)| Some((name.clone(), level.limits.clone()?)));
        let started = self.seats.lock().configure(limits.collect());
        self.wake_dispatched(started);
        self.config.store(Arc::new(Config { schemas: classify::sorted_schemas(schemas), levels }));
    }

    /// Waits for a seat; logs and other streams need none. Also returns the request's classification, even if it is
    /// rejected.
    pub async fn classify_and_admit(
        self: &Arc<Self>,
        user: &User,
        info: &RequestInfo,
        objects: usize,
        timeout: Duration,
        metrics: &FlowMetrics,
    ) -> (Option<Classification>, Result<Option<Seat>, ApiError>) {
        let config = self.config.load_full();
        // A FlowSchema whose priority level does not exist is skipped.
        let mut matching = config.schemas.iter().filter(|schema| schema.matches(user, info));
        let Some((schema, level)) = matching.find_map(|schema| Some((schema, config.levels.get(&schema.level)?)))
        else {
            // Requests are not limited until the configuration has loaded.
            return (None, Ok(None));
        };
        let header = |uid: &str| HeaderValue::from_str(uid).expect("a uid is a valid header value");
        let classified = Classification { schema_uid: header(&schema.uid), level_uid: header(&level.uid) };
        let labels = FlowLabels { priority_level: schema.level.clone(), flow_schema: schema.name.clone() };
        let Some(limits) = level.limits.as_ref().filter(|_| info.verb == "watch" || !info.is_long_running()) else {
            metrics.dispatched(&labels);
            return (Some(classified), Ok(None));
        };
        let width = seats_needed(info, objects).min(limits.seats.max(1));
        let entered = self
            .acquire_seat(labels, schema.flow_hash(user, info), width, timeout / WAIT_TIMEOUT_DIVISOR, metrics)
            .await;
        (Some(classified), entered.map(Some))
    }

    async fn acquire_seat(
        self: &Arc<Self>,
        labels: FlowLabels,
        flow: u64,
        width: usize,
        patience: Duration,
        metrics: &FlowMetrics,
    ) -> Result<Seat, ApiError> {
        let id = self.next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let (came, (sender, started)) = (Instant::now(), oneshot::channel());
        // The ticket and its sender are both registered before the seats are unlocked, so a dispatched ticket always
        // has a sender.
        let offer = {
            let mut seats = self.seats.lock();
            let offer = seats.request_seats(&labels.priority_level, flow, width, || id);
            if offer == SeatDecision::Wait {
                self.waiting.lock().insert(id, sender);
            }
            offer
        };
        let refused = |reason: &str| {
            metrics.record_wait(&labels, false, came);
            metrics.rejected(&labels, reason);
            Err(ApiError::too_many_requests("Too many requests, please try again later.", 1))
        };
        match offer {
            SeatDecision::Run => {}
            SeatDecision::Refused(reason) => return refused(reason),
            SeatDecision::Wait => {
                let _counted = metrics.queued(&labels);
                let mut place =
                    QueueEntry { flow: self, level: &labels.priority_level, id, width, has_left_queue: false };
                let waited = tokio::time::timeout(patience, started).await;
                if waited.is_err() && place.leave() {
                    return refused("time-out");
                }
                place.has_left_queue = true;
            }
        }
        metrics.dispatched(&labels);
        metrics.record_wait(&labels, true, came);
        let counted = metrics.executing(&labels, width);
        Ok(Seat {
            flow: self.clone(),
            level: labels.priority_level,
            hash: flow,
            width,
            acquired_at: Instant::now(),
            _counted: counted,
        })
    }

    fn wake_dispatched(&self, started: Vec<u64>) {
        let mut waiting = self.waiting.lock();
        for sender in started.into_iter().filter_map(|id| waiting.remove(&id)) {
            // A request that was cancelled meanwhile releases its seat itself.
            let _ = sender.send(());
        }
    }
}

/// A request's position in a queue. Dropping it, as when the client disconnects, leaves the queue.
struct QueueEntry<'a> {
    flow: &'a FlowController,
    level: &'a str,
    id: u64,
    width: usize,
    has_left_queue: bool,
}

impl QueueEntry<'_> {
    /// Leaves the queue, and returns whether the request was still waiting.
    fn leave(&mut self) -> bool {
        self.flow.waiting.lock().remove(&self.id);
        let (waited, started) = {
            let mut seats = self.flow.seats.lock();
            // Releasing zero seats dispatches the requests queued behind this one, which may fit now.
            (seats.remove_from_queue(self.level, &self.id), seats.release(self.level, 0))
        };
        self.flow.wake_dispatched(started);
        self.has_left_queue |= waited;
        waited
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        if !self.has_left_queue && !self.leave() {
            let started = self.flow.seats.lock().release(self.level, self.width);
            self.flow.wake_dispatched(started);
        }
    }
}

fn seats_needed(info: &RequestInfo, objects: usize) -> usize {
    if info.verb == "list" { objects.div_ceil(OBJECTS_PER_SEAT).clamp(1, MAX_SEATS_PER_REQUEST) } else { 1 }
}

fn shares(level: &PriorityLevelConfiguration) -> i32 {
    let exempt = level.spec.exempt.as_ref().and_then(|exempt| exempt.nominal_concurrency_shares);
    let limited = level.spec.limited.as_ref().and_then(|limited| limited.nominal_concurrency_shares);
    limited.or(exempt).unwrap_or(0).max(0)
}

fn limits(level: &PriorityLevelConfiguration, total: usize, all: i64) -> Option<Limits> {
    let limited = (level.spec.type_ == "Limited").then(|| level.spec.limited.clone().unwrap_or_default())?;
    let count = |number: i64| usize::try_from(number).unwrap_or(0);
    let seats = count((i64::try_from(total).unwrap_or(i64::MAX) * i64::from(shares(level)) + all - 1) / all);
    let part = |percent: i32| (seats * count(percent.into()) + 50) / 100;
    let queuing = (limited.limit_response.type_ == "Queue").then(|| {
        let queuing = limited.limit_response.queuing.unwrap_or_default();
        let number = |value: Option<i32>| count(value.unwrap_or(1).into()).max(1);
        Queuing {
            queues: number(queuing.queues),
            hand_size: number(queuing.hand_size),
            length: number(queuing.queue_length_limit),
        }
    });
    // A level without shares may not borrow by default, because such a level is used to throttle a client.
    let borrows = limited.borrowing_limit_percent.map(part).or((seats == 0).then_some(0));
    Some(Limits { seats, lends: part(limited.lendable_percent.unwrap_or(0)), borrows, queuing })
}

#[cfg(test)]
mod tests {
    use apiserver_model::http::query::Query;
    use http::Method;

    use super::*;

    fn flow(total: usize) -> Arc<FlowController> {
        let flow = FlowController::new(total);
        let typed = |object: serde_json::Value, uid: usize| {
            let mut object = object;
            object["metadata"]["uid"] = uid.to_string().into();
            object
        };
        let schemas = defaults::schemas().into_iter().enumerate();
        let schemas = schemas.map(|(n, object)| serde_json::from_value(typed(object, n)).expect("a schema"));
        let levels = defaults::levels().into_iter().enumerate();
        let levels = levels.map(|(n, object)| serde_json::from_value(typed(object, 100 + n)).expect("a level"));
        flow.configure(schemas.collect(), levels.collect());
        flow
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_reject_and_cancellations_free_their_place() {
        let health = daemon::health::Health::new();
        let (flow, metrics) = (flow(1), health.metrics().register(FlowMetrics::register));
        let user = User { name: "ann".to_owned(), groups: vec!["system:authenticated".to_owned()], ..User::default() };
        let info = RequestInfo::parse(&Method::GET, "/api/v1/pods/a", &Query::parse(""));
        let enter = || flow.classify_and_admit(&user, &info, 0, Duration::from_secs(60), &metrics);
        let (classified, first) = enter().await;
        assert!(classified.is_some());
        let first = first.expect("a seat").expect("one to hold");
        let (classified, refused) = enter().await;
        assert_eq!((classified.is_some(), refused.err().map(|error| error.code())), (true, Some(429)));
        {
            let mut left = std::pin::pin!(enter());
            assert!(futures::poll!(left.as_mut()).is_pending());
        }
        let mut waits = std::pin::pin!(enter());
        assert!(futures::poll!(waits.as_mut()).is_pending());
        let dump = |what: &str| flow.dump(what).expect("it is known");
        assert!(dump("dump_priority_levels").contains("\nglobal-default, 1, false, false, 1, 1\n"));
        assert_eq!(dump("dump_queues").lines().filter(|line| line.ends_with(", 1")).count(), 1);
        drop(first);
        assert!(waits.await.1.expect("a seat").is_some());
        assert_eq!(flow.seats.lock().used_and_waiting("global-default"), (0, 0));
        assert!(flow.waiting.lock().is_empty());
    }

    #[test]
    fn a_level_without_shares_borrows_nothing() {
        let borrows = |shares: i32| {
            let spec =
                serde_json::json!({"spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": shares}}});
            limits(&serde_json::from_value(spec).expect("a level"), 600, 100).expect("it is limited").borrows
        };
        assert_eq!((borrows(0), borrows(1)), (Some(0), None));
    }
}

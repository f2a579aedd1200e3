//! The scheduling queue.
//!
//! A pod is in exactly one state: *active* (tried next, by rank and then age), *backoff* (to be retried after a delay),
//! *unschedulable* (waiting for a cluster event), *gated*, or *in flight* (being scheduled or bound). The queue reads
//! no clock: `now` is an argument, and [`Queue::next_flush_time`] says when to call it again.

mod active;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use scheduling::PodInfo;
use scheduling::framework::Plugin;
use scheduling::plugins::depends_on_other_pods;
use scheduling::plugins::priority_sort::PrioritySort;

use crate::slots::WriteSlots;
use active::{ActiveKey, ActiveQueue};

/// The default time after which an unschedulable pod is retried without a queueing hint.
const UNSCHEDULABLE_FLUSH: Duration = Duration::from_secs(5 * 60);

#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pub initial: Duration,
    pub max: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(10) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Active,
    Backoff,
    Unschedulable,
    Gated,
    InFlight,
}

/// Why a scheduling attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// These plugins rejected the pod. Their queueing hints decide when it is retried.
    Unschedulable(Vec<&'static str>),
    /// An error, which is retried after a backoff.
    Error,
}

#[derive(Debug)]
struct QueuedPod {
    pod: Arc<PodInfo>,
    state: State,
    attempts: u32,
    /// How many attempts ended in an error.
    errors: u32,
    /// When the pod was first put in the queue.
    since: Instant,
    /// When it entered its current state. Among pods of equal rank, the one that entered first is tried first.
    entered: Instant,
    serial: u64,
    /// The pod's `queueSort` rank when it entered its current state.
    rank: i64,
    /// When an unschedulable pod is retried at the latest.
    flush_at: Instant,
    plugins: Vec<&'static str>,
    /// The UIDs of the pods that its last attempt preempted.
    victims: Vec<Box<str>>,
    backoff_until: Instant,
    failed_with_error: bool,
    /// Whether the pod or the cluster changed while it was in flight.
    is_outdated: bool,
    was_flushed: bool,
}

impl QueuedPod {
    fn depends_on_other_pods(&self) -> bool {
        self.plugins.is_empty() || self.plugins.iter().any(|plugin| depends_on_other_pods(plugin))
    }
}

/// A pod that was popped from the queue for a scheduling attempt.
#[derive(Clone, Debug)]
pub struct Popped {
    pub pod: Arc<PodInfo>,
    pub attempts: u32,
    pub since: Instant,
    /// Whether the periodic flush requeued it, instead of a queueing hint.
    pub was_flushed: bool,
}

/// The plugin at `queueSort`.
pub struct QueueSort(pub Arc<dyn Plugin>);

impl Default for QueueSort {
    fn default() -> Self {
        QueueSort(Arc::new(PrioritySort))
    }
}

#[derive(Default)]
pub struct Queue {
    backoff: Backoff,
    /// Overrides [`UNSCHEDULABLE_FLUSH`].
    flush: Option<Duration>,
    order: QueueSort,
    entries: HashMap<Box<str>, QueuedPod>,
    active: ActiveQueue,
    backing_off: BTreeSet<(Instant, u64, Box<str>)>,
    unschedulable: BTreeSet<(Instant, u64, Box<str>)>,
    /// The number of unschedulable pods that the arrival of another pod could make schedulable.
    waiting_for_pods: usize,
    gated: usize,
    serial: u64,
    /// Moves that the queue made by itself and that the metrics have not counted yet: the event name and the new state.
    pub unreported_moves: Vec<(&'static str, State)>,
    pub slots: WriteSlots,
}

impl Queue {
    pub fn new(backoff: Backoff, order: QueueSort) -> Self {
        Queue { backoff, order, ..Queue::default() }
    }

    /// Sets how long a pod stays unschedulable without a queueing hint. The minimum is a second, to avoid a busy loop.
    pub(crate) fn set_flush_period(&mut self, period: Duration) {
        self.flush = Some(period.max(Duration::from_secs(1)));
    }

    /// Adds or updates a pod. Returns its new state, if it moved.
    pub fn add_or_update(&mut self, pod: Arc<PodInfo>, gated: bool, now: Instant) -> Option<State> {
        let Some(entry) = self.entries.get_mut(&pod.uid) else { return Some(self.insert(pod, gated, now)) };
        let changed = entry.pod.requirements_differ(&pod);
        // Another pod may have taken its nominated node.
        let is_demoted = pod.nominated_node.is_empty() && !entry.pod.nominated_node.is_empty();
        let is_reranked = entry.rank != self.order.0.queue_rank(&pod);
        entry.pod = pod.clone();
        match (entry.state, gated) {
            (State::InFlight, _) => {
                entry.is_outdated |= changed;
                None
            }
            (State::Gated, true) => None,
            (_, true) => self.move_to(&pod.uid, State::Gated, now),
            (State::Gated, false) => self.move_to(&pod.uid, State::Active, now),
            (State::Unschedulable, false) if changed || is_demoted => self.retry(&pod.uid, now),
            (State::Active, false) if changed || is_reranked => self.move_to(&pod.uid, State::Active, now),
            _ => None,
        }
    }

    fn insert(&mut self, pod: Arc<PodInfo>, gated: bool, now: Instant) -> State {
        let uid = pod.uid.clone();
        let entry = QueuedPod {
            pod,
            state: State::InFlight,
            attempts: 0,
            errors: 0,
            since: now,
            entered: now,
            serial: 0,
            rank: 0,
            flush_at: now,
            plugins: Vec::new(),
            victims: Vec::new(),
            backoff_until: now,
            failed_with_error: false,
            is_outdated: false,
            was_flushed: false,
        };
        self.entries.insert(uid.clone(), entry);
        let state = if gated { State::Gated } else { State::Active };
        self.move_to(&uid, state, now);
        state
    }

    pub fn remove(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        self.remove_from_subqueue(uid);
        self.entries.remove(uid).map(|entry| entry.pod)
    }

    pub fn get(&self, uid: &str) -> Option<&Arc<PodInfo>> {
        self.entries.get(uid).map(|entry| &entry.pod)
    }

    pub fn state(&self, uid: &str) -> Option<State> {
        self.entries.get(uid).map(|entry| entry.state)
    }

    /// Takes the next pod. If none is active, takes one early from backoff, unless it failed with an error. Returns
    /// `None` while the next pod has to wait for one of the [`WriteSlots`].
    pub fn pop(&mut self, now: Instant) -> Option<Popped> {
        let early = self.backing_off.iter().map(|(_, _, uid)| &self.entries[uid]).filter(|it| !it.failed_with_error);
        let active = self.active.first_per_namespace().map(|uid| &self.entries[uid]);
        let next = active.chain(early).find(|it| !self.slots.is_blocked(&it.pod.namespace, now));
        let next = next.filter(|it| self.slots.has_slot_for(&it.pod.namespace))?;
        let uid = next.pod.uid.clone();
        if next.state == State::Backoff {
            self.unreported_moves.push(("PopFromBackoffQ", State::Active));
        }
        self.take(&uid, now)
    }

    /// Takes a specific pod out of order, unless it is gated or in flight.
    pub fn take(&mut self, uid: &str, now: Instant) -> Option<Popped> {
        self.state(uid).filter(|state| !matches!(state, State::InFlight | State::Gated))?;
        self.move_to(uid, State::InFlight, now);
        let entry = self.entries.get_mut(uid)?;
        (entry.attempts, entry.is_outdated) = (entry.attempts + 1, false);
        entry.victims.clear();
        let was_flushed = std::mem::take(&mut entry.was_flushed);
        Some(Popped { pod: entry.pod.clone(), attempts: entry.attempts, since: entry.since, was_flushed })
    }

    /// Requeues a pod in flight after a failure. If it changed meanwhile, it goes to backoff instead of unschedulable.
    pub fn requeue_failed(&mut self, uid: &str, failure: Failure, now: Instant) -> Option<State> {
        self.fail_for(uid, failure, self.flush.unwrap_or(UNSCHEDULABLE_FLUSH), now)
    }

    fn fail_for(&mut self, uid: &str, failure: Failure, timeout: Duration, now: Instant) -> Option<State> {
        let backoff = self.backoff;
        let entry = self.entries.get_mut(uid).filter(|e| e.state == State::InFlight)?;
        entry.failed_with_error = failure == Failure::Error;
        entry.errors += u32::from(entry.failed_with_error);
        let failures = if entry.failed_with_error { entry.errors } else { entry.attempts };
        let factor = 1u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        entry.backoff_until = now + backoff.initial.saturating_mul(factor).min(backoff.max);
        let state = match failure {
            Failure::Error => State::Backoff,
            Failure::Unschedulable(_) if entry.is_outdated => State::Backoff,
            Failure::Unschedulable(plugins) => {
                (entry.plugins, entry.flush_at) = (plugins, now + timeout);
                State::Unschedulable
            }
        };
        self.unreported_moves.push(("ScheduleAttemptFailure", state));
        self.move_to(uid, state, now)
    }

    /// Requeues a pod with a reserved node until `plugin`'s queueing hint fires, at most for `timeout`. Its next cycle
    /// counts as the same attempt.
    pub fn wait_for_plugin(&mut self, uid: &str, plugin: &'static str, timeout: Duration, now: Instant) {
        if self.fail_for(uid, Failure::Unschedulable(vec![plugin]), timeout.min(UNSCHEDULABLE_FLUSH), now).is_some() {
            self.unreported_moves.pop();
            self.entries.entry(uid.into()).and_modify(|entry| entry.attempts = entry.attempts.saturating_sub(1));
        }
    }

    /// Records the pod's preemption victims, until its next attempt.
    pub(crate) fn record_victims(&mut self, uid: &str, victims: &[Arc<PodInfo>]) {
        if let Some(entry) = self.entries.get_mut(uid) {
            entry.victims = victims.iter().map(|victim| victim.uid.clone()).collect();
        }
    }

    pub fn gated(&self) -> impl Iterator<Item = &PodInfo> {
        self.entries.values().filter(|entry| entry.state == State::Gated).map(|entry| &*entry.pod)
    }

    /// Returns a pod in flight to the active queue without a failure, with its original age.
    pub fn return_to_active(&mut self, uid: &str, now: Instant) {
        if let Some(since) =
            self.entries.get(uid).filter(|entry| entry.state == State::InFlight).map(|entry| entry.since)
        {
            self.move_to(uid, State::Active, since.min(now));
        }
    }

    /// Retries an unschedulable pod without a queueing hint. A pod in flight is retried if its attempt fails.
    pub(crate) fn force_retry(&mut self, uid: &str, now: Instant) {
        match self.entries.get_mut(uid) {
            Some(entry) if entry.state == State::InFlight => entry.is_outdated = true,
            Some(entry) if entry.state == State::Unschedulable => drop(self.retry(uid, now)),
            _ => {}
        }
    }

    /// Whether the pod is in flight, or backing off after an error.
    pub(crate) fn is_in_flight_or_after_error(&self, uid: &str) -> bool {
        self.entries
            .get(uid)
            .is_some_and(|it| it.state == State::InFlight || (it.state == State::Backoff && it.failed_with_error))
    }

    /// Whether the arrival of a pod could make any unschedulable pod schedulable.
    pub(crate) fn has_pods_waiting_for_pods(&self) -> bool {
        self.waiting_for_pods > 0
    }

    /// Requeues the unschedulable pods for which `should_retry` is true, given their plugins and victims. Returns where
    /// each went.
    pub(crate) fn retry_matching(
        &mut self,
        now: Instant,
        mut should_retry: impl FnMut(&PodInfo, &[&'static str], &[Box<str>]) -> bool,
    ) -> Vec<State> {
        let candidates = self.unschedulable.iter().filter(|(_, _, uid)| {
            let entry = &self.entries[uid];
            should_retry(&entry.pod, &entry.plugins, &entry.victims)
        });
        let uids: Vec<Box<str>> = candidates.map(|(_, _, uid)| uid.clone()).collect();
        uids.iter().filter_map(|uid| self.retry(uid, now)).collect()
    }

    /// Requeues the pods whose backoff or flush period has ended, and returns their number.
    pub fn flush_expired(&mut self, now: Instant) -> usize {
        let mut moved = 0;
        while let Some((at, _, uid)) = self.backing_off.first().cloned()
            && at <= now
        {
            self.move_to(&uid, State::Active, now);
            self.unreported_moves.push(("BackoffComplete", State::Active));
            moved += 1;
        }
        while let Some((flush_at, _, uid)) = self.unschedulable.first().cloned()
            && flush_at <= now
        {
            let state = self.retry(&uid, now);
            self.entries.entry(uid).and_modify(|entry| entry.was_flushed = true);
            self.unreported_moves.extend(state.map(|state| ("UnschedulableTimeout", state)));
            moved += 1;
        }
        moved
    }

    /// When [`Queue::flush_expired`] next has something to do.
    pub fn next_flush_time(&self) -> Option<Instant> {
        let backoff = self.backing_off.first().map(|(at, ..)| *at);
        let flush = self.unschedulable.first().map(|(flush_at, ..)| *flush_at);
        backoff.into_iter().chain(flush).min()
    }

    pub fn count(&self, state: State) -> usize {
        match state {
            State::Active => self.active.count(),
            State::Backoff => self.backing_off.len(),
            State::Unschedulable => self.unschedulable.len(),
            State::Gated => self.gated,
            State::InFlight => self.entries.values().filter(|entry| entry.state == State::InFlight).count(),
        }
    }

    /// Returns each unschedulable pod with the plugins that rejected it.
    pub(crate) fn unschedulable_plugins(&self) -> impl Iterator<Item = (&PodInfo, &[&'static str])> {
        self.unschedulable.iter().map(|(_, _, uid)| &self.entries[uid]).map(|e| (&*e.pod, &e.plugins[..]))
    }

    pub fn retry(&mut self, uid: &str, now: Instant) -> Option<State> {
        let held = self.entries.get(uid)?.backoff_until > now;
        self.move_to(uid, if held { State::Backoff } else { State::Active }, now)
    }

    fn move_to(&mut self, uid: &str, state: State, now: Instant) -> Option<State> {
        self.remove_from_subqueue(uid);
        self.serial += 1;
        let serial = self.serial;
        let entry = self.entries.get_mut(uid)?;
        (entry.state, entry.entered, entry.serial, entry.rank) =
            (state, now, serial, self.order.0.queue_rank(&entry.pod));
        match state {
            State::Active => self.active.insert(&entry.pod.namespace, active_key(entry), uid),
            State::Backoff => drop(self.backing_off.insert((entry.backoff_until, serial, uid.into()))),
            State::Unschedulable => {
                self.unschedulable.insert((entry.flush_at, serial, uid.into()));
                self.waiting_for_pods += usize::from(entry.depends_on_other_pods());
            }
            State::Gated => self.gated += 1,
            State::InFlight => {}
        }
        Some(state)
    }

    fn remove_from_subqueue(&mut self, uid: &str) {
        let Some(entry) = self.entries.get(uid) else { return };
        match entry.state {
            State::Active => self.active.remove(&entry.pod.namespace, active_key(entry)),
            State::Backoff => drop(self.backing_off.remove(&(entry.backoff_until, entry.serial, uid.into()))),
            State::Unschedulable => {
                self.unschedulable.remove(&(entry.flush_at, entry.serial, uid.into()));
                self.waiting_for_pods -= usize::from(entry.depends_on_other_pods());
            }
            State::Gated => self.gated -= 1,
            State::InFlight => {}
        }
    }
}

fn active_key(entry: &QueuedPod) -> ActiveKey {
    (std::cmp::Reverse(entry.rank), entry.entered, entry.serial)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, priority: i32) -> Arc<PodInfo> {
        Arc::new(PodInfo { name: name.into(), uid: name.into(), priority, ..PodInfo::default() })
    }

    fn pop(queue: &mut Queue, now: Instant) -> Option<String> {
        queue.pop(now).map(|popped| popped.pod.name.to_string())
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn priority_first_then_age() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for (i, (name, priority)) in [("a", 0), ("b", 5), ("c", 0), ("d", 5)].into_iter().enumerate() {
            queue.add_or_update(pod(name, priority), false, now + SECOND * i as u32);
        }
        let order: Vec<String> = std::iter::from_fn(|| pop(&mut queue, now)).collect();
        assert_eq!(order, ["b", "d", "a", "c"]);
        assert_eq!(queue.count(State::InFlight), 4);
    }

    #[test]
    fn errors_back_off_twice_as_long_each_time() {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        queue.add_or_update(pod("a", 0), false, now);
        let mut waits = Vec::new();
        for _ in 0..6 {
            assert_eq!(pop(&mut queue, now).as_deref(), Some("a"));
            queue.requeue_failed("a", Failure::Error, now);
            assert_eq!(pop(&mut queue, now), None);
            let deadline = queue.next_flush_time().expect("it is backing off");
            waits.push((deadline - now).as_secs());
            now = deadline;
            assert_eq!(queue.flush_expired(now), 1);
        }
        assert_eq!(waits, [1, 2, 4, 8, 10, 10]);
    }

    #[test]
    fn only_a_hint_or_a_long_time_wakes_the_unschedulable() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add_or_update(pod("a", 0), false, now);
        queue.pop(now);
        queue.requeue_failed("a", Failure::Unschedulable(vec!["NodeResourcesFit"]), now);
        assert_eq!(queue.retry_matching(now, |_, plugins, _| plugins.contains(&"NodeAffinity")), []);
        assert_eq!(queue.retry_matching(now, |_, plugins, _| plugins.contains(&"NodeResourcesFit")), [State::Backoff]);
        // The active queue is empty, so the pod need not wait for its backoff to end.
        assert_eq!(pop(&mut queue, now).as_deref(), Some("a"));
        queue.requeue_failed("a", Failure::Unschedulable(vec!["NodeResourcesFit"]), now);
        let later = now + SECOND * 30;
        assert_eq!(queue.retry_matching(later, |_, _, _| true), [State::Active]);
        queue.pop(later);
        queue.requeue_failed("a", Failure::Unschedulable(vec![]), later);
        assert_eq!(queue.next_flush_time(), Some(later + UNSCHEDULABLE_FLUSH));
        assert_eq!(queue.flush_expired(later + UNSCHEDULABLE_FLUSH), 1);
        assert_eq!(queue.state("a"), Some(State::Active));
    }

    #[test]
    fn a_namespace_whose_writes_hang_is_skipped() {
        let (mut queue, mut now, mut held) = (Queue::default(), Instant::now(), Vec::new());
        let others = Vec::from_iter((0..100).map(|nth| format!("other{nth}-")));
        for (namespace, expected) in
            [("a", 185), ("b", 21), ("c", 2)].into_iter().chain(others.iter().map(|name| (&**name, 1)))
        {
            for n in 0..expected + 2 {
                let uid = format!("{namespace}{n}").into();
                queue.add_or_update(
                    Arc::new(PodInfo { namespace: namespace.into(), uid, ..PodInfo::default() }),
                    false,
                    now,
                );
            }
            if let Some(deadline) = queue.slots.next_blocked_at(now) {
                assert!(queue.pop(now).is_none(), "the order is kept until writes are slow");
                now = deadline;
            }
            for _ in 0..expected {
                assert_eq!(&*queue.pop(now).expect("a pod").pod.namespace, namespace);
                held.push(queue.slots.take(namespace, 1, now));
            }
            assert!(queue.pop(now).is_none());
        }
        held.into_iter().for_each(|held| queue.slots.release(held));
        assert_eq!(&*queue.pop(now).expect("a pod").pod.uid, "a185");
    }

    #[test]
    fn gates() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        assert_eq!(queue.add_or_update(pod("a", 0), true, now), Some(State::Gated));
        assert_eq!((pop(&mut queue, now), queue.count(State::Gated)), (None, 1));
        assert_eq!(queue.add_or_update(pod("a", 0), false, now), Some(State::Active));
        assert_eq!((pop(&mut queue, now).as_deref(), queue.count(State::Gated)), (Some("a"), 0));
    }

    #[test]
    fn a_change_of_what_it_asks_for_wakes_a_pod() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add_or_update(pod("a", 0), false, now);
        queue.pop(now);
        queue.requeue_failed("a", Failure::Unschedulable(vec![]), now);
        let noted = PodInfo { nominated_node: "n".into(), ..(*pod("a", 0)).clone() };
        assert_eq!(queue.add_or_update(Arc::new(noted), false, now), None);
        assert!(queue.add_or_update(pod("a", 0), false, now).is_some(), "it has lost its promise");
        queue.pop(now);
        queue.requeue_failed("a", Failure::Unschedulable(vec![]), now);
        let labelled = PodInfo { labels: [("a", "b")].into(), ..(*pod("a", 0)).clone() };
        assert!(queue.add_or_update(Arc::new(labelled), false, now).is_some());
        assert!(queue.remove("a").is_some());
        assert_eq!((queue.next_flush_time(), pop(&mut queue, now)), (None, None));
    }

    #[test]
    fn pods_that_wait_for_other_pods_are_counted() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for (name, plugin, expected) in [("a", "NodeResourcesFit", false), ("b", "InterPodAffinity", true)] {
            queue.add_or_update(pod(name, 0), false, now);
            queue.pop(now);
            queue.requeue_failed(name, Failure::Unschedulable(vec![plugin]), now);
            assert_eq!(queue.has_pods_waiting_for_pods(), expected);
        }
        queue.remove("b");
        assert!(!queue.has_pods_waiting_for_pods());
    }

    #[test]
    fn a_change_in_flight_is_not_lost() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add_or_update(pod("a", 0), false, now);
        queue.pop(now);
        queue.add_or_update(pod("a", 1), false, now);
        assert_eq!(queue.requeue_failed("a", Failure::Unschedulable(vec![]), now), Some(State::Backoff));
        queue.pop(now);
        assert_eq!(queue.requeue_failed("a", Failure::Unschedulable(vec![]), now), Some(State::Unschedulable));
    }

    #[test]
    fn waiting_does_not_count_as_an_attempt() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add_or_update(pod("a", 0), false, now);
        let uid = &queue.pop(now).expect("a pod").pod.uid;
        queue.wait_for_plugin(uid, "VolumeBinding", SECOND, now);
        assert_eq!(queue.next_flush_time(), Some(now + SECOND));
        assert_eq!(queue.take(uid, now).map(|popped| popped.attempts), Some(1));
    }

    #[test]
    fn the_first_error_after_a_long_wait_backs_off_briefly() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add_or_update(pod("a", 0), false, now);
        for failure in [Failure::Unschedulable(vec![]), Failure::Unschedulable(vec![]), Failure::Error] {
            queue.take("a", now);
            queue.requeue_failed("a", failure, now);
        }
        assert_eq!(queue.next_flush_time(), Some(now + SECOND));
    }

    #[test]
    fn the_flush_period_is_configurable() {
        for (period, expected) in [(0, 1), (30, 30), (900, 900)] {
            let (mut queue, now) = (Queue::default(), Instant::now());
            queue.set_flush_period(period * SECOND);
            queue.add_or_update(pod("a", 0), false, now);
            queue.pop(now);
            queue.requeue_failed("a", Failure::Unschedulable(vec![]), now);
            assert_eq!(queue.next_flush_time(), Some(now + expected * SECOND));
        }
    }
}

//! The seats and queues of priority levels. This module uses no clock and no tasks.
//!
//! A level always gets the seats that it does not lend. Beyond those it may use free seats, up to its nominal seats
//! plus its borrowing limit. Seats that other levels do not lend stay reserved for them, so the total is never
//! exceeded.
//!
//! Shuffle sharding gives each flow a few queues by its hash, and a request joins the shortest. A flow that floods its
//! queues thus leaves most queues of other flows unaffected. The next request is taken from the queue that has used the
//! least seat time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The seat time that is charged at dispatch, before the request's duration is known.
const INITIAL_CHARGE_US: u64 = 1000;

/// The configured limits of a priority level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    pub seats: usize,
    pub lends: usize,
    /// The borrowing limit, or `None` to use any free seats.
    pub borrows: Option<usize>,
    /// `None` if requests that find no seat are rejected.
    pub queuing: Option<Queuing>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Queuing {
    pub queues: usize,
    pub hand_size: usize,
    pub length: usize,
}

#[derive(Debug)]
struct QueuedRequest<T> {
    ticket: T,
    width: usize,
}

#[derive(Debug)]
struct Queue<T> {
    waiting: VecDeque<QueuedRequest<T>>,
    /// The seat time that the queue has used, in microseconds. An empty queue restarts from the level's clock.
    seat_time_us: u64,
}

#[derive(Debug)]
struct Level<T> {
    limits: Limits,
    used: usize,
    /// The number of requests in all queues.
    waiting: usize,
    queues: Vec<Queue<T>>,
    /// The virtual time: the seat time of the queue that was served last.
    clock: u64,
    /// Set when the level's configuration is deleted. The level is removed after its last request.
    is_quiescing: bool,
}

#[derive(Debug)]
pub struct Seats<T> {
    total: usize,
    levels: BTreeMap<String, Level<T>>,
}

/// The state of a level, in seats, for metrics and debug output.
#[derive(Debug)]
pub struct LevelUsage {
    pub name: String,
    pub nominal: usize,
    /// The seats left when the level lends all that it may. `upper` is its seats when it borrows all that it may.
    pub lower: usize,
    pub upper: usize,
    pub used: usize,
    pub is_quiescing: bool,
    /// The number of requests in each queue.
    pub queues: Vec<usize>,
}

/// The result of requesting seats.
#[derive(Debug, PartialEq, Eq)]
pub enum SeatDecision {
    Run,
    /// The request is queued. `release` returns its ticket when it may run.
    Wait,
    Refused(&'static str),
}

impl<T: PartialEq> Seats<T> {
    pub fn new(total: usize) -> Self {
        Self { total, levels: BTreeMap::new() }
    }

    /// Applies a new configuration. Queued requests keep their position. Returns the tickets of those that may now run.
    pub fn configure(&mut self, limits: BTreeMap<String, Limits>) -> Vec<T> {
        for (name, level) in &mut self.levels {
            level.is_quiescing = !limits.contains_key(name);
        }
        for (name, limits) in limits {
            let queues = limits.queuing.map_or(0, |queuing| queuing.queues);
            let level = self.levels.entry(name).or_insert_with(|| Level {
                limits: limits.clone(),
                used: 0,
                waiting: 0,
                queues: Vec::new(),
                clock: 0,
                is_quiescing: false,
            });
            level.limits = limits;
            while level.queues.len() < queues {
                level.queues.push(Queue { waiting: VecDeque::new(), seat_time_us: 0 });
            }
        }
        self.levels.retain(|_, level| !level.is_drained());
        self.dispatch_queued()
    }

    /// Requests `width` seats for a request of `flow`.
    pub fn request_seats(&mut self, level: &str, flow: u64, width: usize, ticket: impl FnOnce() -> T) -> SeatDecision {
        let free = self.has_free_seats(level, width);
        let Some(found) = self.levels.get_mut(level) else { return SeatDecision::Run };
        if free && found.waiting == 0 {
            found.used += width;
            return SeatDecision::Run;
        }
        let Some(queuing) = found.limits.queuing else { return SeatDecision::Refused("concurrency-limit") };
        let hand_size = shuffle_shard(flow, queuing.queues, queuing.hand_size);
        let Some(at) =
            hand_size.into_iter().min_by_key(|at| (found.queues[*at].waiting.len(), found.queues[*at].seat_time_us))
        else {
            return SeatDecision::Refused("concurrency-limit");
        };
        let (clock, queue) = (found.clock, &mut found.queues[at]);
        if queue.waiting.len() >= queuing.length {
            return SeatDecision::Refused("queue-full");
        }
        if queue.waiting.is_empty() {
            queue.seat_time_us = queue.seat_time_us.max(clock);
        }
        queue.waiting.push_back(QueuedRequest { ticket: ticket(), width });
        found.waiting += 1;
        SeatDecision::Wait
    }

    /// Charges a flow's queues for `width` seats held for `took`, if other requests are waiting.
    pub fn charge_seat_time(&mut self, level: &str, flow: u64, width: usize, took: Duration) {
        let Some(level) = self.levels.get_mut(level).filter(|level| level.waiting > 0) else { return };
        let Some(Queuing { queues, hand_size, .. }) = level.limits.queuing else { return };
        let each = (took.as_micros() * width as u128 / hand_size as u128) as u64;
        shuffle_shard(flow, queues, hand_size).into_iter().for_each(|at| level.queues[at].seat_time_us += each);
    }

    /// Releases the seats of a finished request. Returns the tickets of the requests that may now run.
    pub fn release(&mut self, level: &str, width: usize) -> Vec<T> {
        if let Some(found) = self.levels.get_mut(level) {
            found.used = found.used.saturating_sub(width);
        }
        self.levels.retain(|_, level| !level.is_drained());
        self.dispatch_queued()
    }

    /// Removes a request from its queue, and returns whether it was still waiting.
    pub fn remove_from_queue(&mut self, level: &str, ticket: &T) -> bool {
        let Some(level) = self.levels.get_mut(level) else { return false };
        for queue in &mut level.queues {
            if let Some(at) = queue.waiting.iter().position(|waiting| waiting.ticket == *ticket) {
                queue.waiting.remove(at);
                level.waiting -= 1;
                return true;
            }
        }
        false
    }

    pub fn level_usages(&self) -> Vec<LevelUsage> {
        let load = |(name, level): (&String, &Level<T>)| LevelUsage {
            name: name.clone(),
            nominal: level.limits.seats,
            lower: level.reserved_seats(),
            upper: level.limits.borrows.map_or(self.total, |borrows| level.limits.seats + borrows),
            used: level.used,
            is_quiescing: level.is_quiescing,
            queues: level.queues.iter().map(|queue| queue.waiting.len()).collect(),
        };
        self.levels.iter().map(load).collect()
    }

    /// Returns the number of seats in use and of queued requests in a level.
    #[cfg(test)]
    pub fn used_and_waiting(&self, level: &str) -> (usize, usize) {
        self.levels.get(level).map_or((0, 0), |level| (level.used, level.waiting))
    }

    /// Dispatches queued requests, starting with the level that uses the smallest share of its seats.
    fn dispatch_queued(&mut self) -> Vec<T> {
        let mut started = Vec::new();
        loop {
            let mut waiting: Vec<(&String, &Level<T>)> =
                self.levels.iter().filter(|(_, level)| level.waiting > 0).collect();
            waiting.sort_by_key(|(_, level)| level.used * self.total / level.limits.seats.max(1));
            let next = waiting.into_iter().find_map(|(name, level)| {
                let at = level.next()?;
                let width = level.queues[at].waiting.front()?.width;
                self.has_free_seats(name, width).then(|| (name.clone(), at))
            });
            let Some((name, at)) = next else { return started };
            started.extend(self.levels.get_mut(&name).and_then(|level| level.dispatch_from_queue(at)));
        }
    }

    fn has_free_seats(&self, name: &str, width: usize) -> bool {
        let Some(level) = self.levels.get(name) else { return true };
        let Limits { seats, borrows, .. } = level.limits;
        let wanted = level.used + width;
        // A request that needs more seats than its level has runs alone.
        if wanted <= level.reserved_seats() || level.used == 0 {
            return true;
        }
        let most = borrows.map_or(self.total, |borrows| seats + borrows);
        let others = self.levels.iter().filter(|(other, _)| *other != name);
        let taken: usize = others.map(|(_, other)| other.used.max(other.reserved_seats())).sum();
        wanted <= most && wanted + taken <= self.total
    }
}

impl<T> Level<T> {
    /// Returns the seats that the level does not lend.
    fn reserved_seats(&self) -> usize {
        self.limits.seats.saturating_sub(self.limits.lends)
    }

    fn is_drained(&self) -> bool {
        self.is_quiescing && self.used == 0 && self.waiting == 0
    }

    /// Returns the queue to dispatch from next.
    fn next(&self) -> Option<usize> {
        let queues = self.queues.iter().enumerate().filter(|(_, queue)| !queue.waiting.is_empty());
        queues.min_by_key(|(_, queue)| queue.seat_time_us).map(|(at, _)| at)
    }

    fn dispatch_from_queue(&mut self, at: usize) -> Option<T> {
        let queue = &mut self.queues[at];
        let QueuedRequest { ticket, width } = queue.waiting.pop_front()?;
        self.clock = queue.seat_time_us;
        queue.seat_time_us += width as u64 * INITIAL_CHARGE_US;
        self.waiting -= 1;
        self.used += width;
        if self.waiting == 0 {
            // Once the queues are empty, past use must not count against a queue in the next burst.
            self.clock = self.queues.iter().map(|queue| queue.seat_time_us).fold(0, u64::max);
        }
        Some(ticket)
    }
}

/// Shuffle sharding: returns `hand_size` distinct queues, which are always the same for a hash.
fn shuffle_shard(mut hash: u64, queues: usize, hand_size: usize) -> Vec<usize> {
    let mut dealt: Vec<usize> = Vec::with_capacity(hand_size);
    for left in (1..=queues).rev().take(hand_size) {
        let mut card = usize::try_from(hash % left as u64).expect("less than the number of queues");
        hash /= left as u64;
        // The drawn number is an index among the queues that have not been dealt yet.
        let mut sorted = dealt.clone();
        sorted.sort_unstable();
        for taken in sorted {
            card += usize::from(card >= taken);
        }
        dealt.push(card);
    }
    dealt
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(seats: usize, lends: usize, queuing: Option<Queuing>) -> Limits {
        Limits { seats, lends, borrows: None, queuing }
    }

    fn seats(total: usize, levels: &[(&str, Limits)]) -> Seats<u32> {
        let mut seats = Seats::new(total);
        seats.configure(levels.iter().map(|(name, limits)| ((*name).to_owned(), limits.clone())).collect());
        seats
    }

    const QUEUING: Queuing = Queuing { queues: 8, hand_size: 2, length: 3 };

    #[test]
    fn a_shuffle_shard_has_distinct_queues() {
        for hash in 0..500_u64 {
            let mut hand_size = shuffle_shard(hash.wrapping_mul(0x9E37_79B9_7F4A_7C15), 16, 6);
            hand_size.sort_unstable();
            hand_size.dedup();
            assert!(hand_size.len() == 6 && hand_size.iter().all(|card| *card < 16), "{hand_size:?}");
        }
        assert_eq!(shuffle_shard(7, 2, 6).len(), 2);
    }

    #[test]
    fn levels_borrow_what_is_lent_and_no_more() {
        let mut seats = seats(10, &[("a", limits(5, 5, Some(QUEUING))), ("b", limits(5, 2, None))]);
        let run = (0..8).filter(|n| seats.request_seats("a", 1, 1, || *n) == SeatDecision::Run).count();
        assert_eq!(run, 7, "three of b's seats are its own");
        let run = (0..5).filter(|n| seats.request_seats("b", 1, 1, || *n) == SeatDecision::Run).count();
        assert_eq!(run, 3);
        assert_eq!(seats.request_seats("b", 1, 1, || 9), SeatDecision::Refused("concurrency-limit"));
        assert_eq!((seats.used_and_waiting("a"), seats.release("a", 1)), ((7, 1), vec![7]));
    }

    #[test]
    fn a_flood_does_not_keep_others_waiting() {
        let mut seats = seats(1, &[("a", limits(1, 0, Some(Queuing { queues: 64, hand_size: 1, length: 100 })))]);
        assert_eq!(seats.request_seats("a", 1, 1, || 0), SeatDecision::Run);
        for n in 1..=50 {
            assert_eq!(seats.request_seats("a", 1, 1, || n), SeatDecision::Wait);
        }
        assert_eq!(seats.request_seats("a", 2, 1, || 100), SeatDecision::Wait);
        let order: Vec<u32> = (0..3).flat_map(|_| seats.release("a", 1)).collect();
        assert!(order.contains(&100), "{order:?}");
    }

    #[test]
    fn queues_are_bounded_and_can_be_left() {
        let queuing = Queuing { queues: 1, hand_size: 1, length: 2 };
        let mut seats = seats(1, &[("a", limits(1, 0, Some(queuing)))]);
        let offers: Vec<SeatDecision> = (0..4).map(|n| seats.request_seats("a", 1, 1, || n)).collect();
        assert_eq!(
            offers,
            [SeatDecision::Run, SeatDecision::Wait, SeatDecision::Wait, SeatDecision::Refused("queue-full")]
        );
        assert!(seats.remove_from_queue("a", &1) && !seats.remove_from_queue("a", &1));
        assert_eq!(seats.release("a", 1), [2]);
    }

    #[test]
    fn a_deleted_level_finishes_its_requests() {
        let mut seats = seats(1, &[("a", limits(1, 0, Some(QUEUING)))]);
        assert_eq!(seats.request_seats("a", 1, 1, || 0), SeatDecision::Run);
        assert_eq!(seats.request_seats("a", 1, 1, || 1), SeatDecision::Wait);
        seats.configure(BTreeMap::new());
        assert_eq!(seats.release("a", 1), [1]);
        seats.release("a", 1);
        assert!(seats.levels.is_empty());
    }

    #[test]
    fn a_wide_request_is_not_starved() {
        let mut seats = seats(4, &[("a", limits(4, 0, Some(QUEUING)))]);
        assert_eq!(seats.request_seats("a", 1, 3, || 0), SeatDecision::Run);
        assert_eq!(seats.request_seats("a", 1, 10, || 1), SeatDecision::Wait);
        assert_eq!(seats.request_seats("a", 2, 1, || 2), SeatDecision::Wait, "it does not overtake");
        assert_eq!(seats.release("a", 3), [1]);
        assert_eq!(seats.release("a", 10), [2]);
    }

    #[test]
    fn flows_share_seat_time_equally() {
        let mut seats = seats(1, &[("a", limits(1, 0, Some(Queuing { queues: 8, hand_size: 1, length: 9 })))]);
        // One number serves as the flow, its tickets, and the duration of its requests in milliseconds.
        let (mut running, mut slow) = (100, 0);
        [100, 100, 100, 10, 10].into_iter().for_each(|flow| _ = seats.request_seats("a", flow.into(), 1, || flow));
        for _ in 0..100 {
            slow += usize::from(running == 100);
            seats.charge_seat_time("a", running.into(), 1, Duration::from_millis(running.into()));
            seats.request_seats("a", running.into(), 1, || running);
            running = seats.release("a", 1)[0];
        }
        assert!((9..=11).contains(&slow), "{slow}");
        assert_eq!(
            seats.configure([("a".to_owned(), limits(9, 0, None))].into()).len(),
            4,
            "new seats are taken at once"
        );
    }
}

//! The per-zone rate limit for evicting pods from unhealthy nodes. The more nodes of a zone fail at once, the more
//! likely the cause is a network partition, so eviction slows down or stops.

use std::collections::HashMap;
use std::time::Duration;

use jiff::Timestamp;

/// The eviction rates in nodes per second, and the thresholds that select one.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// The rate for healthy zones, from `--node-eviction-rate`.
    pub normal: f64,
    /// `--secondary-node-eviction-rate`, for large unhealthy zones. In small unhealthy zones, eviction stops.
    pub secondary: f64,
    /// `--unhealthy-zone-threshold`: the fraction of unready nodes that makes a zone unhealthy
    pub unhealthy: f64,
    /// A zone with more nodes than this is large (`--large-cluster-size-threshold`).
    pub large: usize,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ZoneNodeCounts {
    pub ready: usize,
    pub not_ready: usize,
}

/// A zone is unhealthy only if more than this many nodes are not ready.
const MAX_TOLERATED_UNREADY: usize = 2;

impl Rates {
    /// Returns a zone's eviction rate. A zone without any ready node has the normal rate, provided that other zones
    /// have one.
    pub fn rate_for_zone(&self, zone: ZoneNodeCounts) -> f64 {
        let all = zone.ready + zone.not_ready;
        let share = zone.not_ready as f64 / all.max(1) as f64;
        if zone.ready == 0 || zone.not_ready <= MAX_TOLERATED_UNREADY || share < self.unhealthy {
            return self.normal;
        }
        if all > self.large { self.secondary } else { 0.0 }
    }
}

/// Whether a node may get its NoExecute taint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionPermit {
    Now,
    /// The node must wait. Retry after this delay or, without one, when the health of the zone changes.
    Later(Option<Duration>),
    /// No node in the cluster is ready, so the fault is probably in the control plane.
    AllNodesUnready,
}

/// How often a kubelet renews its Lease, by default.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Limits evictions per zone. Nodes that fail or recover together are noticed one after another, because their
/// heartbeats are staggered. A node is therefore tainted only after its zone has allowed evictions for a settling time,
/// by which the others have been counted.
#[derive(Debug)]
pub struct EvictionLimiter {
    settling_time: Duration,
    /// When each node started to wait for its eviction, without interruption.
    waiting_since: HashMap<String, Timestamp>,
    /// The last evicted node of each zone, and the time.
    last: HashMap<String, (String, Timestamp)>,
}

impl EvictionLimiter {
    /// By default, kubelets send five heartbeats per `grace` period. A shorter period does not make heartbeats more
    /// frequent, so the settling time is at least one heartbeat interval.
    pub fn new(grace: Duration) -> Self {
        Self { settling_time: (grace / 4).max(HEARTBEAT_INTERVAL), waiting_since: HashMap::new(), last: HashMap::new() }
    }

    /// Forgets a node that no longer waits for eviction.
    pub fn cancel_request(&mut self, node: &str) {
        self.waiting_since.remove(node);
    }

    pub fn request_permit(&mut self, zone: &str, node: &str, rate: f64, now: Timestamp) -> EvictionPermit {
        if rate <= 0.0 {
            self.cancel_request(node);
            return EvictionPermit::Later(None);
        }
        let since = *self.waiting_since.entry(node.to_owned()).or_insert(now);
        let other = self.last.get(zone).filter(|(last, _)| last != node);
        let waits = other
            .map(|(_, at)| (*at, Duration::from_secs_f64(1.0 / rate)))
            .into_iter()
            .chain([(since, self.settling_time)]);
        let next = waits.map(|(from, wait)| from.checked_add(wait).unwrap_or(Timestamp::MAX)).fold(now, Timestamp::max);
        if next > now {
            return EvictionPermit::Later(Duration::try_from(next.duration_since(now)).ok());
        }
        self.last.insert(zone.to_owned(), (node.to_owned(), now));
        EvictionPermit::Now
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    const RATES: Rates = Rates { normal: 0.1, secondary: 0.01, unhealthy: 0.55, large: 50 };

    #[test]
    fn the_eviction_rate_falls_as_more_nodes_are_not_ready() {
        let check = |ready, not_ready, expected: f64| {
            let rate = RATES.rate_for_zone(ZoneNodeCounts { ready, not_ready });
            assert!((rate - expected).abs() < f64::EPSILON, "{ready} ready, {not_ready} not ready: {rate}");
        };
        check(3, 0, 0.1);
        check(1, 2, 0.1);
        check(2, 3, 0.0);
        check(3, 3, 0.1);
        check(40, 60, 0.01);
        check(0, 10, 0.1);
    }

    #[test]
    fn the_first_eviction_in_a_zone_is_delayed() {
        let mut limiter = EvictionLimiter::new(Duration::from_secs(8));
        let later = |seconds| EvictionPermit::Later(Some(Duration::from_secs(seconds)));
        assert_eq!(limiter.request_permit("a", "n1", 0.1, at(0)), later(10));
        assert_eq!(
            limiter.request_permit("a", "n1", 0.0, at(9)),
            EvictionPermit::Later(None),
            "the zone has turned out unhealthy"
        );
        assert_eq!(
            limiter.request_permit("a", "n1", 0.1, at(60)),
            later(10),
            "it may be about to come back with the others"
        );
        assert_eq!(limiter.request_permit("a", "n1", 0.1, at(70)), EvictionPermit::Now);
        limiter.cancel_request("n1");
        assert_eq!(limiter.request_permit("a", "n1", 0.1, at(900)), later(10));
    }

    #[test]
    fn evictions_in_a_zone_are_rate_limited() {
        let mut limiter = EvictionLimiter { settling_time: Duration::ZERO, ..EvictionLimiter::new(Duration::ZERO) };
        assert_eq!(limiter.request_permit("a", "n1", 0.1, at(0)), EvictionPermit::Now);
        assert_eq!(limiter.request_permit("a", "n1", 0.1, at(1)), EvictionPermit::Now, "it is its turn still");
        assert_eq!(limiter.request_permit("a", "n2", 0.1, at(2)), EvictionPermit::Later(Some(Duration::from_secs(9))));
        assert_eq!(limiter.request_permit("b", "n3", 0.1, at(2)), EvictionPermit::Now);
        assert_eq!(limiter.request_permit("a", "n2", 0.0, at(20)), EvictionPermit::Later(None));
        assert_eq!(limiter.request_permit("a", "n2", 0.1, at(20)), EvictionPermit::Now);
    }
}

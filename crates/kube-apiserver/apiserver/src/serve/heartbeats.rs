//! Starts the Lease renewals of a large cluster's nodes in batches.
//!
//! Most of a lone renewal's cost is waking three daemons and syncing the store's log. A batch pays that once. Each
//! renewal is still authorized, validated and stored before it is answered.
//!
//! Leader election uses Leases in other namespaces, so it does not wait.

use std::time::Duration;

use http::{Method, Uri};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest time that a renewal waits for its batch.
const WINDOW: Duration = Duration::from_millis(20);
/// Batching starts at this many renewals per second (2,500 nodes). Below that, the latency outweighs the CPU savings.
const MIN_RATE: u32 = 250;
const SECOND: Duration = Duration::from_secs(1);
const NODE_LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/";

#[derive(Default)]
pub struct HeartbeatBatcher(Mutex<State>);

#[derive(Default)]
struct State {
    /// When the latest batch starts.
    latest: Option<Instant>,
    /// The start of the second that is being counted, and its renewals.
    second: Option<(Instant, u32)>,
    /// Whether the second before reached [`MIN_RATE`].
    was_busy: bool,
}

impl State {
    /// Counts a renewal, and returns whether they are frequent enough for batches.
    fn record_renewal(&mut self, now: Instant) -> bool {
        let (start, count) = self.second.get_or_insert((now, 0));
        if now >= *start + SECOND {
            self.was_busy = *count >= MIN_RATE && now < *start + 2 * SECOND;
            (*start, *count) = (now, 0);
        }
        *count += 1;
        self.was_busy
    }
}

impl HeartbeatBatcher {
    /// Waits until a renewal may enter the filter chain.
    pub async fn wait(&self) {
        let now = Instant::now();
        let start = self.batch_start_time(now);
        if start > now {
            tokio::time::sleep_until(start).await;
        }
    }

    /// Returns when a renewal that arrives now starts. Batches are a window apart.
    fn batch_start_time(&self, now: Instant) -> Instant {
        let mut state = self.0.lock();
        if !state.record_renewal(now) {
            return now;
        }
        let start = state.latest.map_or(now, |latest| if latest > now { latest } else { now.max(latest + WINDOW) });
        *state.latest.insert(start)
    }
}

pub fn is_renewal(method: &Method, uri: &Uri) -> bool {
    method == Method::PUT && uri.path().starts_with(NODE_LEASES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_renewals_of_thousands_of_nodes_wait() {
        let (heartbeats, mut now) = (HeartbeatBatcher::default(), Instant::now());
        // Renews for five seconds, and returns the longest wait in the last two.
        let longest_wait_ms = |nodes: u32| {
            let waits = (0..nodes / 2).map(|_| {
                now += 10 * SECOND / nodes;
                (heartbeats.batch_start_time(now) - now).as_millis()
            });
            Vec::from_iter(waits).into_iter().skip(nodes as usize * 3 / 10).max()
        };
        assert_eq!([1000, 5000, 1000, 10].map(longest_wait_ms), [0, 20, 0, 0].map(Some));
    }

    #[test]
    fn leader_election_never_waits() {
        let lease = |namespace: &str| {
            Uri::try_from(format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/a")).expect("a path")
        };
        assert!(is_renewal(&Method::PUT, &lease("kube-node-lease")));
        assert!(!is_renewal(&Method::GET, &lease("kube-node-lease")));
        assert!(!is_renewal(&Method::PUT, &lease("kube-system")));
    }
}

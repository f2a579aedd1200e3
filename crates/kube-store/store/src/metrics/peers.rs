//! Metrics of the traffic between members.

use std::fmt::Debug;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

type Labels<const LABELS: usize> = [(&'static str, String); LABELS];

/// Histograms with etcd's buckets for round trips, from 0.1 ms to 3.3 s.
#[derive(Debug)]
struct RoundTripHistograms(Family<Labels<1>, Histogram>);

impl Default for RoundTripHistograms {
    fn default() -> Self {
        Self(Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.0001, 2.0, 16))))
    }
}

#[derive(Debug, Default)]
pub struct PeerTraffic {
    sent: Family<Labels<1>, Counter>,
    received: Family<Labels<1>, Counter>,
    failures: Family<Labels<1>, Counter>,
    active: Family<Labels<2>, Gauge>,
    disconnected: Family<Labels<2>, Counter>,
    round_trips: RoundTripHistograms,
}

#[derive(Debug, Clone)]
pub struct PeerLinkMetrics {
    pub sent_bytes: Counter,
    pub failures: Counter,
    pub active: Gauge,
    pub disconnected: Counter,
    pub round_trip_seconds: Histogram,
}

impl PeerTraffic {
    pub fn register(&self, registry: &mut Registry) {
        registry.register("etcd_network_peer_sent_bytes", "The total number of bytes sent to peers", self.sent.clone());
        registry.register(
            "etcd_network_peer_received_bytes",
            "The total number of bytes received from peers",
            self.received.clone(),
        );
        registry.register(
            "etcd_network_peer_sent_failures",
            "The total number of send failures from peers",
            self.failures.clone(),
        );
        registry.register(
            "etcd_network_active_peers",
            "The current number of active peer connections",
            self.active.clone(),
        );
        registry.register(
            "etcd_network_disconnected_peers",
            "The total number of disconnected peers",
            self.disconnected.clone(),
        );
        registry.register(
            "etcd_network_peer_round_trip_time_seconds",
            "Round-trip time of the probes sent to peers",
            self.round_trips.0.clone(),
        );
    }

    pub fn link_metrics(&self, me: u64, peer: u64) -> PeerLinkMetrics {
        let to = [("To", member_label(peer))];
        let both = [("Local", member_label(me)), ("Remote", member_label(peer))];
        PeerLinkMetrics {
            sent_bytes: self.sent.get_or_create(&to).clone(),
            failures: self.failures.get_or_create(&to).clone(),
            active: self.active.get_or_create(&both).clone(),
            disconnected: self.disconnected.get_or_create(&both).clone(),
            round_trip_seconds: self.round_trips.0.get_or_create(&to).clone(),
        }
    }

    /// Returns the counter of bytes received from a peer.
    pub fn from(&self, peer: u64) -> Counter {
        self.received.get_or_create(&[("From", member_label(peer))]).clone()
    }
}

fn member_label(member: u64) -> String {
    format!("{member:x}")
}

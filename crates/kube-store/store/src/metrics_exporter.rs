//! Exports [`Metrics`] and values read from the state at `/metrics`, under etcd's names where the meaning is the same.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nix::sys::resource::{Resource, getrlimit};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::checkpoint::COMMIT_SECONDS;
use crate::config::{CLUSTER_VERSION, ETCD_VERSION};
use crate::convert;
use crate::metrics::Metrics;
use crate::shared::SharedState;

pub fn register(registry: &mut Registry, shared: Arc<SharedState>, quota_bytes: u64) {
    let metrics = shared.metrics.clone();
    let mut add = |name, help, histogram: &Histogram| registry.register(name, help, histogram.clone());
    let help = "The latency distributions of fsync called by WAL";
    add("etcd_disk_wal_fsync_duration_seconds", help, &metrics.wal_syncs.0);
    let help = "The latency distribution of backend commits, of which each checkpoint has several";
    add("etcd_disk_backend_commit_duration_seconds", help, &COMMIT_SECONDS);
    let help = "The latency distribution of checkpoint writes";
    add("kube_store_checkpoint_duration_seconds", help, &metrics.checkpoints.0);
    let help = "The latency distribution of storage hash operation";
    add("etcd_mvcc_hash_duration_seconds", help, &metrics.hashes.0);
    let help = "The latency distribution of storage hash by revision operation";
    add("etcd_mvcc_hash_rev_duration_seconds", help, &metrics.revision_hashes.0);
    let help = "The latency distribution of backend defragmentation";
    add("etcd_disk_backend_defrag_duration_seconds", help, &metrics.defragmentations.0);
    let help = "The latency distribution of backend snapshots";
    add("etcd_disk_backend_snapshot_duration_seconds", help, &metrics.snapshots.0);
    metrics.calls.register(registry);
    metrics.peers.register(registry);
    for (name, help, counter) in counters(&metrics) {
        registry.register(name, help, counter.clone());
    }
    registry.register_collector(Box::new(ScrapeCollector { shared, quota_bytes }));
}

/// Returns the counters. Their names omit `_total`, which the encoder appends.
fn counters(metrics: &Metrics) -> [(&'static str, &'static str, &Counter); 15] {
    let Metrics { clients, operations, leases, .. } = metrics;
    [
        (
            "etcd_network_client_grpc_received_bytes",
            "The total number of bytes received from grpc clients",
            &clients.received,
        ),
        ("etcd_network_client_grpc_sent_bytes", "The total number of bytes sent to grpc clients", &clients.sent),
        ("etcd_mvcc_range", "Total number of ranges seen by this member", &operations.ranges),
        ("etcd_mvcc_put", "Total number of puts seen by this member", &operations.puts),
        ("etcd_mvcc_delete", "Total number of deletes seen by this member", &operations.deletes),
        ("etcd_mvcc_txn", "Total number of txns seen by this member", &operations.txns),
        ("etcd_debugging_lease_granted", "The total number of granted leases", &leases.granted),
        ("etcd_debugging_lease_revoked", "The total number of revoked leases", &leases.revoked),
        ("etcd_debugging_lease_renewed", "The number of renewed leases seen by the leader", &leases.renewed),
        ("etcd_debugging_server_lease_expired", "The total number of expired leases", &leases.expired),
        ("etcd_server_proposals_failed", "The total number of failed proposals seen", &metrics.failed_proposals),
        ("etcd_server_read_indexes_failed", "The total number of failed read indexes seen", &metrics.failed_reads),
        ("etcd_server_slow_read_indexes", "The total number of read indexes that timed out", &metrics.slow_reads),
        ("etcd_server_slow_apply", "The total number of slow apply requests", &metrics.slow_applies),
        (
            "etcd_server_heartbeat_send_failures",
            "The total number of heartbeats dropped because a peer's send queue was full",
            &metrics.unsent_heartbeats,
        ),
    ]
}

struct ScrapeCollector {
    shared: Arc<SharedState>,
    quota_bytes: u64,
}

impl std::fmt::Debug for ScrapeCollector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scrape").finish_non_exhaustive()
    }
}

/// The name, help text and value of a gauge that is computed from the state.
type Gauge = (&'static str, &'static str, i64);

impl ScrapeCollector {
    fn raft_gauges(&self) -> Vec<Gauge> {
        let status = &self.shared.status;
        vec![
            ("etcd_server_has_leader", "Whether or not a leader exists", i64::from(status.leader() != 0)),
            ("etcd_server_is_leader", "Whether or not this member is a leader", i64::from(self.shared.is_leader())),
            ("etcd_server_is_learner", "Whether or not this member is a learner", i64::from(self.is_learner())),
            (
                "etcd_server_proposals_committed_total",
                "The total number of consensus proposals committed",
                signed(status.committed()),
            ),
            (
                "etcd_server_proposals_applied_total",
                "The total number of consensus proposals applied",
                signed(status.applied()),
            ),
            (
                "etcd_server_proposals_pending",
                "The current number of pending proposals to commit",
                signed(status.pending()),
            ),
            (
                "etcd_server_quota_backend_bytes",
                "Current backend storage quota size in bytes",
                signed(self.quota_bytes),
            ),
            (
                "etcd_server_snapshot_apply_in_progress_total",
                "1 if the server is applying the incoming snapshot. 0 if none",
                signed(self.shared.metrics.snapshots_installing.load(Ordering::Relaxed)),
            ),
            ("os_fd_used", "The number of used file descriptors", open_files()),
            ("os_fd_limit", "The file descriptor limit", file_limit()),
            (
                "etcd_disk_wal_write_bytes_total",
                "Total number of bytes written in WAL",
                signed(self.shared.metrics.log_bytes.load(Ordering::Relaxed)),
            ),
        ]
    }

    /// Counters that etcd names without `_total`.
    fn unsuffixed_counters(&self) -> [(&'static str, &'static str, &Counter); 3] {
        let metrics = &self.shared.metrics;
        [
            (
                "etcd_server_learner_promote_successes",
                "The total number of successful learner promotions while this member is leader",
                &metrics.promotions,
            ),
            ("etcd_server_health_success", "The total number of successful health checks", &metrics.health_successes),
            ("etcd_server_health_failures", "The total number of failed health checks", &metrics.health_failures),
        ]
    }

    fn is_learner(&self) -> bool {
        self.shared.state.read().members.get(&self.shared.member_id).is_some_and(|member| member.is_learner)
    }

    /// Returns the info metrics, as name, help text, label and label value.
    fn info_metrics(&self) -> [(&'static str, &'static str, &'static str, String); 3] {
        let cluster = CLUSTER_VERSION.rsplit_once('.').map_or(CLUSTER_VERSION, |(minor, _)| minor);
        [
            (
                "etcd_server_version",
                "Which version is running. 1 for 'server_version' label with current version",
                "server_version",
                ETCD_VERSION.to_owned(),
            ),
            (
                "etcd_cluster_version",
                "Which version is running. 1 for 'cluster_version' label with current cluster version",
                "cluster_version",
                cluster.to_owned(),
            ),
            (
                "etcd_server_id",
                "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID",
                "server_id",
                format!("{:x}", self.shared.member_id),
            ),
        ]
    }

    fn mvcc_gauges(&self) -> Vec<Gauge> {
        let state = self.shared.state.read();
        let kv = &state.kv;
        let compacted = convert::compact_revision(kv.compacted());
        let in_use = signed(kv.size_bytes());
        vec![
            ("etcd_debugging_mvcc_keys_total", "Total number of keys", signed(kv.live_keys())),
            ("etcd_debugging_mvcc_current_revision", "The current revision of store", kv.revision()),
            ("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction in store", compacted),
            ("etcd_debugging_mvcc_watcher_total", "Total number of watchers", signed(self.shared.hub.watchers())),
            (
                "etcd_debugging_mvcc_watch_stream_total",
                "Total number of watch streams",
                signed(self.shared.hub.streams()),
            ),
            ("etcd_debugging_auth_revision", "The current revision of auth store", signed(state.auth.revision())),
            ("etcd_debugging_lease_total", "Number of leases", signed(kv.leases().len())),
            (
                "etcd_mvcc_db_total_size_in_bytes",
                "Total size of the underlying database physically allocated in bytes",
                // Data that is not in a checkpoint yet also counts against the quota.
                signed(self.shared.metrics.disk_bytes.load(Ordering::Relaxed)).max(in_use),
            ),
            (
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Total size of the underlying database logically in use in bytes",
                in_use,
            ),
        ]
    }
}

impl Collector for ScrapeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        for (name, help, value) in self.raft_gauges().into_iter().chain(self.mvcc_gauges()) {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        for (name, help, counter) in self.unsuffixed_counters() {
            // Encode it as a gauge, so that the name gets no `_total` suffix.
            let sample = ConstGauge::new(signed(counter.get()));
            sample.encode(encoder.encode_descriptor(name, help, None, counter.metric_type())?)?;
        }
        let changes = ConstCounter::new(self.shared.status.leader_changes());
        let help = "The number of leader changes seen";
        let kind = changes.metric_type();
        changes.encode(encoder.encode_descriptor("etcd_server_leader_changes_seen", help, None, kind)?)?;
        for (name, help, label, value) in self.info_metrics() {
            let kind = prometheus_client::metrics::MetricType::Gauge;
            let mut fact = encoder.encode_descriptor(name, help, None, kind)?;
            ConstGauge::new(1_i64).encode(fact.encode_family(&[(label, value)])?)?;
        }
        Ok(())
    }
}

fn open_files() -> i64 {
    std::fs::read_dir("/proc/self/fd").map_or(0, |files| signed(files.count()))
}

fn file_limit() -> i64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| signed(soft))
}

fn signed(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

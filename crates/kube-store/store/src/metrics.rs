//! Counters and histograms that the store updates as it runs. [`crate::metrics_exporter`] names and exports them.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

mod grpc;
mod peers;

pub use grpc::{CountedStream, GrpcMetrics};
pub use peers::{PeerLinkMetrics, PeerTraffic};

use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::response_op::Response;
use crate::state::Outcome;

/// A histogram of durations in seconds, with etcd's buckets from 1 ms to 8 s.
#[derive(Debug)]
pub struct DurationHistogram(pub Histogram);

impl Default for DurationHistogram {
    fn default() -> DurationHistogram {
        DurationHistogram(Histogram::new(exponential_buckets(0.001, 2.0, 14)))
    }
}

impl DurationHistogram {
    pub fn observe(&self, took: Duration) {
        self.0.observe(took.as_secs_f64());
    }
}

/// Metrics that are updated as events occur. The others are computed from the state at each scrape.
#[derive(Debug, Default)]
pub struct Metrics {
    pub wal_syncs: DurationHistogram,
    /// The operations in progress on the WAL's disk and on the checkpoint's disk.
    pub log_disk: DiskOperation,
    pub checkpoint_disk: DiskOperation,
    pub checkpoints: DurationHistogram,
    pub calls: GrpcMetrics,
    pub peers: PeerTraffic,
    pub hashes: DurationHistogram,
    pub revision_hashes: DurationHistogram,
    pub defragmentations: DurationHistogram,
    /// Set until the checkpoint thread takes up a Defragment request.
    pub defragmentation_pending: AtomicBool,
    pub snapshots: DurationHistogram,
    pub promotions: Counter,
    /// The number of snapshots from the leader that are being written to disk.
    pub snapshots_installing: AtomicU64,
    pub clients: Traffic,
    pub operations: OperationCounters,
    pub leases: LeaseCounters,
    pub failed_proposals: Counter,
    pub failed_reads: Counter,
    pub slow_reads: Counter,
    pub slow_applies: Counter,
    pub unsent_heartbeats: Counter,
    pub health_successes: Counter,
    pub health_failures: Counter,
    /// The size of the checkpoint file.
    pub disk_bytes: AtomicU64,
    /// The bytes appended to the WAL since startup.
    pub log_bytes: AtomicU64,
}

/// The bytes received and sent on a port.
#[derive(Debug, Default, Clone)]
pub struct Traffic {
    pub received: Counter,
    pub sent: Counter,
}

#[derive(Debug, Default)]
pub struct OperationCounters {
    pub ranges: Counter,
    pub puts: Counter,
    pub deletes: Counter,
    pub txns: Counter,
}

#[derive(Debug, Default)]
pub struct LeaseCounters {
    pub granted: Counter,
    pub revoked: Counter,
    pub renewed: Counter,
    pub expired: Counter,
}

impl OperationCounters {
    /// Counts each operation of a transaction, and the transaction itself if it had more than one.
    pub fn count_txn(&self, txn: &pb::TxnResponse) {
        if self.count_nested(txn) > 1 {
            self.txns.inc();
        }
    }

    fn count_nested(&self, txn: &pb::TxnResponse) -> usize {
        let count = |op: &pb::ResponseOp| {
            let counter = match &op.response {
                Some(Response::ResponseTxn(txn)) => return self.count_nested(txn),
                Some(Response::ResponseRange(_)) => &self.ranges,
                Some(Response::ResponsePut(_)) => &self.puts,
                Some(Response::ResponseDeleteRange(_)) => &self.deletes,
                None => return 0,
            };
            counter.inc();
            1
        };
        txn.responses.iter().map(count).sum()
    }
}

/// The disk operation in progress, if any: its start, and the duration after which it counts as stalled.
#[derive(Debug, Default)]
pub struct DiskOperation(Mutex<Option<(Instant, Duration)>>);

impl DiskOperation {
    pub fn track<T>(&self, stall_timeout: Duration, work: impl FnOnce() -> T) -> T {
        *self.0.lock() = Some((Instant::now(), stall_timeout));
        let done = work();
        *self.0.lock() = None;
        done
    }

    /// Returns how long the operation has run, if it is stalled.
    fn stalled_for(&self) -> Option<Duration> {
        let (since, stall_timeout) = (*self.0.lock())?;
        Some(since.elapsed()).filter(|took| *took >= stall_timeout)
    }
}

impl Metrics {
    /// If a disk write is stalled, returns whether it is for the log or the checkpoint, and how long it has run.
    pub fn stalled_disk(&self) -> Option<(&'static str, Duration)> {
        let disks = [("log", &self.log_disk), ("checkpoint", &self.checkpoint_disk)];
        disks.into_iter().find_map(|(what, disk)| Some((what, disk.stalled_for()?)))
    }

    /// Counts the operations of an applied entry.
    pub fn count_outcome(&self, outcome: &Outcome) {
        let counter = match outcome {
            Outcome::Txn(txn) => return self.operations.count_txn(txn),
            Outcome::Put(_) => &self.operations.puts,
            Outcome::DeleteRange(_) => &self.operations.deletes,
            Outcome::LeaseGrant(_) => &self.leases.granted,
            Outcome::LeaseRevoke(_) => &self.leases.revoked,
            _ => return,
        };
        counter.inc();
    }

    /// Counts a proposal that failed because of the cluster's state. Errors that the request itself caused are not
    /// counted.
    pub fn count_proposal(&self, answer: &Result<Outcome, RequestError>) {
        use RequestError::{LeaderTransferTimedOut, NoLeader, Stopped, TimedOut, TooManyRequests};
        let failed = [LeaderTransferTimedOut, NoLeader, Stopped, TimedOut, TooManyRequests];
        if answer.as_ref().is_err_and(|refusal| failed.contains(refusal)) {
            self.failed_proposals.inc();
        }
    }

    pub fn count_read(&self, read: Result<(), RequestError>) {
        match read {
            Ok(()) => {}
            Err(RequestError::TimedOut) => _ = self.slow_reads.inc(),
            Err(_) => _ = self.failed_reads.inc(),
        }
    }
}

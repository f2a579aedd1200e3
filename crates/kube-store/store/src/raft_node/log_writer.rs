//! The log thread: appends Raft's entries and hard state to the WAL, with one sync for all queued writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::prelude::{Entry, HardState};
use raftlog::{Record, Wal};
use tokio::sync::mpsc::UnboundedSender;

use super::effects::WalWrite;
use super::input::Input;
use crate::metrics::Metrics;

/// A batch stops taking queued writes once it reaches this size.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// A WAL sync that takes longer than this is logged.
const SLOW_SYNC_MS: u128 = 1_000;
/// While a sync takes longer than this, the disk counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The WAL, which the Raft thread may also append to while the log thread is idle.
pub struct Log {
    pub wal: Mutex<Wal>,
    /// Writes that were sent to the log thread and have not succeeded yet.
    pub queued: AtomicUsize,
    pub metrics: Arc<Metrics>,
}

impl Log {
    /// The body of the log thread. Runs until the Raft thread exits or a write fails.
    pub fn run(&self, writes: &Receiver<WalWrite>, inputs: &UnboundedSender<Input>) {
        if let Err(error) = self.write_all(writes, inputs) {
            // This fails only if the Raft thread has already exited.
            let _ = inputs.send(Input::Failed(error.into()));
        }
    }

    fn write_all(&self, writes: &Receiver<WalWrite>, inputs: &UnboundedSender<Input>) -> Result<(), raftlog::Error> {
        while let Ok(first) = writes.recv() {
            let mut records = Vec::new();
            let mut newest = None;
            let mut last = None;
            let (mut taken, mut bytes) = (0, 0);
            let mut next = Some(first);
            while let Some(write) = next {
                taken += 1;
                match write {
                    WalWrite::Append { number, entries, hard_state } => {
                        bytes += entries.iter().map(|e| e.data.len()).sum::<usize>();
                        records.extend(entries.into_iter().map(entry_to_log).map(Record::Entry));
                        newest = Some((number, hard_state));
                    }
                    // These end the batch, because the entries before them must be synced first.
                    WalWrite::Truncate(_) | WalWrite::Reset(_) => {
                        last = Some(write);
                        break;
                    }
                }
                next = (bytes < MAX_BATCH_BYTES).then(|| writes.try_recv().ok()).flatten();
            }
            if let Some((number, hard_state)) = newest {
                // A batch is atomic, so only its last hard state is needed.
                records.push(hard_state_record(&hard_state));
                self.append(&records)?;
                // If the Raft thread has exited, the next `recv` fails and this thread exits too.
                let _ = inputs.send(Input::Persisted { number });
            }
            match last {
                Some(WalWrite::Truncate(entry_id)) => {
                    let removed = self.metrics.log_disk.track(STALL_TIMEOUT, || self.wal.lock().truncate(entry_id))?;
                    tracing::debug!(index = entry_id.index, removed, "purged WAL segments covered by a checkpoint");
                }
                Some(WalWrite::Reset(entry_id)) => {
                    self.metrics.log_disk.track(STALL_TIMEOUT, || self.wal.lock().reset(entry_id))?;
                    tracing::debug!(index = entry_id.index, "reset the WAL after installing a snapshot");
                }
                _ => {}
            }
            self.queued.fetch_sub(taken, Ordering::Release);
        }
        Ok(())
    }

    /// Appends and syncs on the calling thread.
    pub fn append_now(&self, entries: Vec<Entry>, hard_state: &HardState) -> Result<(), raftlog::Error> {
        self.append(&Vec::from_iter(
            entries.into_iter().map(entry_to_log).map(Record::Entry).chain([hard_state_record(hard_state)]),
        ))
    }

    /// Returns once the records are on disk: [`Wal::append`] ends with `fdatasync`.
    fn append(&self, records: &[Record]) -> Result<(), raftlog::Error> {
        let mut wal = self.wal.lock();
        let start = Instant::now();
        self.metrics.log_disk.track(STALL_TIMEOUT, || wal.append(records))?;
        let took = start.elapsed();
        self.metrics.wal_syncs.observe(took);
        self.metrics.log_bytes.store(wal.appended_bytes(), Ordering::Relaxed);
        if took.as_millis() > SLOW_SYNC_MS {
            tracing::warn!(took_ms = took.as_millis(), records = records.len(), "slow fdatasync");
        }
        Ok(())
    }
}

pub fn entry_to_log(entry: Entry) -> raftlog::Entry {
    raftlog::Entry {
        index: entry.index,
        term: entry.term,
        kind: u8::try_from(entry.entry_type).expect("Raft has three kinds of entries"),
        context: Bytes::from(entry.context),
        data: Bytes::from(entry.data),
    }
}

pub fn entry_from_log(entry: raftlog::Entry) -> Entry {
    Entry {
        index: entry.index,
        term: entry.term,
        entry_type: i32::from(entry.kind),
        context: entry.context.into(),
        data: entry.data.into(),
        ..Entry::default()
    }
}

fn hard_state_record(state: &HardState) -> Record {
    Record::HardState(raftlog::HardState { term: state.term, vote: state.vote, commit: state.commit })
}

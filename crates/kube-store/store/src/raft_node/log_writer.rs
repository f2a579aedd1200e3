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

use super::effects::Write;
use super::input::Input;
use crate::metrics::Gauges;

/// No more queued writes are added to a batch of this size.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// A slower sync is logged.
const SLOW_SYNC_MS: u128 = 1_000;
/// While a sync takes longer than this, the disk counts as hung.
const MAY_TAKE: Duration = Duration::from_secs(2);

/// The log, which the Raft thread may also append to while the log thread is idle.
pub struct Log {
    pub wal: Mutex<Wal>,
    /// Writes that were sent to the log thread and have not succeeded yet.
    pub queued: AtomicUsize,
    pub gauges: Arc<Gauges>,
}

pub struct LogWriter {
    pub log: Arc<Log>,
    pub writes: Receiver<Write>,
    pub inputs: UnboundedSender<Input>,
}

impl LogWriter {
    /// Runs until the Raft thread exits or a write fails.
    pub fn run(self) {
        if let Err(error) = self.write_all() {
            // This fails only if the Raft thread has already exited.
            let _ = self.inputs.send(Input::Failed(error.into()));
        }
    }

    fn write_all(&self) -> Result<(), raftlog::Error> {
        let log = &self.log;
        while let Ok(first) = self.writes.recv() {
            let mut records = Vec::new();
            let mut newest = None;
            let mut last = None;
            let (mut taken, mut bytes) = (0, 0);
            let mut next = Some(first);
            while let Some(write) = next {
                taken += 1;
                match write {
                    Write::Append { number, entries, hard_state } => {
                        bytes += entries.iter().map(|e| e.data.len()).sum::<usize>();
                        records.extend(entries.into_iter().map(entry_record));
                        newest = Some((number, hard_state));
                    }
                    // Both refer to earlier entries, so those are synced first.
                    Write::Cut(_) | Write::Jump(_) => {
                        last = Some(write);
                        break;
                    }
                }
                next = (bytes < MAX_BATCH_BYTES).then(|| self.writes.try_recv().ok()).flatten();
            }
            if let Some((number, hard_state)) = newest {
                // A batch is atomic, so only its last hard state is needed.
                records.push(state_record(&hard_state));
                log.append(&records)?;
                // If the Raft thread has exited, the next `recv` fails and this thread exits too.
                let _ = self.inputs.send(Input::Persisted { number });
            }
            match last {
                Some(Write::Cut(mark)) => {
                    let removed = log.gauges.log_disk.during(MAY_TAKE, || log.wal.lock().cut(mark))?;
                    tracing::debug!(index = mark.index, removed, "purged WAL segments covered by a checkpoint");
                }
                Some(Write::Jump(mark)) => {
                    log.gauges.log_disk.during(MAY_TAKE, || log.wal.lock().jump(mark))?;
                    tracing::debug!(index = mark.index, "reset the WAL after installing a snapshot");
                }
                _ => {}
            }
            log.queued.fetch_sub(taken, Ordering::Release);
        }
        Ok(())
    }
}

impl Log {
    /// Appends and syncs on the calling thread.
    pub fn append_now(&self, entries: Vec<Entry>, hard_state: &HardState) -> Result<(), raftlog::Error> {
        self.append(&Vec::from_iter(entries.into_iter().map(entry_record).chain([state_record(hard_state)])))
    }

    /// Returns once the records are on disk: [`Wal::append`] ends with `fdatasync`.
    fn append(&self, records: &[Record]) -> Result<(), raftlog::Error> {
        let mut wal = self.wal.lock();
        let start = Instant::now();
        self.gauges.log_disk.during(MAY_TAKE, || wal.append(records))?;
        let took = start.elapsed();
        self.gauges.syncs.observe(took);
        self.gauges.set_log_bytes(wal.appended_bytes());
        if took.as_millis() > SLOW_SYNC_MS {
            tracing::warn!(took_ms = took.as_millis(), records = records.len(), "slow fdatasync");
        }
        Ok(())
    }
}

fn entry_record(entry: Entry) -> Record {
    Record::Entry(to_log(entry))
}

pub fn to_log(entry: Entry) -> raftlog::Entry {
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

fn state_record(state: &HardState) -> Record {
    Record::HardState(raftlog::HardState { term: state.term, vote: state.vote, commit: state.commit })
}

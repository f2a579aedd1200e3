//! The checkpoint thread, which writes checkpoints without blocking the Raft thread or the WAL.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use raftlog::EntryId;
use tokio::sync::mpsc::UnboundedSender;

use super::effects::CheckpointJob;
use super::input::Input;
use crate::checkpoint::Checkpoint;
use crate::metrics::Metrics;

/// The engine's cache is freed after this long without a checkpoint.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// Returns the duration after which writing `bytes` counts as a stalled disk.
fn stall_timeout(bytes: u64) -> Duration {
    const BASE_TIMEOUT: Duration = Duration::from_secs(10);
    const BYTES_PER_SECOND: u64 = 1 << 20;
    BASE_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND)
}

/// Estimates the I/O of a checkpoint. Removing records reads and rewrites their pages, and replacing all reads the file.
fn io_bytes(job: &CheckpointJob, file_bytes: u64) -> u64 {
    const BYTES_PER_REMOVAL: u64 = 16 << 10;
    let removed = if job.is_full { file_bytes } else { job.changes.removed.len() as u64 * BYTES_PER_REMOVAL };
    job.changes.written_bytes as u64 + removed.min(file_bytes)
}

/// Waits for the next job. Returns `None` when the member stops.
fn next_job(jobs: &Receiver<CheckpointJob>, checkpoint: &mut Checkpoint) -> Option<CheckpointJob> {
    match jobs.recv_timeout(IDLE_TIME) {
        Err(RecvTimeoutError::Timeout) => {
            if checkpoint.release_memory() {
                tracing::debug!("freed the checkpoint's cache");
            }
            jobs.recv().ok()
        }
        job => job.ok(),
    }
}

pub fn run(
    mut checkpoint: Checkpoint,
    jobs: &Receiver<CheckpointJob>,
    inputs: &UnboundedSender<Input>,
    metrics: &Arc<Metrics>,
) {
    metrics.disk_bytes.store(checkpoint.size_on_disk(), Ordering::Relaxed);
    while let Some(mut job) = next_job(jobs, &mut checkpoint) {
        drop(job.replaced.take());
        let start = Instant::now();
        let entry_id = EntryId { index: job.head.applied_index, term: job.head.applied_term };
        let (written, removed) = (job.changes.written.len(), job.changes.removed.len());
        let bytes = io_bytes(&job, checkpoint.size_on_disk());
        failpoint!("checkpoint-before-save");
        let saved = metrics.checkpoint_disk.track(stall_timeout(bytes), || {
            if job.is_full {
                checkpoint.replace(&job.head, &job.changes.written)
            } else {
                checkpoint.save(&job.head, job.changes)
            }
        });
        failpoint!("checkpoint-after-save");
        metrics.checkpoints.observe(start.elapsed());
        metrics.disk_bytes.store(checkpoint.size_on_disk(), Ordering::Relaxed);
        let input = match saved {
            Ok(()) => {
                tracing::debug!(index = entry_id.index, written, removed, "checkpoint saved");
                Input::Checkpointed(entry_id)
            }
            Err(error) => Input::Failed(error),
        };
        if inputs.send(input).is_err() {
            return;
        }
        // The WAL can already be truncated. Defragmenting delays only the next checkpoint.
        let all = checkpoint.size_on_disk();
        let is_requested = metrics.defragmentation_pending.swap(false, Ordering::Relaxed);
        if let Err(error) =
            metrics.checkpoint_disk.track(stall_timeout(all), || checkpoint.defragment_if_sparse(is_requested))
        {
            let _ = inputs.send(Input::Failed(error));
            return;
        }
        metrics.disk_bytes.store(checkpoint.size_on_disk(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use mvcc::{Revision, UnsavedChanges};

    use super::*;
    use crate::pb::kvraft::Head;

    #[test]
    fn a_large_compaction_is_not_mistaken_for_a_stalled_disk() {
        let seconds = |removals: usize, is_full: bool| {
            let mut changes = UnsavedChanges::default();
            changes.removed.resize(removals, Revision { main: 1, sub: 0 });
            stall_timeout(io_bytes(&CheckpointJob { head: Head::default(), changes, is_full, replaced: None }, 1 << 30))
                .as_secs()
        };
        assert_eq!([0, 6_400, 400_000].map(|removals| seconds(removals, false)), [10, 110, 1_034]);
        assert_eq!(seconds(0, true), 1_034);
    }
}

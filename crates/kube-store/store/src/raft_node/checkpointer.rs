//! The checkpoint thread, which writes checkpoints without blocking the Raft thread or the WAL.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use raftlog::Mark;
use tokio::sync::mpsc::UnboundedSender;

use super::effects::Job;
use super::input::Input;
use crate::checkpoint::Checkpoint;
use crate::metrics::Gauges;

/// The engine's cache is freed after this long without a checkpoint.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// Returns the duration after which writing `bytes` counts as a stalled disk.
fn may_take(bytes: u64) -> Duration {
    const AT_ALL: Duration = Duration::from_secs(10);
    const BYTES_PER_SECOND: u64 = 1 << 20;
    AT_ALL + Duration::from_secs(bytes / BYTES_PER_SECOND)
}

/// Estimates the I/O of a checkpoint. Removing records reads and rewrites their pages, and replacing all reads the file.
fn io_bytes(job: &Job, file_bytes: u64) -> u64 {
    const BYTES_PER_REMOVAL: u64 = 16 << 10;
    let removed = if job.whole { file_bytes } else { job.changes.removed.len() as u64 * BYTES_PER_REMOVAL };
    job.changes.written_bytes as u64 + removed.min(file_bytes)
}

/// Waits for the next job. Returns `None` when the member stops.
fn next_job(jobs: &Receiver<Job>, checkpoint: &mut dyn Checkpoint) -> Option<Job> {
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
    mut checkpoint: Box<dyn Checkpoint>,
    jobs: &Receiver<Job>,
    inputs: &UnboundedSender<Input>,
    gauges: &Arc<Gauges>,
) {
    gauges.set_disk_bytes(checkpoint.size_on_disk());
    while let Some(mut job) = next_job(jobs, &mut *checkpoint) {
        drop(job.replaced.take());
        let start = Instant::now();
        let mark = Mark { index: job.head.applied_index, term: job.head.applied_term };
        let (written, removed) = (job.changes.written.len(), job.changes.removed.len());
        let bytes = io_bytes(&job, checkpoint.size_on_disk());
        failpoint!("checkpoint-before-save");
        let saved = gauges.checkpoint_disk.during(may_take(bytes), || {
            if job.whole {
                checkpoint.replace(&job.head, &job.changes.written)
            } else {
                checkpoint.save(&job.head, job.changes)
            }
        });
        failpoint!("checkpoint-after-save");
        gauges.checkpoints.observe(start.elapsed());
        gauges.set_disk_bytes(checkpoint.size_on_disk());
        let input = match saved {
            Ok(()) => {
                tracing::debug!(index = mark.index, written, removed, "checkpoint saved");
                Input::Checkpointed(mark)
            }
            Err(error) => Input::Failed(error),
        };
        if inputs.send(input).is_err() {
            return;
        }
        // The WAL can already be truncated. Defragmenting delays only the next checkpoint.
        let all = checkpoint.size_on_disk();
        let is_requested = gauges.defragmentation_pending.swap(false, Ordering::Relaxed);
        if let Err(error) = gauges.checkpoint_disk.during(may_take(all), || checkpoint.tidy(is_requested)) {
            let _ = inputs.send(Input::Failed(error));
            return;
        }
        gauges.set_disk_bytes(checkpoint.size_on_disk());
    }
}

#[cfg(test)]
mod tests {
    use mvcc::{Revision, Unsaved};

    use super::*;
    use crate::pb::kvraft::Head;

    #[test]
    fn a_large_compaction_is_not_mistaken_for_a_stalled_disk() {
        let seconds = |removals: usize, whole: bool| {
            let mut changes = Unsaved::default();
            changes.removed.resize(removals, Revision { main: 1, sub: 0 });
            may_take(io_bytes(&Job { head: Head::default(), changes, whole, replaced: None }, 1 << 30)).as_secs()
        };
        assert_eq!([0, 6_400, 400_000].map(|removals| seconds(removals, false)), [10, 110, 1_034]);
        assert_eq!(seconds(0, true), 1_034);
    }
}

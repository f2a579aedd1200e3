//! Writes the latest decisions about annotated pods to files, which `kubeadm explain decision FILE` replays.

use std::fs::{self, OpenOptions};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::Context;
use scheduling::record::Record;

const MAX_RECORDS: usize = 32;
/// The average time between two records. It is limited because any pod can request one, and each copies the whole
/// snapshot.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// The burst size of that rate limit.
const BURST: u32 = 8;
const FILE_SUFFIX: &str = ".decision.json";

pub struct DecisionRecorder {
    writer: SyncSender<Record>,
    /// The rate limiter's clock. Each record advances it by [`MIN_INTERVAL`], up to [`BURST`] intervals ahead of now.
    rate_limit_time: Instant,
}

impl DecisionRecorder {
    /// Queues a record for writing. Returns false if the rate limit is reached or the queue is full.
    pub(crate) fn try_record(&mut self, now: Instant, record: impl FnOnce() -> Record) -> bool {
        let rate_limit_time = self.rate_limit_time.max(now) + MIN_INTERVAL;
        if rate_limit_time > now + MIN_INTERVAL * BURST {
            return false;
        }
        self.rate_limit_time = rate_limit_time;
        self.writer.try_send(record()).is_ok()
    }
}

/// Starts the thread that writes the records.
pub fn start(dir: PathBuf) -> anyhow::Result<DecisionRecorder> {
    fs::create_dir_all(&dir).with_context(|| format!("--record-decisions-dir: failed to create {}", dir.display()))?;
    let (writer, waiting) = sync_channel::<Record>(BURST as usize);
    std::thread::spawn(move || {
        for record in waiting {
            match write(&dir, &record) {
                Ok(file) => tracing::info!(pod = record.pod.key(), ?file, "recorded scheduling decision"),
                Err(error) => tracing::warn!(pod = record.pod.key(), %error, "failed to record scheduling decision"),
            }
        }
    });
    Ok(DecisionRecorder { writer, rate_limit_time: Instant::now() })
}

fn write(dir: &Path, record: &Record) -> std::io::Result<PathBuf> {
    let (now, part) = (jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.6fZ"), dir.join(".part"));
    let path = dir.join(format!("{now}_{}_{:.128}{FILE_SUFFIX}", record.pod.namespace, record.pod.name));
    let mut file = BufWriter::new(OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&part)?);
    serde_json::to_writer(&mut file, record)?;
    file.flush()?;
    fs::rename(part, &path)?;
    let mut all: Vec<PathBuf> = fs::read_dir(dir)?.flatten().map(|entry| entry.path()).collect();
    all.retain(|path| path.to_string_lossy().ends_with(FILE_SUFFIX));
    all.sort();
    all.iter().rev().skip(MAX_RECORDS).try_for_each(fs::remove_file)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use scheduling::{PodInfo, Snapshot};

    use super::*;

    fn record() -> Record {
        let (pod, snapshot) = (PodInfo::default(), Snapshot::default());
        Record { outcome: String::new(), seed: 0, is_shared: false, pod, snapshot }
    }

    #[test]
    fn records_are_rate_limited_after_a_burst() {
        let ((writer, _waiting), now) = (sync_channel(MAX_RECORDS), Instant::now());
        let mut records = DecisionRecorder { writer, rate_limit_time: now };
        let kept = [0, 1, 100]
            .map(|paces: u32| (0..20).filter(|_| records.try_record(now + MIN_INTERVAL * paces, record)).count());
        assert_eq!(kept, [8, 1, 8]);
    }
}

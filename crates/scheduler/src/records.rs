//! Keeps the last decisions about pods that ask for it, a file each: `kubeadm explain decision FILE` replays them.

use std::fs::{self, OpenOptions};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::Context;
use scheduling::record::Record;

const KEPT: usize = 32;
/// Whoever makes pods can ask for records, and each takes a copy of the whole snapshot.
const PACE: Duration = Duration::from_secs(2);
const SUFFIX: &str = ".decision.json";

pub struct Records {
    writer: SyncSender<Record>,
    last: Option<Instant>,
}

impl Records {
    /// False if it has come too soon after the last one.
    pub fn keep(&mut self, now: Instant, record: impl FnOnce() -> Record) -> bool {
        if self.last.is_some_and(|last| now < last + PACE) {
            return false;
        }
        self.last = Some(now);
        self.writer.try_send(record()).is_ok()
    }
}

/// They are written on a thread of their own.
pub fn start(dir: PathBuf) -> anyhow::Result<Records> {
    fs::create_dir_all(&dir).with_context(|| format!("--record-decisions-dir: cannot make {}", dir.display()))?;
    let (writer, waiting) = sync_channel::<Record>(1);
    std::thread::spawn(move || {
        for record in waiting {
            match write(&dir, &record) {
                Ok(file) => tracing::info!(pod = record.pod.key(), ?file, "recorded a decision"),
                Err(error) => tracing::warn!(pod = record.pod.key(), %error, "cannot record a decision"),
            }
        }
    });
    Ok(Records { writer, last: None })
}

fn write(dir: &Path, record: &Record) -> std::io::Result<PathBuf> {
    let (now, part) = (jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.6fZ"), dir.join(".part"));
    let path = dir.join(format!("{now}_{}_{:.128}{SUFFIX}", record.pod.namespace, record.pod.name));
    let mut file = BufWriter::new(OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&part)?);
    serde_json::to_writer(&mut file, record)?;
    file.flush()?;
    fs::rename(part, &path)?;
    let mut all: Vec<PathBuf> = fs::read_dir(dir)?.flatten().map(|entry| entry.path()).collect();
    all.retain(|path| path.to_string_lossy().ends_with(SUFFIX));
    all.sort();
    all.iter().rev().skip(KEPT).try_for_each(fs::remove_file)?;
    Ok(path)
}

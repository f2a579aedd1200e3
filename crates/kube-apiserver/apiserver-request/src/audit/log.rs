//! The audit log file, with one event per line. When it is full, it is renamed with a timestamp.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use flate2::write::GzEncoder;
use jiff::{SignedDuration, Timestamp};

const TIMESTAMP_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// The rotation limits of the audit log. Zero means no limit.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub bytes: u64,
    pub backups: usize,
    pub days: u32,
    /// Whether rotated files are compressed.
    pub compresses: bool,
}

pub struct Log {
    path: PathBuf,
    limits: Limits,
    /// The open file and its length, or `None` for standard output.
    file: Option<(File, u64)>,
    compressor: Option<JoinHandle<()>>,
}

/// Compresses a rotated file. The original is deleted only once the compressed file is complete.
fn compress(path: &Path) -> io::Result<()> {
    let mut plain = File::open(path)?;
    let draft = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(compressed_path(path))?;
    let mut compressor = GzEncoder::new(draft, flate2::Compression::fast());
    let written = io::copy(&mut plain, &mut compressor).and_then(|_| compressor.finish()?.sync_all());
    // An incomplete file would take up the last space of a full disk.
    written.inspect_err(|_| drop(fs::remove_file(compressed_path(path))))?;
    fs::remove_file(path)
}

fn compressed_path(path: &Path) -> PathBuf {
    format!("{}.gz", path.display()).into()
}

/// Runs `work` and only logs a failure, because failed housekeeping loses no event.
fn run_logging_error(what: &str, path: &Path, work: fn(&Path) -> io::Result<()>) {
    if let Some(error) = work(path).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(path = %path.display(), %error, "failed to {what} rotated audit log file");
    }
}

fn open(path: &Path) -> io::Result<(File, u64)> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    Ok((file, length))
}

impl Log {
    pub fn new(path: &Path, limits: Limits) -> io::Result<Self> {
        let file = (path != Path::new("-")).then(|| open(path)).transpose()?;
        Ok(Self { path: path.to_owned(), limits, file, compressor: None })
    }

    pub fn write(&mut self, line: &[u8], now: Timestamp) -> io::Result<()> {
        let is_full = |(_, length): &(File, u64)| *length > 0 && length + line.len() as u64 > self.limits.bytes;
        if self.limits.bytes > 0 && self.file.as_ref().is_some_and(is_full) {
            self.rotate(now)?;
        }
        let Some((file, length)) = &mut self.file else { return io::stdout().write_all(line) };
        let mut rest = line;
        while !rest.is_empty() {
            match file.write(rest) {
                Ok(written @ 1..) => rest = &rest[written..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                failed => {
                    // Remove a partial line, such as from a full disk, because it would corrupt the next one.
                    file.set_len(file.metadata()?.len().saturating_sub((line.len() - rest.len()) as u64))?;
                    return Err(failed.err().unwrap_or_else(|| io::ErrorKind::WriteZero.into()));
                }
            }
        }
        *length += line.len() as u64;
        Ok(())
    }

    /// `audit.log` becomes `audit-2026-01-02T03-04-05.678.log`.
    fn rotate(&mut self, now: Timestamp) -> io::Result<()> {
        let before = format!("{}-", self.path.file_stem().unwrap_or_default().display());
        let after = self.path.extension().map(|extension| format!(".{}", extension.display())).unwrap_or_default();
        let (path, name) = (std::path::absolute(&self.path)?, |stamp: &str| format!("{before}{stamp}{after}"));
        match fs::rename(&path, path.with_file_name(name(&now.strftime(TIMESTAMP_FORMAT).to_string()))) {
            // Another program has already rotated the file.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => self.file = Some(open(&path)?),
        }
        let stamp =
            |name: &str| Some(name.trim_end_matches(".gz").strip_prefix(&before)?.strip_suffix(&after)?.to_owned());
        let all =
            fs::read_dir(path.parent().unwrap_or(&path))?.filter_map(|entry| stamp(entry.ok()?.file_name().to_str()?));
        let stamps =
            BTreeSet::from_iter(all.filter(|stamp| jiff::civil::DateTime::strptime(TIMESTAMP_FORMAT, stamp).is_ok()));
        self.prune_rotated(stamps.into_iter().rev().map(|stamp| (path.with_file_name(name(&stamp)), stamp)), now);
        Ok(())
    }

    /// Deletes or compresses rotated files. `all` lists them with their timestamps, newest first.
    fn prune_rotated(&mut self, all: impl Iterator<Item = (PathBuf, String)>, now: Timestamp) {
        let (Limits { backups, days, compresses, .. }, mut kept) = (self.limits, Vec::new());
        let oldest = now.checked_sub(SignedDuration::from_hours(24 * i64::from(days))).unwrap_or(Timestamp::UNIX_EPOCH);
        for (nth, (path, stamp)) in all.enumerate() {
            if backups > 0 && nth >= backups || days > 0 && stamp < oldest.strftime(TIMESTAMP_FORMAT).to_string() {
                [compressed_path(&path), path]
                    .iter()
                    .for_each(|path| run_logging_error("remove", path, |path| fs::remove_file(path)));
            } else {
                kept.push(path);
            }
        }
        // If compression is still running, these files are compressed at the next rotation.
        if compresses && self.compressor.as_ref().is_none_or(JoinHandle::is_finished) {
            let work = move || kept.iter().for_each(|path| run_logging_error("compress", path, compress));
            self.compressor = std::thread::Builder::new().name("audit-packer".into()).spawn(work).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_files_go_by_number_and_by_age() {
        let check = |backups, days, expected: &[&str]| {
            let dir = tempfile::tempdir().expect("a directory");
            fs::write(dir.path().join("a-notes.log"), "").expect("writable");
            let mut log = Log::new(&dir.path().join("a.log"), Limits { bytes: 5, backups, days, compresses: false })
                .expect("opens");
            for day in [0, 1, 2, 9] {
                log.write(b"line\n", Timestamp::from_second(day * 86_400).expect("a time")).expect("written");
            }
            let mut names: Vec<_> =
                fs::read_dir(dir.path()).expect("there").flatten().map(|entry| entry.file_name()).collect();
            names.sort();
            assert_eq!(names, [expected, &["a-notes.log", "a.log"]].concat());
        };
        check(2, 0, &["a-1970-01-03T00-00-00.000.log", "a-1970-01-10T00-00-00.000.log"]);
        check(0, 3, &["a-1970-01-10T00-00-00.000.log"]);
    }

    #[test]
    fn packed_files_count_as_plain_ones() {
        let dir = tempfile::tempdir().expect("a directory");
        let limits = Limits { bytes: 5, backups: 1, days: 0, compresses: true };
        let mut log = Log::new(&dir.path().join("a.log"), limits).expect("opens");
        for second in 0..3 {
            log.write(format!("line{second}").as_bytes(), Timestamp::from_second(second).expect("a time"))
                .expect("written");
            log.compressor.take().into_iter().for_each(|compressor| compressor.join().expect("packed"));
        }
        assert_eq!(fs::read_dir(dir.path()).expect("there").count(), 2);
        let file = File::open(dir.path().join("a-1970-01-01T00-00-02.000.log.gz")).expect("the last one");
        assert_eq!(io::read_to_string(flate2::read::GzDecoder::new(file)).expect("gzip"), "line1");
    }

    #[test]
    fn a_full_disk_keeps_no_draft() {
        let dir = tempfile::tempdir().expect("a directory");
        let plain = dir.path().join("a.log");
        fs::write(&plain, "line")
            .and_then(|()| std::os::unix::fs::symlink("/dev/full", compressed_path(&plain)))
            .expect("made");
        assert!(compress(&plain).is_err() && plain.exists() && !compressed_path(&plain).exists());
    }

    #[test]
    fn a_file_that_cannot_be_removed_costs_no_event() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("a-1969-01-01T00-00-00.000.log")).expect("writable");
        let mut log = Log::new(&dir.path().join("a.log"), Limits { bytes: 5, backups: 1, days: 0, compresses: false })
            .expect("opens");
        for _ in 0..2 {
            log.write(b"line\n", Timestamp::UNIX_EPOCH).expect("written");
        }
    }
}

//! Events as lines of a file, which is put aside under the name of that moment when it is full.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};

const STAMP: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// Zero is no limit.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub bytes: u64,
    pub backups: usize,
    pub days: u32,
}

pub struct Log {
    path: PathBuf,
    limits: Limits,
    /// With its length; none for the standard output.
    file: Option<(File, u64)>,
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
        Ok(Self { path: path.to_owned(), limits, file })
    }

    pub fn write(&mut self, line: &[u8], now: Timestamp) -> io::Result<()> {
        let is_full = |(_, length): &(File, u64)| *length > 0 && length + line.len() as u64 > self.limits.bytes;
        if self.limits.bytes > 0 && self.file.as_ref().is_some_and(is_full) {
            self.rotate(now)?;
        }
        let Some((file, length)) = &mut self.file else { return io::stdout().write_all(line) };
        *length += line.len() as u64;
        file.write_all(line)
    }

    /// `audit.log` becomes `audit-2026-01-02T03-04-05.678.log`.
    fn rotate(&mut self, now: Timestamp) -> io::Result<()> {
        let before = format!("{}-", self.path.file_stem().unwrap_or_default().display());
        let after = self.path.extension().map(|extension| format!(".{}", extension.display())).unwrap_or_default();
        let (path, name) = (std::path::absolute(&self.path)?, |stamp: &str| format!("{before}{stamp}{after}"));
        match fs::rename(&path, path.with_file_name(name(&now.strftime(STAMP).to_string()))) {
            // Somebody else has put it aside.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => self.file = Some(open(&path)?),
        }
        let stamp = |name: &str| Some(name.strip_prefix(&before)?.strip_suffix(&after)?.to_owned());
        let all =
            fs::read_dir(path.parent().unwrap_or(&path))?.filter_map(|entry| stamp(entry.ok()?.file_name().to_str()?));
        let mut stamps: Vec<String> =
            all.filter(|stamp| jiff::civil::DateTime::strptime(STAMP, stamp).is_ok()).collect();
        stamps.sort();
        let Limits { backups, days, .. } = self.limits;
        let oldest = now.checked_sub(SignedDuration::from_hours(24 * i64::from(days))).unwrap_or(Timestamp::UNIX_EPOCH);
        for (nth, stamp) in stamps.iter().rev().enumerate() {
            if backups > 0 && nth >= backups || days > 0 && *stamp < oldest.strftime(STAMP).to_string() {
                // One that stays costs no event, and keeps no older one.
                fs::remove_file(path.with_file_name(name(stamp)))
                    .unwrap_or_else(|error| tracing::warn!(%stamp, %error, "removing an old audit log"));
            }
        }
        Ok(())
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
            let mut log = Log::new(&dir.path().join("a.log"), Limits { bytes: 5, backups, days }).expect("opens");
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
    fn a_file_that_cannot_be_removed_costs_no_event() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("a-1969-01-01T00-00-00.000.log")).expect("writable");
        let mut log = Log::new(&dir.path().join("a.log"), Limits { bytes: 5, backups: 1, days: 0 }).expect("opens");
        for _ in 0..2 {
            log.write(b"line\n", Timestamp::UNIX_EPOCH).expect("written");
        }
    }
}

//! Finds and opens the files that rotation has split off a container log: `0.log.TIME`, later `0.log.TIME.gz`.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use jiff::Timestamp;

/// The number of leading bytes that identify a log file. They include the first line's nanosecond timestamp.
const FINGERPRINT_BYTES: usize = 64;

/// The uncompressed content of a rotated file.
pub type Content = Box<dyn BufRead + Send + Sync>;

/// A rotated file, by its uncompressed name. Rotation can compress or remove it at any time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RotatedLog(PathBuf);

impl RotatedLog {
    fn compressed_path(&self) -> PathBuf {
        self.0.with_added_extension("gz")
    }

    /// Opens the file after its first `skipped` lines.
    pub fn open(&self, skipped: usize) -> io::Result<Content> {
        let mut content: Content = match File::open(&self.0) {
            Ok(file) => Box::new(BufReader::new(file)),
            Err(_) => Box::new(BufReader::new(GzDecoder::new(File::open(self.compressed_path())?))),
        };
        for _ in 0..skipped {
            content.skip_until(b'\n')?;
        }
        Ok(content)
    }

    /// Counts the lines that can be read.
    pub fn line_count(&self) -> usize {
        let Ok(mut content) = self.open(0) else { return 0 };
        std::iter::from_fn(|| content.skip_until(b'\n').ok().filter(|bytes| *bytes > 0)).count()
    }

    /// Counts the whole lines in the first `bytes`.
    pub fn lines_within(&self, bytes: u64) -> usize {
        let count =
            |content: Content| content.take(bytes).bytes().map_while(Result::ok).filter(|it| *it == b'\n').count();
        self.open(0).map_or(0, count)
    }

    /// Whether all lines were written before `time`. File times are coarser than those of lines.
    pub fn ends_before(&self, time: Timestamp) -> bool {
        let found = self.0.metadata().or_else(|_| self.compressed_path().metadata());
        found.is_ok_and(|found| found.mtime() + 1 < time.as_second())
    }

    /// Whether this is what `file` became. Compression changes the inode, so the first bytes are compared.
    pub fn is_copy_of(&self, file: &File) -> bool {
        let (mut own, mut other) = (Vec::new(), [0; FINGERPRINT_BYTES]);
        self.open(0).and_then(|content| content.take(FINGERPRINT_BYTES as u64).read_to_end(&mut own)).is_ok()
            && file.read_at(&mut other, 0).is_ok_and(|count| own == other[..count])
    }
}

/// Lists the rotated files of `log`, oldest first.
fn list(log: &Path) -> io::Result<BTreeSet<RotatedLog>> {
    let prefix = format!("{}.", log.file_name().unwrap_or_default().display());
    let rotated = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        let time = name.to_str()?.strip_prefix(&prefix)?.trim_end_matches(".gz");
        let is_time = !time.is_empty() && time.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
        is_time.then(|| RotatedLog(log.with_added_extension(time)))
    };
    Ok(std::fs::read_dir(Path::new(".").join(log.with_file_name("")))?.flatten().filter_map(rotated).collect())
}

/// Opens the file that the runtime writes to, and lists the rotated files before it, oldest first.
pub fn open_with_rotated(log: &Path) -> io::Result<(File, VecDeque<RotatedLog>)> {
    // Until the runtime has reopened the log, it writes to the newest rotated file.
    let file = File::open(log).or_else(|error| File::open(list(log)?.pop_last().ok_or(error)?.0))?;
    let inode = file.metadata()?.ino();
    let is_open = |found: Metadata| found.ino() == inode;
    let mut rotated = VecDeque::from_iter(list(log)?.into_iter().take_while(|it| !it.0.metadata().is_ok_and(is_open)));
    // Docker's log is a link. It is copied first, and truncated a moment later.
    rotated.pop_back_if(|newest| log.is_symlink() && newest.is_copy_of(&file));
    Ok((file, rotated))
}

//! Naming, listing and creating segments.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::error::{Error, io_error};
use crate::frame;
use crate::record::Record;
use crate::tail::SegmentTail;

const SUFFIX: &str = ".wal";
/// The suffix of an empty marker file that is named after the newest segment. Only this reveals that the newest segment
/// was deleted.
const NEWEST_MARKER_SUFFIX: &str = ".newest";

pub(crate) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}{SUFFIX}"))
}

/// Returns the sorted numbers of the files with this suffix.
fn list_file_numbers(dir: &Path, suffix: &str) -> Result<Vec<u64>, Error> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io_error("list", dir))? {
        let name = entry.map_err(io_error("list", dir))?.file_name();
        let stem = name.to_str().and_then(|name| name.strip_suffix(suffix));
        let number = stem.and_then(|stem| u64::from_str_radix(stem, 16).ok());
        numbers.extend(number);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the sorted numbers of the segments in a directory. Fails if one is missing, including the newest.
pub(crate) fn list(dir: &Path) -> Result<Vec<u64>, Error> {
    let newest = list_file_numbers(dir, NEWEST_MARKER_SUFFIX)?.pop().unwrap_or_default();
    let numbers = list_file_numbers(dir, SUFFIX)?;
    if let Some(last) = numbers.last().filter(|last| **last < newest) {
        return Err(Error::MissingSegment { path: path(dir, last + 1) });
    }
    for pair in numbers.windows(2) {
        if pair[0] + 1 != pair[1] {
            let path = path(dir, pair[0] + 1);
            return Err(Error::MissingSegment { path });
        }
    }
    Ok(numbers)
}

/// Writes a segment's header as frame number `batch` over a spare file, and renames the file once that is durable.
pub(crate) fn begin(dir: &Path, number: u64, batch: u64, head: &[Record], spare: &Path) -> Result<SegmentTail, Error> {
    let salt = rand::random_range(frame::NO_SALT + 1..=u64::MAX);
    let bytes = fs::metadata(spare).map_err(io_error("stat", spare))?.len();
    let mut buf = Vec::new();
    frame::begin_frame(&mut buf);
    Record::SegmentHeader { salt, bytes }.encode(&mut buf);
    for record in head {
        record.encode(&mut buf);
    }
    frame::fill_header(&mut buf, batch, frame::NO_SALT);
    let mut tail = SegmentTail::open(spare.to_owned(), salt, 0, &[])?;
    tail.append(&buf)?;
    failpoint!("log-segment-before-rename");
    tail.rename(path(dir, number))?;
    update_newest_marker(dir, number)?;
    Ok(tail)
}

/// Makes a segment's name durable, and then updates the marker. The marker is not synced, because an outdated one
/// causes no error.
pub(crate) fn update_newest_marker(dir: &Path, number: u64) -> Result<(), Error> {
    sync_dir(dir)?;
    let marker = |number: u64| dir.join(format!("{number:016x}{NEWEST_MARKER_SUFFIX}"));
    let updated = match list_file_numbers(dir, NEWEST_MARKER_SUFFIX)?.pop() {
        Some(before) => fs::rename(marker(before), marker(number)),
        None => File::create(marker(number)).map(drop),
    };
    updated.map_err(io_error("create", &marker(number)))
}

pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    let file = File::open(dir).map_err(io_error("open", dir))?;
    file.sync_all().map_err(io_error("sync", dir))
}

//! Errors of the WAL.

use std::io;
use std::path::{Path, PathBuf};

use crate::frame;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {operation} {}", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "WAL segment {} is corrupt at byte {offset}: {what}. This is not a torn write, and truncating the segment \
         could lose acknowledged writes. Check the disk, then remove the member and add it again with an empty data \
         directory. A single-member cluster must be restored from a snapshot",
        path.display()
    )]
    Damaged { path: PathBuf, offset: u64, what: &'static str },
    #[error(
        "WAL segment {} is missing and may hold acknowledged writes: put the file back, or remove the member and add \
         it again with an empty data directory. A single-member cluster must be restored from a snapshot",
        path.display()
    )]
    MissingSegment { path: PathBuf },
    #[error(
        "the WAL does not match the checkpoint: it starts after entry {cut}, but the checkpoint ends at entry \
         {checkpoint}. To recover, remove the member and add it again with an empty data directory. A single-member \
         cluster must be restored from a snapshot"
    )]
    Gap { cut: u64, checkpoint: u64 },
    #[error("WAL batch of {bytes} bytes exceeds the frame limit of {} bytes", frame::MAX_PAYLOAD_BYTES)]
    TooLarge { bytes: usize },
    #[error("the WAL rejects writes because an earlier write failed: check the disk and restart the member")]
    Failed,
}

/// Returns a function that adds the operation and the path to an IO error.
pub(crate) fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { operation, path: path.to_owned(), source }
}

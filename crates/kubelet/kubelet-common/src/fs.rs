//! File system helpers.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::fcntl::OFlag;

/// Opens a file for reading without blocking. A normal open waits 45 s if a container holds an `fcntl` lease on it.
pub fn open_nonblocking(path: &Path) -> io::Result<File> {
    nonblocking_options().read(true).open(path)
}

/// Returns options with which an open of a leased file fails with [`io::ErrorKind::WouldBlock`].
pub fn nonblocking_options() -> std::fs::OpenOptions {
    let mut options = File::options();
    options.custom_flags(OFlag::O_NONBLOCK.bits());
    options
}

/// Treats a missing file as success.
pub fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

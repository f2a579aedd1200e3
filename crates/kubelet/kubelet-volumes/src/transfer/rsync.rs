//! The rsync commands of a move.
//!
//! The source is an rsync daemon without a port. It is confined to the volume by chroot, because a running pod can
//! replace any directory with a symlink. The target is the client.

use std::path::Path;

use local_volumes::moves::MAX_LIST_BYTES;
use tokio::io::{self, AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

use super::progress::CHANGED_FILE_PREFIX;

const DAEMON_CONFIG: &str = "use chroot = yes\nuid = 0\ngid = 0\nnumeric ids = yes\nmunge symlinks = no\n\
                             reverse lookup = no\nlog file = /dev/null\n[volume]\npath = data\nread only = yes\n";
/// The options for an exact copy. Files are updated in place, so that a nearly full volume needs no room for second copies.
pub const EXACT_COPY: &str =
    "--archive --hard-links --acls --xattrs --sparse --inplace --numeric-ids --modify-window=-1";
const OPTIONS: &str = "--compress --compress-level=1 --no-motd --no-human-readable --info=progress2,flist0";
const CONNECT_SCRIPT: &str = "exec 5<&0; cat <&5 >&4 & exec cat <&3 4>&- 5<&-";
const LIST_FILE: &str = "changed-files";

/// How the target compares its files with the source's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// Compares sizes and modification times.
    Quick,
    /// Compares checksums.
    Checksum,
    /// Compares checksums, after removing the target's hard links.
    Relink,
    /// Compares checksums, but only of the files in a list that the client sends first. The list has this many bytes.
    Listed(usize),
    /// Like `Quick`, but only counts the differences.
    Compare,
}

impl Pass {
    /// Parses the query parameter `pass`, which is a name or the length of a list.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "quick" => Some(Self::Quick),
            "checksum" => Some(Self::Checksum),
            "relink" => Some(Self::Relink),
            "compare" => Some(Self::Compare),
            _ => text.parse().ok().filter(|bytes| *bytes <= MAX_LIST_BYTES).map(Self::Listed),
        }
    }

    fn options(self) -> &'static [&'static str] {
        match self {
            Self::Quick => &["--delete"],
            Self::Checksum | Self::Relink => &["--delete", "--checksum"],
            Self::Listed(_) => &["--checksum", "--from0", "--files-from", LIST_FILE],
            Self::Compare => &["--delete", "--dry-run"],
        }
    }
}

/// Adds the arguments that serve `data` in `dir` on the standard streams.
pub async fn send(command: &mut Command, dir: &Path) -> io::Result<()> {
    command.args(["rsync", "--server", "--daemon", "--config=rsyncd.conf", "."]);
    tokio::fs::write(dir.join("rsyncd.conf"), DAEMON_CONFIG).await
}

/// Adds the arguments that update `data` in `dir` from the daemon on descriptors 3 and 4.
pub async fn receive(
    command: &mut Command,
    dir: &Path,
    pass: Pass,
    input: &mut (impl AsyncRead + Unpin),
) -> io::Result<()> {
    if let Pass::Listed(bytes) = pass {
        let mut list = vec![0; bytes];
        input.read_exact(&mut list).await?;
        tokio::fs::write(dir.join(LIST_FILE), list).await?;
    }
    command.arg("rsync").args(EXACT_COPY.split(' ').chain(OPTIONS.split(' '))).args(pass.options());
    command.arg(format!("--out-format={CHANGED_FILE_PREFIX}%i")).args(["rsync://source/volume/", "data/"]);
    command.env("RSYNC_CONNECT_PROG", CONNECT_SCRIPT);
    Ok(())
}

//! The restic commands that back up and restore a volume, which is `/data` in its snapshots.

use std::path::Path;

use local_volumes::backups::{RESTIC_OPTIONS, ResticRequest};
use tokio::io::{self, AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};
use tokio::process::Command;

const MAX_REQUEST_BYTES: u64 = 4096;

/// Waits for the client's [`ResticRequest`], adds the options of every command, and returns the requested snapshot.
pub async fn configure(
    command: &mut Command,
    dir: &Path,
    input: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Option<String>> {
    let mut line = String::new();
    input.take(MAX_REQUEST_BYTES).read_line(&mut line).await?;
    let ResticRequest { password, snapshot } = serde_json::from_str(&line)?;
    if snapshot.as_ref().is_some_and(|id| hex::decode(id).is_err()) {
        return Err(io::Error::other("invalid snapshot ID"));
    }
    command.env("RESTIC_PASSWORD", password).env("TMPDIR", dir);
    command.args(["nice", "restic"]).args(RESTIC_OPTIONS);
    Ok(snapshot)
}

/// Files with the same inode and change time as in the snapshot `parent` are not read again.
pub fn backup(command: &mut Command, parent: Option<String>) {
    command.args(["backup", "data"]).arg(parent.map_or_else(|| "--force".to_owned(), |id| format!("--parent={id}")));
}

/// A `repository` on this node is read in place of the one on the connection.
pub async fn restore(command: &mut Command, snapshot: &str, repository: Option<&Path>) {
    if let Some(path) = repository {
        command.arg("--repo").arg(path);
    }
    command.args(["restore", snapshot, "--no-lock", "--target=.", "--include=/data"]);
    command.args(restores_holes().await.then_some("--sparse"));
}

/// Whether sparse files are restored as such. restic 0.14, which Debian 12 has, fills their holes.
pub async fn restores_holes() -> bool {
    let help = Command::new("restic").args(["restore", "--help"]).output().await;
    help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--sparse"))
}

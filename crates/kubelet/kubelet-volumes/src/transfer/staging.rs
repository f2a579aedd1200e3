//! The temporary copy from which a busy volume is backed up. All functions block.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use daemon::CancellationToken;
use jiff::Timestamp;
use local_volumes::backups::{Contents, NO_ROOM};
use local_volumes::{Record, format_bytes};

use super::inventory::{self, Scan};
use super::private_mount::PrivateMount;
use super::rsync::EXACT_COPY;
use crate::mounts::{path_error, remove_tree};
use crate::provisioned::capacity::Limits;
use crate::provisioned::work_dir;
use crate::volume::Result;

/// Copies the directory `$1` to `$2`, and ends all its processes when its standard input closes.
///
/// `cp` only saves time, with reflinks or `copy_file_range` for the large files in the list `$3`. rsync copies what it missed.
const COPY_SCRIPT: &str = r#"exec 3<&0 </dev/null
{ read -r _ <&3; kill -KILL 0; } >/dev/null 2>&1 &
echo 1000 >/proc/self/oom_score_adj
cd "$1" || exit
xargs -0ra "$3" cp -a --parents --reflink=auto -t "$2" 2>/dev/null
exec rsync $4 --delete ./ "$2/""#;
const LARGE_FILE_BYTES: u64 = 1 << 20;
/// rsync's exit codes for files that changed or vanished while it read them.
const PARTIAL_COPY_CODES: [i32; 2] = [23, 24];
const CHILD_POLL_INTERVAL: Duration = Duration::from_millis(5);
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A directory beside a volume, which is removed in the background after it is dropped.
pub struct StagingDir {
    path: PathBuf,
    /// Cancelled when the disk gets short. The holder must then drop the directory.
    pub out_of_room: CancellationToken,
    _alive: mpsc::Sender<()>,
}

impl StagingDir {
    fn new(limits: Limits, volume: &Record) -> Result<Self> {
        let (path, out_of_room) = (work_dir::create_beside(volume)?, CancellationToken::new());
        let ((alive, dropped), dir, token) = (mpsc::channel(), path.clone(), out_of_room.clone());
        std::thread::spawn(move || {
            while dropped.recv_timeout(ROOM_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if limits.spare_for_backups(&dir).is_ok_and(|spare| spare.contains(&0)) {
                    token.cancel();
                }
            }
            if let Err(error) = remove_tree(&dir) {
                tracing::warn!(%error, "failed to remove the temporary copy of a volume");
            }
        });
        Ok(Self { path, out_of_room, _alive: alive })
    }

    fn has_reflinks(&self) -> bool {
        let [original, link] = ["original", "link"].map(|name| self.path.join(name));
        let mut cp = Command::new("cp");
        cp.arg("--reflink=always").args([&original, &link]).stderr(Stdio::null());
        let is_linked = std::fs::write(&original, "x").and_then(|()| cp.status()).is_ok_and(|it| it.success());
        let _ = [original, link].map(std::fs::remove_file);
        is_linked
    }
}

pub struct Staging {
    pub view: PrivateMount,
    pub dir: StagingDir,
    /// The sorted fingerprints of the files whose copy, if it has their size and modification time, has their content.
    copied: Vec<u64>,
    /// The fingerprint of the volume, if the copy is complete and the volume cannot change without getting another one.
    complete: Option<u64>,
}

impl Staging {
    /// Fails if the disk has no room for a copy of `contents`.
    pub fn new(limits: &Limits, volume: &Record, contents: &Contents) -> Result<Self> {
        let dir = StagingDir::new(limits.clone(), volume)?;
        let [bytes, inodes] = limits.spare_for_backups(&dir.path)?;
        let fits = contents.bytes < bytes || (bytes > 0 && !volume.is_limited && dir.has_reflinks());
        if !fits || contents.files >= inodes {
            let [needed, spare] = [contents.bytes, bytes].map(format_bytes);
            let files = contents.files;
            return Err(format!(
                "{NO_ROOM}: a temporary copy has {needed} in {files} files, and its disk can spare {spare}"
            ));
        }
        let view = PrivateMount::new(&limits.root, &Record::from_path(&dir.path), true)?;
        Ok(Self { view, dir, copied: Vec::new(), complete: None })
    }

    /// Copies what has changed in `source`, whose file system was last synced at `synced`. Returns the state of the
    /// source before the copy.
    ///
    /// With a `deadline`, the source is expected not to change, and a file that cannot be copied is an error.
    pub fn update(&mut self, source: &Path, synced: Timestamp, deadline: Option<Instant>) -> Result<Scan> {
        let (target, list_path) = (self.view.data_dir(), self.view.work_dir().join("large-files"));
        let mut list = io::BufWriter::new(File::create(&list_path).map_err(path_error(&list_path))?);
        let (mut settled, is_first) = (Vec::new(), !target.read_dir().is_ok_and(|mut all| all.next().is_some()));
        let (complete, mut has_large_files) = (self.complete.take(), false);
        let scan = inventory::scan(source, synced, |path, found, fingerprint| {
            settled.extend(fingerprint);
            has_large_files |= found.len() >= LARGE_FILE_BYTES;
            if fingerprint.is_some_and(|it| self.copied.binary_search(&it).is_ok()) {
                return Ok(());
            }
            // rsync compares only sizes and modification times, which a write does not always change.
            match if is_first { Ok(()) } else { std::fs::remove_file(target.join(path)) } {
                Err(error) if !inventory::is_gone(&error) && error.kind() != io::ErrorKind::IsADirectory => Err(error),
                _ if found.len() < LARGE_FILE_BYTES => Ok(()),
                _ => list.write_all(&[b"./", path.as_os_str().as_bytes(), b"\0"].concat()),
            }
        });
        let scan = scan.and_then(|scan| list.flush().map(|()| scan)).map_err(|error| error.to_string())?;
        settled.sort_unstable();
        self.copied = settled;
        let is_whole = complete == Some(scan.contents.fingerprint)
            || (self.copy(source, &list_path, deadline)? && (deadline.is_some() || !has_large_files));
        self.complete = (is_whole && scan.is_settled).then_some(scan.contents.fingerprint);
        Ok(scan)
    }

    /// Returns whether rsync had no errors.
    fn copy(&self, source: &Path, list: &Path, deadline: Option<Instant>) -> Result<bool> {
        let log = self.view.work_dir().join("errors");
        let mut command = Command::new("sh");
        command.args(["-c", COPY_SCRIPT, "sh"]).args([source, &self.view.data_dir(), list]);
        // While the pods run, rsync would rewrite each large file that has changed since `cp`, and so undo its reflink.
        let limit = if deadline.is_some() { String::new() } else { format!("--max-size={}", LARGE_FILE_BYTES - 1) };
        command.arg(format!("{EXACT_COPY} {limit}"));
        command.process_group(0).stdin(Stdio::piped()).stderr(File::create(&log).map_err(path_error(&log))?);
        let mut child = command.spawn().map_err(|error| format!("failed to run sh: {error}"))?;
        let is_late = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
        while matches!(child.try_wait(), Ok(None)) && !is_late() && !self.dir.out_of_room.is_cancelled() {
            std::thread::sleep(CHILD_POLL_INTERVAL);
        }
        // This closes the standard input first.
        match child.wait().map_err(|error| error.to_string())?.code() {
            _ if self.dir.out_of_room.is_cancelled() => Err(format!("{NO_ROOM}: the temporary copy filled its disk")),
            Some(0) => Ok(true),
            Some(code) if deadline.is_none() && PARTIAL_COPY_CODES.contains(&code) => Ok(false),
            _ if is_late() => Err("the last changes could not be copied within the pause of 5 s".to_owned()),
            _ => {
                let log = std::fs::read(&log).unwrap_or_default();
                Err(format!("rsync failed: {:.300}", String::from_utf8_lossy(&log).lines().next().unwrap_or_default()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;
    use crate::scratch::Scratch;

    fn volume() -> (Scratch, PathBuf, Staging) {
        let scratch = Scratch::new();
        let limits = Limits { root: scratch.dir("kubelet"), eviction: Default::default() };
        let path = scratch.dir("volumes/pvc-1");
        let staging =
            Staging::new(&limits, &Record::from_path(&path), &Contents::default()).expect("the disk has room");
        (scratch, path, staging)
    }

    #[test]
    fn as_root_the_copy_follows_changes_that_keep_sizes_and_times() {
        let (_scratch, path, mut staging) = volume();
        let later = Timestamp::now() + jiff::SignedDuration::from_mins(1);
        for synced in [Timestamp::now(), later] {
            for (name, size) in [("small", 1), ("large", 2 << 20), ("deleted", 1)] {
                fs::write(path.join(name), vec![b'a'; size]).expect("writable");
            }
            staging.update(&path, synced, None).expect("copied");
            for name in ["small", "large"] {
                let (file, before) = (path.join(name), path.join(name).metadata().expect("present"));
                fs::write(&file, vec![b'b'; before.len() as usize]).expect("writable");
                File::open(&file).and_then(|it| it.set_modified(before.modified()?)).expect("writable");
            }
            fs::remove_file(path.join("deleted")).expect("present");
            let _ = fs::hard_link(path.join("large"), path.join("link"));
            staging.update(&path, synced, Some(Instant::now() + Duration::from_secs(600))).expect("copied");
            let copy = staging.view.data_dir();
            assert!(
                ["small", "large", "link"]
                    .iter()
                    .all(|it| fs::read(copy.join(it)).ok() == fs::read(path.join(it)).ok())
            );
            assert!(!copy.join("deleted").exists() && copy.join("link").metadata().is_ok_and(|it| it.nlink() == 2));
        }
    }

    #[test]
    fn as_root_a_copied_symlink_does_not_redirect_the_next_round() {
        let (scratch, path, mut staging) = volume();
        let host_file = scratch.dir("host").join("file");
        fs::write(&host_file, "the host's")
            .and_then(|()| symlink(scratch.dir("host"), path.join("a")))
            .expect("writable");
        staging.update(&path, Timestamp::now(), None).expect("copied");
        fs::remove_file(path.join("a")).and_then(|()| fs::create_dir(path.join("a"))).expect("writable");
        fs::write(path.join("a/file"), vec![0; 2 << 20]).expect("writable");
        staging.update(&path, Timestamp::now(), Some(Instant::now() + Duration::from_secs(600))).expect("copied");
        assert_eq!(fs::read_to_string(host_file).expect("present"), "the host's");
        assert!(staging.view.data_dir().join("a/file").metadata().is_ok_and(|it| it.len() == 2 << 20));
    }
}

//! `local` PersistentVolumes whose path is a block device and whose volume mode is `Filesystem`.
//!
//! Each pod mounts the device in its own directory. The kernel shares one file system between those mounts.

use std::io::Read as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use kubelet_common::interrupt::interruptible;
use kubelet_common::keyed_mutex::KeyedMutex;

use crate::mounts::{describe, file_system, is_mount};
use crate::volume::Result;

/// The exit code of `blkid` for a device without a known signature.
const NO_SIGNATURE: i32 = 2;

/// A block device and how to mount it.
pub struct Device {
    pub path: PathBuf,
    /// The default is ext4 for a blank device, and otherwise the file system that is found.
    pub fs_type: Option<String>,
    pub options: Vec<String>,
    pub may_format: bool,
}

pub fn is_device(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.file_type().is_block_device())
}

impl Device {
    /// Mounts the device at `target`. One with no file system, partition table or other signature is formatted first.
    pub async fn mount(self, locks: &KeyedMutex, target: PathBuf) -> Result<()> {
        let real = self.path.canonicalize().map_err(describe(&self.path))?;
        let guard = interruptible(locks.take(&format!("format {}", real.display()))).await?;
        if is_mount(&target)? {
            return Ok(());
        }
        // The caller gives up after a while, so a slow format must not be followed by a mount in the same task.
        let device = blocking(move || {
            let _guard = guard;
            self.format_if_blank(&real).map(|()| Device { path: real, ..self })
        })
        .await?;
        let mut mount = Command::new("mount");
        mount.args(["-t", device.fs_type.as_deref().unwrap_or("auto")]);
        mount.args(device.options.iter().flat_map(|option| ["-o", option])).arg(&device.path).arg(target);
        blocking(move || run(&mut mount, 0).map(drop)).await
    }

    fn format_if_blank(&self, path: &Path) -> Result<()> {
        let fs_type = self.fs_type.as_deref().unwrap_or("ext4");
        if !fs_type.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(format!("invalid fsType {fs_type:?}"));
        }
        // blkid reports an unreadable device in the same way as a blank one.
        std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut [0; 4096])).map_err(describe(path))?;
        // Without the option, a blank partition is reported with its entry in the disk's table.
        let probe = run(Command::new("blkid").args(["--probe", "--no-part-details"]).arg(path), NO_SIGNATURE)?;
        if !probe.stdout.is_empty() || !probe.stderr.is_empty() {
            return Ok(());
        }
        if !self.may_format {
            return Err(format!("cannot mount unformatted disk {} read-only", path.display()));
        }
        tracing::info!(device = %path.display(), fs_type, "formatting local volume");
        let no_reserve = fs_type.starts_with("ext").then_some("-m0");
        run(Command::new(format!("mkfs.{fs_type}")).args(no_reserve).arg(path), 0).map(drop)
    }
}

/// Grows the file system that is mounted at `target` to the size of its device.
pub async fn grow(locks: &KeyedMutex, device: &Path, target: &Path) -> Result<()> {
    let device = device.canonicalize().map_err(describe(device))?;
    let (fs_type, _) = file_system(target).ok_or("the volume is not mounted")?;
    let (program, flags, path): (_, &[&str], _) = match &*fs_type {
        "ext3" | "ext4" => ("resize2fs", &[], &*device),
        "xfs" => ("xfs_growfs", &["-d"], target),
        "btrfs" => ("btrfs", &["filesystem", "resize", "max"], target),
        other => return Err(format!("cannot expand a file system of type {other}")),
    };
    let mut command = Command::new(program);
    command.args(flags).arg(path);
    let _guard = interruptible(locks.take(&format!("grow {}", device.display()))).await?;
    blocking(move || run(&mut command, 0).map(drop)).await
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

/// Fails unless the command exits with 0 or `tolerated`.
fn run(command: &mut Command, tolerated: i32) -> Result<Output> {
    let name = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("failed to run {name}: {error}"))?;
    if output.status.success() || output.status.code() == Some(tolerated) {
        return Ok(output);
    }
    Err(format!("{name} failed ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))
}

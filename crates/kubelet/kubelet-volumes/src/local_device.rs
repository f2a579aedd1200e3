//! `local` PersistentVolumes whose path is a block device and whose volume mode is `Filesystem`.
//!
//! Each pod mounts the device in its own directory. The kernel shares one file system between those mounts.

use std::io::Read as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use kubelet_common::blocking;
use kubelet_common::interrupt::interruptible;
use kubelet_common::keyed_mutex::KeyedMutex;

use crate::mounts::{file_system, is_mount, path_error};
use crate::volume::Result;
use crate::wiped;

/// The exit code of `blkid` for a device without a known signature.
const BLKID_NO_SIGNATURE: i32 = 2;
/// The exit codes of `fsck` for errors that it left uncorrected.
const FSCK_UNCORRECTED: std::ops::RangeInclusive<i32> = 4..=7;

/// A block device and how to mount it.
pub struct Device {
    pub path: PathBuf,
    /// The file system type. It defaults to ext4 for a blank or wiped device, and otherwise to the type that is found.
    pub fs_type: Option<String>,
    pub options: Vec<String>,
    /// False for a read-only volume, which is neither formatted nor repaired.
    pub may_format: bool,
}

pub fn is_block_device(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.file_type().is_block_device())
}

impl Device {
    /// Mounts the device at `target`. A blank or wiped one is formatted first, and any other is checked with `fsck`.
    pub async fn mount(self, locks: &KeyedMutex, target: PathBuf) -> Result<()> {
        let real = self.path.canonicalize().map_err(path_error(&self.path))?;
        let guard = interruptible(locks.lock(&format!("format {}", real.display()))).await?;
        if is_mount(&target)? {
            return Ok(());
        }
        // The caller gives up after a while, so a slow format must not be followed by a mount in the same task.
        let prepare = move || self.format_or_check(&real).map(|()| (Device { path: real, ..self }, guard));
        let (device, guard) = run_blocking(prepare).await?;
        let mut mount = Command::new("mount");
        mount.args(["-t", device.fs_type.as_deref().unwrap_or("auto")]);
        mount.args(device.options.iter().flat_map(|option| ["-o", option])).arg(&device.path).arg(target);
        // The lock keeps another pod's fsck from making the device busy.
        run_blocking(move || run(&mut mount, 0).map(|_| drop(guard))).await
    }

    fn format_or_check(&self, path: &Path) -> Result<()> {
        let fs_type = self.fs_type.as_deref().unwrap_or("ext4");
        if !fs_type.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(format!("invalid fsType {fs_type:?}"));
        }
        // blkid reports an unreadable device in the same way as a blank one.
        let mut start = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(wiped::EXAMINED_BYTES as u64).read_to_end(&mut start))
            .map_err(path_error(path))?;
        if start.is_empty() {
            return Err(format!("device {} has size 0", path.display()));
        }
        // Without `--no-part-details`, blkid reports the partition table entry of a blank partition.
        let probe = run(Command::new("blkid").args(["--probe", "--no-part-details"]).arg(path), BLKID_NO_SIGNATURE)?;
        if !probe.stdout.is_empty() || !probe.stderr.is_empty() {
            return if self.may_format { fsck(path) } else { Ok(()) };
        }
        // A file system with a damaged superblock has no signature either.
        let wiped = wiped::detect_file_system(&start);
        if wiped.is_none() && start.iter().any(|byte| *byte != 0) {
            return Err(format!(
                "refusing to format {}: it has no known file system, but is not blank; repair it, or run mkfs.{fs_type} to erase it",
                path.display()
            ));
        }
        if !self.may_format {
            return Err(format!("cannot mount unformatted disk {} read-only", path.display()));
        }
        tracing::info!(device = %path.display(), fs_type, wiped, "formatting local volume");
        let no_reserve = fs_type.starts_with("ext").then_some("-m0");
        run(Command::new(format!("mkfs.{fs_type}")).args(no_reserve).arg(path), 0).map(drop)
    }
}

/// Repairs a file system that is not mounted. As upstream, only uncorrected errors prevent the mount.
pub(crate) fn fsck(path: &Path) -> Result<()> {
    let device = path.display();
    match Command::new("fsck").args(["-T", "-M", "-a"]).arg(path).output() {
        Ok(Output { status, .. }) if status.success() => {}
        Ok(Output { status, stdout, stderr }) => {
            let output = String::from_utf8_lossy(&[stdout, stderr].concat()).trim().to_owned();
            match status.code() {
                Some(code) if FSCK_UNCORRECTED.contains(&code) => {
                    return Err(format!("'fsck' found errors on device {device} but could not correct them: {output}"));
                }
                Some(1) => tracing::info!(%device, output, "fsck corrected errors on local volume"),
                _ => tracing::warn!(%device, %status, output, "fsck failed; mounting local volume unchecked"),
            }
        }
        Err(error) => tracing::warn!(%device, %error, "failed to run fsck; mounting local volume unchecked"),
    }
    Ok(())
}

/// Grows the file system that is mounted at `target` to the size of its device.
pub async fn grow_filesystem(locks: &KeyedMutex, device: &Path, target: &Path) -> Result<()> {
    let device = device.canonicalize().map_err(path_error(device))?;
    let (fs_type, _) = file_system(target).ok_or("the volume is not mounted")?;
    let (program, flags, path): (_, &[&str], _) = match &*fs_type {
        "ext3" | "ext4" => ("resize2fs", &[], &*device),
        "xfs" => ("xfs_growfs", &["-d"], target),
        "btrfs" => ("btrfs", &["filesystem", "resize", "max"], target),
        other => return Err(format!("cannot expand a file system of type {other}")),
    };
    let mut command = Command::new(program);
    command.args(flags).arg(path);
    let _guard = interruptible(locks.lock(&format!("grow {}", device.display()))).await?;
    run_blocking(move || run(&mut command, 0).map(drop)).await
}

pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    blocking::spawn(work).await.map_err(|error| error.to_string())?
}

/// Fails unless the command exits with 0 or `tolerated`.
pub(crate) fn run(command: &mut Command, tolerated: i32) -> Result<Output> {
    let name = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("failed to run {name}: {error}"))?;
    if output.status.success() || output.status.code() == Some(tolerated) {
        return Ok(output);
    }
    Err(format!("{name} failed ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use sha2::{Digest as _, Sha256};

    use super::*;
    use crate::scratch::Scratch;

    /// A blank loop device, which the kernel detaches when it is closed.
    struct Disk {
        scratch: Scratch,
        path: PathBuf,
        file: std::fs::File,
        locks: KeyedMutex,
    }

    impl Disk {
        fn new() -> Self {
            Self::of_size(8 << 20)
        }

        fn of_size(bytes: u64) -> Self {
            let scratch = Scratch::new();
            let image = scratch.dir("images").join("disk");
            std::fs::File::create(&image).and_then(|file| file.set_len(bytes)).expect("writable");
            let found = run(Command::new("losetup").args(["--find", "--show"]).arg(image), 0).expect("a loop device");
            let path = PathBuf::from(String::from_utf8_lossy(&found.stdout).trim());
            let file = std::fs::File::options().write(true).open(&path).expect("the test runs as root");
            let disk = Self { scratch, path, file, locks: KeyedMutex::default() };
            disk.tool("losetup", &["--detach"]);
            disk
        }

        /// Returns an ext4 disk that these debugfs commands have damaged.
        fn damaged(commands: &[&str]) -> Self {
            let disk = Self::new();
            disk.tool("mkfs.ext4", &[]);
            for command in commands {
                disk.tool("debugfs", &["-w", "-R", command]);
            }
            disk
        }

        /// Returns a disk after `mkfs` and `wipefs`. It held other data before.
        fn wiped(mkfs: &str, args: &[&str]) -> Self {
            // mkfs.xfs needs 300 MiB.
            let disk = Self::of_size(320 << 20);
            disk.write(0, &noise(1 << 20));
            disk.tool(mkfs, args);
            disk.tool("wipefs", &["--all"]);
            disk
        }

        fn write(&self, offset: u64, bytes: &[u8]) {
            self.file.write_all_at(bytes, offset).and_then(|()| self.file.sync_all()).expect("writable");
        }

        fn start(&self) -> Vec<u8> {
            let mut start = vec![0; 1 << 20];
            std::fs::File::open(&self.path).and_then(|file| file.read_exact_at(&mut start, 0)).expect("readable");
            start
        }

        async fn assert_refused(&self, case: &str) {
            let before = self.start();
            assert!(self.mount("a", true).await.expect_err(case).contains("refusing to format"), "{case}");
            assert!(self.start() == before, "{case}");
        }

        fn tool(&self, program: &str, args: &[&str]) -> String {
            String::from_utf8_lossy(&run(Command::new(program).args(args).arg(&self.path), 0).expect(program).stdout)
                .into()
        }

        async fn mount(&self, pod: &str, may_format: bool) -> Result<PathBuf> {
            let device = Device { path: self.path.clone(), fs_type: None, options: Vec::new(), may_format };
            let target = self.scratch.dir(pod);
            device.mount(&self.locks, target.clone()).await.map(|()| target)
        }
    }

    #[tokio::test]
    async fn as_root_pods_share_a_blank_device_that_one_of_them_formats() {
        let disk = Disk::new();
        assert!(disk.mount("a", false).await.expect_err("read-only").contains("unformatted disk"));
        let (a, b) = tokio::join!(disk.mount("a", true), disk.mount("b", true));
        std::fs::write(a.expect("mounted").join("data"), "").expect("writable");
        assert!([b, disk.mount("c", true).await].into_iter().all(|dir| dir.expect("mounted").join("data").exists()));
    }

    #[tokio::test]
    async fn as_root_a_device_that_lost_its_superblock_is_not_formatted() {
        let disk = Disk::damaged(&[]);
        disk.file.write_all_at(&[0; 4096], 0).expect("writable");
        let before = std::fs::read(&disk.path).expect("readable");
        assert!(disk.mount("a", true).await.expect_err("not blank").contains("refusing to format"));
        assert!(std::fs::read(&disk.path).expect("readable") == before);
    }

    /// Stands in for encrypted data.
    fn noise(bytes: usize) -> Vec<u8> {
        (0..bytes).flat_map(|block| Sha256::digest(block.to_le_bytes())).take(bytes).collect()
    }

    /// Returns the installed mkfs programs, with options that change the layout, and the offset of their superblock.
    fn formats() -> impl Iterator<Item = (&'static str, &'static [&'static str], u64)> {
        let all: [(_, &[_], _); 11] = [
            // The default script of the static local-volume provisioner, which creates ext2.
            ("mkfs", &["-F"], 1024),
            ("mkfs.ext3", &["-b2048", "-Enodiscard"], 1024),
            ("mkfs.ext4", &["-b4096"], 1024),
            ("mkfs.ext4", &["-b1024", "-Obigalloc"], 1024),
            ("mkfs.xfs", &[], 0),
            ("mkfs.xfs", &["-K", "-ssize=4096"], 0),
            ("mkfs.btrfs", &["-K"], 65536),
            ("mkfs.f2fs", &[], 1024),
            ("mkfs.vfat", &["-I", "--mbr=n"], 0),
            ("mkfs.vfat", &["-I", "-F32"], 0),
            ("mkfs.exfat", &[], 0),
        ];
        all.into_iter().filter(|(mkfs, ..)| mkfs.contains(".ext") || Command::new(mkfs).arg("-V").output().is_ok())
    }

    #[tokio::test]
    async fn as_root_a_wiped_file_system_is_formatted() {
        for (mkfs, args, _) in formats() {
            let disk = Disk::wiped(mkfs, args);
            let error = disk.mount("a", false).await.expect_err("read-only");
            assert!(error.contains("unformatted disk"), "{mkfs} {args:?}: {error}");
            let files = disk.mount("a", true).await.expect(mkfs).read_dir().expect("mounted");
            assert_eq!(Vec::from_iter(files.flatten().map(|file| file.file_name())), ["lost+found"], "{mkfs}");
        }
    }

    #[tokio::test]
    async fn as_root_a_used_volume_keeps_its_data_until_it_is_wiped() {
        let kernel = std::fs::read_to_string("/proc/filesystems").expect("readable");
        let is_supported = |name: &&str| kernel.contains(name) && formats().any(|(mkfs, ..)| mkfs.ends_with(name));
        let disk = Disk::of_size(320 << 20);
        for fs_type in ["ext4", "xfs", "btrfs", "ext4"].into_iter().filter(is_supported) {
            for has_data in [false, true] {
                let (path, target) = (disk.path.clone(), disk.scratch.dir("a"));
                let device = Device { path, fs_type: Some(fs_type.into()), options: Vec::new(), may_format: true };
                device.mount(&disk.locks, target.clone()).await.expect(fs_type);
                assert_eq!(target.join("data").exists(), has_data, "{fs_type}");
                std::fs::write(target.join("data"), noise(1 << 16)).expect("writable");
                run(Command::new("umount").arg(target), 0).expect("unmounted");
            }
            disk.tool("wipefs", &["--all"]);
        }
    }

    #[tokio::test]
    async fn as_root_a_wiped_file_system_that_was_overwritten_is_not_formatted() {
        for (mkfs, args, superblock) in formats() {
            let disk = Disk::wiped(mkfs, args);
            let wiped = disk.start();
            for (case, offset, bytes) in [
                ("raw data", 0, noise(512)),
                ("a wiped partition table", 446, noise(64)),
                ("a lost superblock", superblock, vec![0; 512]),
                ("raw data after the superblock", superblock + 512, noise(512 << 10)),
            ] {
                disk.write(offset, &bytes);
                disk.assert_refused(&format!("{mkfs} {args:?} with {case}")).await;
                disk.write(0, &wiped);
            }
        }
    }

    #[tokio::test]
    async fn as_root_unknown_data_with_zeros_in_place_of_a_signature_is_not_formatted() {
        let disk = Disk::new();
        for zeros in [0..4, 0..512, 0..1028, 0..1082, 0..65608] {
            let mut data = noise(1 << 20);
            data[zeros.clone()].fill(0);
            disk.write(0, &data);
            disk.assert_refused(&format!("{zeros:?}")).await;
        }
    }

    #[tokio::test]
    async fn as_root_only_a_writable_volume_is_repaired() {
        for is_writable in [true, false] {
            let disk = Disk::damaged(&["ssv state 2"]);
            disk.mount("a", is_writable).await.expect("mounted");
            assert_eq!(disk.tool("dumpe2fs", &["-h"]).contains("with errors"), !is_writable);
        }
    }

    #[tokio::test]
    async fn as_root_uncorrected_errors_prevent_the_mount() {
        let disk = Disk::damaged(&["mkdir d", "unlink d", "ssv state 2"]);
        assert!(disk.mount("a", true).await.expect_err("damaged").contains("could not correct them"));
    }
}

//! The image file of a size-limited volume: an ext4 file system whose blocks are all allocated on the host. All
//! functions block.
//!
//! Every mount of an image shares one loop device, which the kernel detaches after the last one. A lock on the file
//! orders these operations, also between the kubelets of a local cluster.
//!
//! A flush of the loop device syncs the file, which makes `fsync` in the volume durable. If the host's file system has
//! a journal, each sync also commits the file's modification time.

use std::fs::File;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use local_volumes::format_bytes;
use local_volumes::limited::image_bytes;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::mount::MsFlags;

use super::capacity::Limits;
use super::work_dir::WorkDir;
use crate::directory::make_writable;
use crate::local_device::{fsck, run};
use crate::mounts::path_error;
use crate::volume::Result;

/// The directory in the file system that pods see. It hides `lost+found`, which databases refuse in a new directory.
const DATA_DIR: &str = "data";
/// Discarding or lazily zeroing blocks would return them to the host.
const EXTENDED_OPTIONS: &str = "nodiscard,lazy_itable_init=0,lazy_journal_init=0";
/// `mkfs.ext4` options. The block size and inode ratio are those of a large file system, because a small volume may
/// grow.
const FORMAT_OPTIONS: [&str; 7] = ["-q", "-F", "-m0", "-b4096", "-I256", "-i16384", "-eremount-ro"];

/// Makes a check of the free capacity and the following allocation atomic.
static ALLOCATION_LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// Creates the image as `temp`, and then renames it to `path`.
pub fn create(limits: &Limits, path: &Path, temp: &Path, capacity: u64, fs_group: Option<i64>) -> Result<()> {
    let (parent, bytes) = (path.parent().unwrap_or(path), image_bytes(capacity));
    let _ = std::fs::remove_file(temp);
    let file = File::options().write(true).create_new(true).mode(0o600).open(temp).map_err(path_error(temp))?;
    let format = || {
        file.lock().map_err(path_error(temp))?;
        allocate(limits, &file, temp, bytes)?;
        let content = WorkDir::new(&limits.root)?;
        make_writable(&content.subdirectory(DATA_DIR)?, fs_group)?;
        let mut mkfs = Command::new("mkfs.ext4");
        run(mkfs.args(FORMAT_OPTIONS).args(["-E", EXTENDED_OPTIONS, "-d"]).args([content.path(), temp]), 0)?;
        fill_holes(&file, temp)?;
        let published = file.sync_all().and_then(|()| std::fs::rename(temp, path));
        published.and_then(|()| File::open(parent)?.sync_all()).map_err(path_error(path))
    };
    format().inspect_err(|_| drop(std::fs::remove_file(temp)))
}

/// Removes the temporary files in `parent` that a crash left behind.
pub fn remove_temp_files(parent: &Path) {
    let entries = parent.read_dir().into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(".pvc-")) {
        let is_file = entry.metadata().is_ok_and(|found| found.is_file() && found.len() > 0);
        if is_file && File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok()) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Extends the file to `bytes`, or leaves it as it was.
fn allocate(limits: &Limits, file: &File, path: &Path, bytes: u64) -> Result<()> {
    let (_guard, old) = (ALLOCATION_LOCK.lock(), file.metadata().map_err(path_error(path))?.len());
    if bytes <= old {
        return Ok(());
    }
    limits.ensure_free_space(path.parent().unwrap_or(path), bytes - old)?;
    preallocate(file, path, bytes).inspect_err(|_| drop(file.set_len(old)))
}

/// Allocates the file's missing blocks up to `bytes`. XFS wants free space for the whole range of one call, even for
/// blocks that the file has, so the ranges are small.
fn preallocate(file: &File, path: &Path, bytes: u64) -> Result<()> {
    const STEP: i64 = 16 << 20;
    let end = i64::try_from(bytes).unwrap_or(i64::MAX);
    let mut starts = (0..end).step_by(STEP as usize);
    let reserved = starts.try_for_each(|start| fallocate(file, FallocateFlags::empty(), start, STEP.min(end - start)));
    reserved.map_err(|error| format!("failed to reserve {} for {}: {error}", format_bytes(bytes), path.display()))
}

/// Allocates the blocks that a sparse copy or a discard has freed.
fn fill_holes(file: &File, path: &Path) -> Result<()> {
    let found = file.metadata().map_err(path_error(path))?;
    if found.blocks() * 512 < found.len() { preallocate(file, path, found.len()) } else { Ok(()) }
}

/// Like [`fill_holes`], but does nothing while another operation holds the image's lock.
pub fn try_fill_holes(path: &Path) -> Result<()> {
    let file = File::options().write(true).open(path).map_err(path_error(path))?;
    if file.try_lock().is_ok() { fill_holes(&file, path) } else { Ok(()) }
}

/// An image that is mounted in a private directory until this is dropped. Bind mounts of it outlive that.
pub struct MountedImage {
    dir: WorkDir,
    device: PathBuf,
    /// The open image file, which holds the lock on it.
    file: File,
}

impl MountedImage {
    /// `root` is the kubelet's root directory.
    pub fn new(root: &Path, path: &Path) -> Result<Self> {
        let file = File::options().write(true).open(path).map_err(path_error(path))?;
        file.lock().map_err(path_error(path))?;
        fill_holes(&file, path)?;
        // The file system of a deleted pod can still be active, because pods are unmounted lazily.
        if run(Command::new("losetup").arg("--associated").arg(path), 0)?.stdout.is_empty() {
            fsck(path)?;
        }
        let dir = WorkDir::new(root)?;
        let attach = ["--find", "--show", "--nooverlap", "--sector-size=4096"];
        let device = run(Command::new("losetup").args(attach).arg(path), 0)?.stdout;
        let device = PathBuf::from(String::from_utf8_lossy(&device).trim());
        // While the device is open, a detach only marks it to be detached when its last user is gone.
        let _open = File::open(&device).map_err(path_error(&device))?;
        run(Command::new("losetup").arg("--detach").arg(&device), 0)?;
        tune_loop_device(&device);
        let point = dir.subdirectory("image")?;
        nix::mount::mount(Some(&device), &point, Some("ext4"), MsFlags::empty(), Some("noinit_itable"))
            .map_err(|error| format!("failed to mount {}: {error}", path.display()))?;
        Ok(Self { dir, device, file })
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("image").join(DATA_DIR)
    }
}

/// Avoids caching each page twice, and keeps `fstrim` from freeing the image's blocks. The device works without either.
fn tune_loop_device(device: &Path) {
    let queue = Path::new("/sys/block").join(device.file_name().unwrap_or_default()).join("queue");
    let results = [
        run(Command::new("losetup").arg("--direct-io=on").arg(device), 0).map(drop),
        std::fs::write(queue.join("discard_max_bytes"), "0").map_err(path_error(&queue)),
    ];
    for error in results.into_iter().filter_map(Result::err) {
        tracing::debug!(error, device = %device.display(), "failed to tune the loop device of a volume");
    }
}

/// Grows the image and its file system while it is mounted. An interrupted call can be repeated.
pub fn grow(limits: &Limits, path: &Path, capacity: u64) -> Result<()> {
    let mounted = MountedImage::new(&limits.root, path)?;
    allocate(limits, &mounted.file, path, image_bytes(capacity))?;
    // After a power cut, the file system must not be larger than its file.
    mounted.file.sync_all().map_err(path_error(path))?;
    run(Command::new("losetup").arg("--set-capacity").arg(&mounted.device), 0)?;
    let grown = run(Command::new("resize2fs").arg(&mounted.device), 0).map_err(|error| {
        let advice = "a kubelet that lacks CAP_SYS_RESOURCE; use `volumes move --size` instead";
        if error.contains("Permission denied") { advice.to_owned() } else { error }
    });
    fill_holes(&mounted.file, path).and(grown.map(drop))
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Write as _};

    use super::*;
    use crate::disk::Disk;
    use crate::scratch::Scratch;

    const MIB: u64 = 1 << 20;

    /// Returns a host disk of 128 MiB with a volume of 32 MiB.
    fn host() -> (Scratch, Limits, PathBuf) {
        let scratch = Scratch::new();
        let (backing, disk) = (scratch.dir("backing").join("disk"), scratch.dir("disk"));
        File::create(&backing).and_then(|file| file.set_len(128 * MIB)).expect("writable");
        run(Command::new("mkfs.ext4").args(["-q", "-b4096"]).arg(&backing), 0).expect("formatted");
        run(Command::new("mount").arg("-oloop").args([&backing, &disk]), 0).expect("the test runs as root");
        let limits = Limits { root: scratch.dir("kubelet"), eviction: Default::default() };
        let image = disk.join("pvc-1");
        create(&limits, &image, &disk.join(".pvc-1"), 32 * MIB, Some(7)).expect("created");
        (scratch, limits, image)
    }

    /// Writes until the file system is full, and returns how much fitted.
    fn fill(path: &Path) -> u64 {
        let mut file = File::create(path).expect("writable");
        let error = std::iter::repeat_with(|| file.write_all(&[1; 4096])).find_map(std::io::Result::err);
        assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::StorageFull));
        file.sync_all().expect("durable");
        file.metadata().expect("present").len()
    }

    #[test]
    fn as_root_a_file_on_xfs_grows_although_its_whole_size_is_not_free() {
        let scratch = Scratch::new();
        let (backing, disk) = (scratch.dir("backing").join("disk"), scratch.dir("disk"));
        File::create(&backing).and_then(|file| file.set_len(320 * MIB)).expect("writable");
        run(Command::new("mkfs.xfs").arg("-q").arg(&backing), 0).expect("formatted");
        run(Command::new("mount").arg("-oloop").args([&backing, &disk]), 0).expect("the test runs as root");
        let path = disk.join("image");
        let file = File::create(&path).expect("writable");
        assert_eq!([160 * MIB, 176 * MIB].map(|bytes| preallocate(&file, &path, bytes)), [Ok(()), Ok(())]);
    }

    #[test]
    fn as_root_a_volume_fills_up_safely_on_a_full_host_disk() {
        let (_scratch, limits, image) = host();
        let mounted = MountedImage::new(&limits.root, &image).expect("mounted");
        let top = mounted.data_dir().metadata().expect("present");
        assert_eq!(
            (top.gid(), top.mode() & 0o7777, mounted.data_dir().read_dir().expect("readable").count()),
            (7, 0o2777, 0)
        );
        // The kernel refuses this if discards are turned off.
        let _ = Command::new("fstrim").arg(mounted.data_dir()).output();
        fill(&image.with_file_name("other"));
        let written = fill(&mounted.data_dir().join("rows"));
        assert!((24 * MIB..32 * MIB).contains(&written), "{written}");
        assert!(
            Disk::at(&mounted.data_dir())
                .is_some_and(|disk| disk.capacity_bytes < 32 * MIB && disk.available_bytes < MIB)
        );
        drop(mounted);

        run(Command::new("e2fsck").arg("-fn").arg(&image), 0).expect("consistent");
        let rows = std::fs::read(MountedImage::new(&limits.root, &image).expect("mounted").data_dir().join("rows"));
        assert!(rows.expect("readable") == vec![1; written.try_into().expect("small")]);
    }

    #[test]
    fn as_root_mounts_of_one_image_share_its_device() {
        let (scratch, limits, image) = host();
        let pods = ["a", "b"].map(|name| {
            let (mounted, pod) = (MountedImage::new(&limits.root, &image).expect("mounted"), scratch.dir(name));
            nix::mount::mount(Some(&mounted.data_dir()), &pod, None::<&str>, MsFlags::MS_BIND, None::<&str>)
                .expect("bound");
            pod.metadata().expect("mounted").dev()
        });
        assert_eq!(pods[0], pods[1]);
    }

    #[test]
    fn as_root_what_does_not_fit_is_refused_and_leaves_nothing() {
        let (_scratch, limits, image) = host();
        let (other, temp) = (image.with_file_name("pvc-2"), image.with_file_name(".pvc-2"));
        assert!(create(&limits, &other, &temp, 100 * MIB, None).expect_err("too large").contains("room for only"));
        assert!(!other.exists() && !temp.exists());
        assert!(grow(&limits, &image, 200 * MIB).expect_err("too large").contains("needs 168Mi more"));
        assert_eq!(image.metadata().expect("present").len(), 32 * MIB);
    }

    #[test]
    fn as_root_a_sparse_copy_is_allocated_again() {
        let (_scratch, limits, image) = host();
        run(Command::new("fallocate").arg("--dig-holes").arg(&image), 0).expect("sparse");
        let _mounted = MountedImage::new(&limits.root, &image).expect("mounted");
        assert!(image.metadata().expect("present").blocks() * 512 >= 32 * MIB);
    }
}

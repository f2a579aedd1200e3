//! The kubelet's operations for `volumes move`. `local_volumes::moves` describes the protocol.
//!
//! Each operation reads its PV from the API server, and is refused unless that PV is part of a move on this node.

mod inventory;
mod progress;
mod rsync;

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::api::Api;
use kubelet_config::settings::Settings;
use local_volumes::Record;
use local_volumes::moves::{self, Move, Phase, VolumeSpace};
use nix::mount::MsFlags;
use podsync::volume_pressure::BytesAndInodes;

pub use self::rsync::{Copy, Pass};
use crate::disk::{self, Disk};
use crate::layout;
use crate::local_device::run_blocking;
use crate::mounts::{mounts_below, path_error};
use crate::provisioned::capacity::{self, Limits};
use crate::provisioned::image_file::MountedImage;
use crate::provisioned::receivers::ReceiverGuard;
use crate::provisioned::records;
use crate::provisioned::work_dir::{self, WorkDir};
use crate::volume::Result;

/// Kernels before 5.10 ignore this flag.
const NO_SYMLINKS: MsFlags = MsFlags::from_bits_retain(256);

/// A built-in volume of this node, with its current PV.
pub struct Volume<'a> {
    settings: &'a Settings,
    object: PersistentVolume,
    record: Record,
}

/// A volume that is bind-mounted at `data` in a private directory. Symlinks and devices in it cannot be opened.
struct PrivateMount(WorkDir);

impl PrivateMount {
    fn new(root: &Path, record: &Record, is_writable: bool) -> Result<Self> {
        let (dir, path) = (WorkDir::new(root)?, &record.path);
        if let Some(mount) =
            mounts_below(path).map_err(path_error(path))?.iter().find(|it| it.file_name() != path.file_name())
        {
            return Err(format!("the volume contains the mount {}; unmount it first", mount.display()));
        }
        let image = record.is_limited.then(|| MountedImage::new(root, path)).transpose()?;
        let (source, target) = (image.as_ref().map_or(path.clone(), MountedImage::data_dir), dir.subdirectory("data")?);
        let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | NO_SYMLINKS;
        flags.set(MsFlags::MS_RDONLY, !is_writable);
        for flags in [MsFlags::empty(), flags] {
            nix::mount::mount(Some(&source), &target, None::<&str>, MsFlags::MS_BIND | flags, None::<&str>)
                .map_err(|error| format!("failed to bind mount {}: {error}", path.display()))?;
        }
        Ok(Self(dir))
    }

    fn data_dir(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn sync(&self) -> Result<()> {
        let top = std::fs::File::open(self.data_dir()).map_err(path_error(&self.data_dir()))?;
        nix::unistd::syncfs(top).map_err(|error| format!("failed to write the volume to disk: {error}"))
    }
}

impl<'a> Volume<'a> {
    /// Fails unless the PV is the source or the target of a move, and belongs to this node.
    pub async fn get(settings: &'a Settings, client: &kube::Client, name: &str) -> Result<Self> {
        let volumes = Api::<PersistentVolume>::all(client.clone());
        let object = Box::pin(volumes.get(name)).await.map_err(|error| error.to_string())?;
        let record = Record::of(&object, &settings.node_name)
            .filter(|record| local_volumes::node_name(&object) == Some(&record.node))
            .ok_or_else(|| format!("{name} is not a built-in volume of node {}", settings.node_name))?;
        if !moves::is_move_target(&object) && Move::of(&object).is_none() {
            return Err(format!("{name} is not being moved"));
        }
        Ok(Self { settings, object, record })
    }

    /// Checks that this volume is the source of the move with the ID `run`, and that no pod uses it once it is paused.
    fn check_is_source(&self, run: &str) -> Result<Phase> {
        let state = Move::of(&self.object).and_then(std::result::Result::ok);
        let state = state.filter(|it| it.run == run && matches!(it.phase, Phase::Copying | Phase::Paused));
        let phase = state.ok_or(moves::TAKEN_OVER_MESSAGE)?.phase;
        if phase == Phase::Paused && layout::paths_in_use(&self.settings.pods_dir()).contains(&self.record.path) {
            return Err("a pod still uses the volume".to_owned());
        }
        Ok(phase)
    }

    async fn with_private_mount<T: Send + 'static>(
        &self,
        is_writable: bool,
        work: impl FnOnce(PrivateMount) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (root, record) = (self.settings.root_dir.clone(), self.record.clone());
        run_blocking(move || work(PrivateMount::new(&root, &record, is_writable)?)).await
    }

    /// Creates the volume if it is new, and records its PV and PVC, and whether its data has been moved.
    pub async fn save_record(&self) -> Result<()> {
        records::prepare_volume(self.settings, &self.object, false, None).await
    }

    /// Like [`Self::save_record`], and also checks that the node can copy, and measures the volume. Deleted volumes are
    /// purged if a directory needs their space in order to hold the `incoming` bytes and files.
    pub async fn prepare_move(&self, incoming: BytesAndInodes) -> Result<VolumeSpace> {
        if !capacity::is_installed("rsync") {
            return Err("rsync is missing; install the package rsync".to_owned());
        }
        self.save_record().await?;
        let (limits, record) = (Limits::of(self.settings), self.record.clone());
        let measure = move |view: PrivateMount| {
            let (mut space, used, disk) =
                (VolumeSpace::default(), disk::walk_usage(&view.data_dir()), Disk::at(&view.data_dir()));
            (space.used_bytes, space.files) = (used.bytes, used.inodes);
            let free = match record.is_limited {
                true => disk.map_or([0, 0], |disk| [disk.available_bytes, disk.inodes_free]),
                false => {
                    let more = [incoming[0].saturating_sub(used.bytes), incoming[1].saturating_sub(used.inodes)];
                    limits.make_room(&record.path, more)?;
                    limits.free_space(&record.path)?
                }
            };
            space.free_bytes = free[0];
            space.max_files = if disk.is_some_and(|disk| disk.inodes > 0) { used.inodes + free[1] } else { 0 };
            Ok(space)
        };
        self.with_private_mount(false, measure).await
    }

    /// Records the state of the source's files, so that [`Self::changed_files`] can tell which ones were written since.
    pub async fn take_inventory(&self, run: &str) -> Result<()> {
        self.check_is_source(run)?;
        let (file, salt) = (self.inventory_file()?, run.to_owned());
        // After the sync, a write through a memory mapping faults again, which updates the file's times.
        self.with_private_mount(false, move |view| {
            view.sync().and_then(|()| inventory::write_inventory(&view.data_dir(), &salt, &file))
        })
        .await
    }

    /// Returns the paused source's files that may differ from the inventory, each followed by a NUL. Returns `None` if
    /// the inventory is missing or the list is too long.
    pub async fn changed_files(&self, run: &str) -> Result<Option<Vec<u8>>> {
        if self.check_is_source(run)? != Phase::Paused {
            return Err("the volume is not paused".to_owned());
        }
        let (file, salt) = (self.inventory_file()?, run.to_owned());
        self.with_private_mount(false, move |view| Ok(inventory::changed_files(&view.data_dir(), &salt, &file))).await
    }

    fn inventory_file(&self) -> Result<PathBuf> {
        work_dir::path(&self.settings.root_dir, self.record.name())
    }

    /// Returns a digest of which files are hard links to each other. A target is also written to disk.
    pub async fn sync_and_digest_links(&self) -> Result<u64> {
        let is_target = moves::is_move_target(&self.object);
        let finish = move |view: PrivateMount| {
            is_target.then(|| view.sync()).transpose()?;
            inventory::link_digest(&view.data_dir()).map_err(path_error(&view.data_dir()))
        };
        self.with_private_mount(false, finish).await
    }

    /// Prepares to serve the source's files.
    pub async fn send(&self, run: &str) -> Result<Copy> {
        self.check_is_source(run)?;
        self.with_private_mount(false, Copy::sender).await
    }

    /// Prepares to write to the target of a move, in place of any earlier copy.
    pub async fn receive(settings: &'a Settings, client: &kube::Client, name: &str, pass: Pass) -> Result<Copy> {
        // A pod's mount cancels the receiver, so one that registers later sees that the move has ended.
        let receiver = ReceiverGuard::preempt(name).await;
        let volume = Self::get(settings, client, name).await?;
        if !moves::is_move_target(&volume.object)
            || layout::paths_in_use(&settings.pods_dir()).contains(&volume.record.path)
        {
            return Err(format!("{name} is not the target of a move"));
        }
        let start = move |view: PrivateMount| {
            if pass == Pass::Relink {
                inventory::remove_hard_links(&view.data_dir()).map_err(path_error(&view.data_dir()))?;
            }
            Ok(Copy::receiver(view, pass, receiver))
        };
        volume.with_private_mount(true, start).await
    }
}

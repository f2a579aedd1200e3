//! The kubelet's operations that move, back up and restore volumes. `local_volumes::moves` and `local_volumes::backups`
//! describe the protocol.
//!
//! Each operation reads its PV from the API server, and is refused unless that PV is on this node. Only the target of a
//! move or a restore can be written.

pub mod capture;
mod inventory;
mod private_mount;
mod progress;
mod relay;
mod restic;
mod rsync;
mod staging;

use std::path::PathBuf;

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::api::Api;
use kubelet_config::settings::Settings;
use local_volumes::Record;
use local_volumes::backups::{Contents, STORE_DIR, is_store_path};
use local_volumes::moves::{self, Move, Phase, VolumeSpace};
use podsync::volume_pressure::BytesAndInodes;

use self::capture::Source;
use self::private_mount::PrivateMount;
pub use self::relay::Copy;
use self::relay::Program;
pub use self::rsync::Pass;
use crate::disk::{self, Disk};
use crate::layout;
use crate::local_device::run_blocking;
use crate::mounts::{path_error, remove_tree};
use crate::provisioned::capacity::{self, Limits};
use crate::provisioned::receivers::ReceiverGuard;
use crate::provisioned::{records, work_dir};
use crate::volume::Result;

/// A built-in volume of this node, with its current PV.
pub struct Volume<'a> {
    settings: &'a Settings,
    object: PersistentVolume,
    record: Record,
}

impl<'a> Volume<'a> {
    /// Fails unless the PV is a built-in volume of this node.
    pub async fn get(settings: &'a Settings, client: &kube::Client, name: &str) -> Result<Self> {
        let volumes = Api::<PersistentVolume>::all(client.clone());
        let object = Box::pin(volumes.get(name)).await.map_err(|error| match error {
            kube::Error::Api(status) => status.message,
            error => error.to_string(),
        })?;
        let record = Record::of(&object, &settings.node_name)
            .filter(|record| local_volumes::node_name(&object) == Some(&record.node))
            .ok_or_else(|| format!("{name} is not a built-in volume of node {}", settings.node_name))?;
        Ok(Self { settings, object, record })
    }

    /// Like [`Self::get`], but also fails unless the PV is the source or the target of a move.
    pub async fn get_moving(settings: &'a Settings, client: &kube::Client, name: &str) -> Result<Self> {
        let volume = Self::get(settings, client, name).await?;
        if !moves::is_move_target(&volume.object) && Move::of(&volume.object).is_none() {
            return Err(format!("{name} is not being moved"));
        }
        Ok(volume)
    }

    /// Checks that this volume is the source of the move with the ID `run`, and that no pod uses it once it is paused.
    /// The old copy of a finished move is a source for the recovery from a lost node.
    fn check_is_source(&self, run: &str) -> Result<Phase> {
        let state = Move::of(&self.object).and_then(std::result::Result::ok);
        let state = state.filter(|it| it.run == run && !matches!(it.phase, Phase::Switching | Phase::Aborting));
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
        capacity::require_program("rsync")?;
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
        self.with_private_mount(false, |view| Ok(Copy::new(view, Program::Send))).await
    }

    /// Returns the target of a move or a restore, with exclusive write access.
    async fn get_target(settings: &'a Settings, client: &kube::Client, name: &str) -> Result<(Self, ReceiverGuard)> {
        // A pod's mount cancels the receiver, so one that registers later sees that the move has ended.
        let receiver = ReceiverGuard::preempt(name).await;
        let volume = Self::get(settings, client, name).await?;
        if !moves::is_move_target(&volume.object)
            || layout::paths_in_use(&settings.pods_dir()).contains(&volume.record.path)
        {
            return Err(format!("{name} is not the target of a move"));
        }
        Ok((volume, receiver))
    }

    /// Prepares to write to the target of a move, in place of any earlier copy.
    pub async fn receive(settings: &'a Settings, client: &kube::Client, name: &str, pass: Pass) -> Result<Copy> {
        let (volume, receiver) = Self::get_target(settings, client, name).await?;
        let start = move |view: PrivateMount| {
            if pass == Pass::Relink {
                inventory::remove_hard_links(&view.data_dir()).map_err(path_error(&view.data_dir()))?;
            }
            Ok(Copy::new(view, Program::Receive(pass, receiver)))
        };
        volume.with_private_mount(true, start).await
    }

    /// Empties the target of a restore, which an interrupted one may have filled, and prepares to write to it.
    /// `filled_bytes` is the size of the data without holes. `repository` is its path in this node's store, if it is there.
    pub async fn restore(
        settings: &'a Settings,
        client: &kube::Client,
        name: &str,
        filled_bytes: u64,
        repository: Option<&str>,
    ) -> Result<Copy> {
        capacity::require_program("restic")?;
        let (volume, receiver) = Self::get_target(settings, client, name).await?;
        let repository = repository.filter(|path| is_store_path(path)).map(|path| PathBuf::from(STORE_DIR).join(path));
        if !restic::restores_holes().await {
            let space = volume.prepare_move([filled_bytes, 0]).await?;
            if filled_bytes > space.used_bytes.saturating_add(space.free_bytes) {
                return Err(format!(
                    "its restic would fill the holes of sparse files, and the volume has no room for {}; install restic \
                     0.15 or later there",
                    local_volumes::format_bytes(filled_bytes)
                ));
            }
        }
        let start = move |view: PrivateMount| {
            let top = view.data_dir();
            let emptied = top.read_dir().and_then(|mut all| all.try_for_each(|entry| remove_tree(&entry?.path())));
            emptied.map_err(path_error(&top)).map(|()| Copy::new(view, Program::Restore(receiver, repository)))
        };
        volume.with_private_mount(true, start).await
    }

    /// Measures the volume. Returns `None` if its data is missing.
    pub async fn inspect(&self) -> Result<Option<Contents>> {
        let (root, record) = (self.settings.root_dir.clone(), self.record.clone());
        run_blocking(move || {
            if !record.path.try_exists().map_err(path_error(&record.path))? {
                return Ok(None);
            }
            let view = PrivateMount::new(&root, &record, false)?;
            let scan = inventory::scan(&view.data_dir(), jiff::Timestamp::now(), |_, _, _| Ok(()));
            Ok(Some(scan.map_err(path_error(&record.path))?.contents))
        })
        .await
    }

    /// Prepares to capture the volume. Fails for the stale copy of a move, whose backups would pass for current data.
    pub async fn capture_source(&self) -> Result<Source> {
        ["restic", "rsync"].into_iter().try_for_each(capacity::require_program)?;
        let (limits, record, object) = (Limits::of(self.settings), self.record.clone(), Box::new(self.object.clone()));
        run_blocking(move || {
            private_mount::check_symlinks_are_blocked(&limits.root)?;
            let record = records::Records(limits.root.clone()).merge_with_stored(record, &object)?;
            Source::new(limits, record)
        })
        .await
    }
}

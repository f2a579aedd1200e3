//! Lists, brings back and purges the deleted volumes of this host. This works on their files, and needs no kubelet.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use host_setup::{files, system};
use local_volumes::deleted_dir::{self, Entry, Folder, State};
use local_volumes::{RECORDS, Record};

use crate::inventory::VolumeHost;

pub(crate) struct DeletedVolume {
    /// Its paths are those on this host.
    pub entry: Entry,
    /// The volume's former path, as its node sees it.
    path_in_node: PathBuf,
}

impl DeletedVolume {
    /// Returns the volume's record as its node needs it.
    pub fn record(&self) -> Record {
        Record { path: self.path_in_node.clone(), ..self.entry.record.clone() }
    }

    /// Locks the volume's folder, and reads the volume again.
    fn lock(&self) -> anyhow::Result<(Folder, Option<Entry>)> {
        let folder = Folder::lock(self.entry.record.path.parent().context("it has no parent directory")?)?;
        let entry = folder.get(self.entry.record.name());
        Ok((folder, entry))
    }

    /// Destroys the volume, unless it has been brought back meanwhile.
    pub fn purge(&self) -> anyhow::Result<()> {
        let (folder, Some(entry)) = self.lock()? else { return Ok(()) };
        if let Some(mount) = system::mounts_below(&entry.dir.canonicalize()?)?.first() {
            bail!("unmount {} first", mount.display());
        }
        let remove = |top: &Path| {
            let arguments = ["-rf".as_ref(), "--one-file-system".as_ref(), "--".as_ref(), top.as_os_str()];
            system::run("rm", &arguments).map(drop).map_err(io::Error::other)
        };
        folder.purge(&entry, remove).with_context(|| format!("failed to purge {}", entry.dir.display()))
    }
}

impl VolumeHost {
    /// Returns the deleted volumes, the oldest first, including those that are partly purged.
    pub(crate) fn deleted_volumes(&self) -> anyhow::Result<Vec<DeletedVolume>> {
        let mut parents = BTreeMap::from([((self.on_host)("", &self.parent), self.parent.clone())]);
        for (node, root) in &self.nodes {
            parents.extend(deleted_dir::parents(root).into_iter().map(|dir| ((self.on_host)(node, &dir), dir)));
        }
        // Two paths can lead to one directory.
        let real = parents.into_iter().filter_map(|(on_host, in_node)| Some((on_host.canonicalize().ok()?, in_node)));
        let mut found = Vec::new();
        for (on_host, in_node) in BTreeMap::from_iter(real) {
            let entries = deleted_dir::entries(&on_host)
                .with_context(|| format!("failed to read the deleted volumes in {}", on_host.display()))?;
            let entries = entries.into_iter().filter(|entry| entry.state != State::Empty);
            found.extend(entries.map(|entry| DeletedVolume { path_in_node: in_node.join(entry.record.name()), entry }));
        }
        let uptime = deleted_dir::uptime()?;
        found.sort_by_cached_key(|volume| volume.entry.oldest_first(uptime));
        Ok(found)
    }

    /// Returns the deleted volume of this name, if it can be brought back.
    pub(crate) fn find_deleted(&self, name: &str) -> anyhow::Result<Option<DeletedVolume>> {
        let mut all = self.deleted_volumes()?.into_iter();
        Ok(all.rfind(|volume| volume.entry.state == State::Kept && volume.entry.record.name() == name))
    }

    /// Brings a deleted volume back as an orphan of `node`.
    pub(crate) fn undelete(&self, volume: &DeletedVolume, node: &str) -> anyhow::Result<()> {
        let (name, (folder, entry)) = (volume.entry.record.name(), volume.lock()?);
        let entry = entry.with_context(|| format!("{name} has just been purged or brought back"))?;
        let roots = self.nodes.iter().filter(|(other, _)| other == node).map(|(_, root)| root);
        let save = |record: &Record| {
            let in_node = Record { path: volume.path_in_node.clone(), node: node.to_owned(), ..record.clone() };
            let text = serde_json::to_string(&in_node)?;
            let mut paths = roots.map(|root| root.join(RECORDS).join(name)).chain([Record::copy_path(&record.path)]);
            paths.try_for_each(|path| files::write(&path, &text, files::PRIVATE)).map_err(io::Error::other)
        };
        folder.undelete(&entry, save).map(drop).with_context(|| format!("failed to bring back {name}"))
    }
}

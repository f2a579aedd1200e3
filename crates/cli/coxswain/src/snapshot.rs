//! The snapshots in a cluster's directory. Each is a directory with a [`Record`] and copies of the cluster's data.
//!
//! Saving and resetting first copy into a draft, and take effect with one rename. So a crash or a full disk leaves
//! either the earlier state, or a reset that [`finish_reset`] completes. Callers hold the cluster's lock.

mod copy;
mod record;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use host_setup::files;

pub use self::record::{ReadyPods, Record};
use crate::cluster::{Cluster, Store};
use crate::{data_dir, names, security};

const RECORD_FILE: &str = "snapshot.json";
/// A copy that may be incomplete. Like the next two, this is not a valid snapshot name.
const DRAFT: &str = ".draft";
/// A complete copy of a snapshot, whose entries are being moved into the cluster.
const RESETTING: &str = ".resetting";
/// Data that was replaced or deleted.
const TRASH: &str = ".trash";
/// The extra arguments that put a cluster's objects outside its directory.
const OUTSIDE_STORE_FLAGS: [&str; 4] = ["--data-dir", "--wal-dir", "--config-file", "--etcd-servers"];

fn path(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir.join(data_dir::SNAPSHOTS).join(name)
}

/// The paths that a snapshot has copies of, each under its file name.
fn data_paths(cluster: &Cluster) -> Vec<PathBuf> {
    let stores = (1..=cluster.store.members()).map(|n| if n == 1 { "store".to_owned() } else { format!("store-{n}") });
    let of_nodes = ["nodes", "volumes", "images"].into_iter().filter(|_| cluster.has_nodes()).map(str::to_owned);
    let key = security::settings(cluster).map(|settings| settings.encryption_config);
    stores.chain(of_nodes).map(|name| cluster.dir.join(name)).chain(key).collect()
}

fn copy_in(dir: &Path, original: &Path) -> PathBuf {
    dir.join(original.file_name().unwrap_or_default())
}

/// Fails for a cluster whose data could not be saved or replaced in full.
pub fn check_supported(cluster: &Cluster) -> anyhow::Result<()> {
    let name = &cluster.name;
    ensure!(!cluster.is_legacy(), "cluster {name} is from an earlier release; stop it and start it again");
    ensure!(cluster.store != Store::Etcd, "--store etcd has no snapshots, because its resource versions would repeat");
    let has_flag = |flag: &&str| cluster.settings.extra_args.values().flatten().any(|arg| arg.starts_with(flag));
    if let Some(flag) = OUTSIDE_STORE_FLAGS.into_iter().find(has_flag) {
        anyhow::bail!("cluster {name} cannot have snapshots, because {flag} in extraArgs stores objects elsewhere");
    }
    let paths = data_paths(cluster);
    if let Some(link) = paths.iter().find(|path| path.is_symlink()) {
        anyhow::bail!("cluster {name} cannot have snapshots, because {} is a symbolic link", link.display());
    }
    data_dir::check_unmounted(&paths).context("snapshots cannot include other filesystems")
}

/// The names of the cluster's snapshots, sorted.
pub fn names(cluster: &Cluster) -> Vec<String> {
    let entries = fs::read_dir(cluster.dir.join(data_dir::SNAPSHOTS)).into_iter().flatten().flatten();
    let mut all = Vec::from_iter(entries.filter_map(|entry| names::parse_name(entry.file_name().to_str()?).ok()));
    all.sort();
    all
}

fn find(cluster: &Cluster, name: &str) -> anyhow::Result<PathBuf> {
    let (dir, own) = (path(cluster, name), &cluster.name);
    ensure!(dir.exists(), "cluster {own} has no snapshot {name}; its snapshots are [{}]", names(cluster).join(", "));
    Ok(dir)
}

fn read_record(dir: &Path) -> anyhow::Result<Record> {
    let file = dir.join(RECORD_FILE);
    Record::parse(&files::text(&file)?).with_context(|| format!("cannot use {}", file.display()))
}

/// Reads the record of a snapshot. Fails if it is missing, corrupt or too new.
pub fn load(cluster: &Cluster, name: &str) -> anyhow::Result<Record> {
    read_record(&find(cluster, name)?)
}

/// Writes a draft. One that failed is deleted.
fn write_draft(cluster: &Cluster, record: &Record, sources: &[PathBuf]) -> anyhow::Result<()> {
    let draft = path(cluster, DRAFT);
    files::private_dir(&cluster.dir.join(data_dir::SNAPSHOTS))?;
    clean_up(cluster)?;
    let write = || {
        files::write(&draft.join(RECORD_FILE), &serde_json::to_string_pretty(record)?, files::PRIVATE)?;
        copy::copy(sources, &draft)
    };
    write().inspect_err(|_| drop(files::remove(&draft)))
}

/// Syncs the draft to disk, which must precede its rename.
pub fn sync_draft(cluster: &Cluster) -> anyhow::Result<()> {
    let draft = path(cluster, DRAFT);
    // Nodes have too many files to sync one by one. Syncing the filesystem also waits for other programs' writes.
    let sync = || {
        if cluster.has_nodes() { Ok(nix::unistd::syncfs(fs::File::open(&draft)?)?) } else { copy::sync_tree(&draft) }
    };
    sync().inspect_err(|_| drop(files::remove(&draft)))
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    let renamed = fs::rename(from, to).and_then(|()| fs::File::open(to.parent().unwrap_or(to))?.sync_all());
    renamed.with_context(|| format!("failed to rename {} to {}", from.display(), to.display()))
}

fn move_to_trash(cluster: &Cluster, original: &Path) -> anyhow::Result<()> {
    let trash = path(cluster, TRASH);
    files::private_dir(&trash)?;
    files::remove(copy_in(&trash, original))?;
    rename(original, &copy_in(&trash, original))
}

/// Removes the unused files of a store's log, which every reset would copy. The store creates them again.
fn remove_spare_segments(data: &Path) -> anyhow::Result<()> {
    let is_store = data.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"store"));
    let files = fs::read_dir(data.join("member/wal")).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|file| is_store && file.extension().is_some_and(|end| end == "spare")).try_for_each(files::remove)
}

/// Saves the data of a stopped cluster under a new name.
pub fn save(cluster: &Cluster, name: &str, record: &Record) -> anyhow::Result<()> {
    data_paths(cluster).iter().try_for_each(|data| remove_spare_segments(data))?;
    write_draft(cluster, record, &data_paths(cluster))?;
    sync_draft(cluster)?;
    rename(&path(cluster, DRAFT), &path(cluster, name))
}

/// Copies a snapshot for [`sync_draft`] and [`reset`]. The cluster is unchanged, and may be running.
pub fn prepare_reset(cluster: &Cluster, name: &str, record: &Record) -> anyhow::Result<()> {
    let dir = find(cluster, name)?;
    write_draft(cluster, record, &Vec::from_iter(data_paths(cluster).iter().map(|data| copy_in(&dir, data))))
}

/// Replaces the data of a stopped cluster with the copy that [`prepare_reset`] made. Returns the new cluster record.
pub fn reset(cluster: &Cluster) -> anyhow::Result<Cluster> {
    if is_resetting(cluster) {
        finish_reset(cluster)?;
    }
    rename(&path(cluster, DRAFT), &path(cluster, RESETTING))?;
    finish_reset(cluster)
}

/// Whether a reset was interrupted, so that the cluster must not start before [`finish_reset`].
pub fn is_resetting(cluster: &Cluster) -> bool {
    path(cluster, RESETTING).exists()
}

/// Moves the remaining entries of a reset into the stopped cluster. It can be repeated after a crash at any point.
pub fn finish_reset(cluster: &Cluster) -> anyhow::Result<Cluster> {
    let resetting = path(cluster, RESETTING);
    let restored = read_record(&resetting)?.apply_to(cluster);
    for data in data_paths(cluster).iter().filter(|data| copy_in(&resetting, data).exists()) {
        if data.exists() {
            move_to_trash(cluster, data)?;
        }
        rename(&copy_in(&resetting, data), data)?;
    }
    restored.save()?;
    move_to_trash(cluster, &resetting)?;
    Ok(restored)
}

/// Deletes a snapshot. A crash leaves all of it or nothing under its name.
pub fn delete(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    move_to_trash(cluster, &find(cluster, name)?)?;
    clean_up(cluster)
}

/// Deletes replaced data, and the drafts of interrupted commands.
pub fn clean_up(cluster: &Cluster) -> anyhow::Result<()> {
    [TRASH, DRAFT].into_iter().try_for_each(|name| files::remove(path(cluster, name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_all(cluster: &Cluster, text: &str) -> anyhow::Result<()> {
        data_paths(cluster).iter().try_for_each(|data| files::write(&data.join("file"), text, files::PRIVATE))
    }

    fn read_all(dir: &Path) -> anyhow::Result<String> {
        ["store", "nodes", "volumes", "images"].iter().map(|name| files::text(dir.join(name).join("file"))).collect()
    }

    #[test]
    fn a_reset_finishes_after_a_crash_between_any_two_renames() -> anyhow::Result<()> {
        for renames in 0..=8 {
            let dir = tempfile::tempdir()?;
            let saved = Cluster { dir: dir.path().into(), nodes: 1, version: Some(2), ..Cluster::default() };
            let record = Record::of(&saved, ReadyPods::new(), jiff::Timestamp::UNIX_EPOCH);
            write_all(&saved, "a")?;
            save(&saved, "base", &record)?;
            let later = Cluster { nodes: 2, ..saved.clone() };
            write_all(&later, "b")?;
            prepare_reset(&later, "base", &record)?;
            assert_eq!((read_all(&later.dir)?, is_resetting(&later)), ("bbbb".to_owned(), false));

            let resetting = path(&later, RESETTING);
            rename(&path(&later, DRAFT), &resetting)?;
            for (step, data) in data_paths(&later).iter().flat_map(|data| [data; 2]).enumerate().take(renames) {
                if step % 2 == 0 { move_to_trash(&later, data) } else { rename(&copy_in(&resetting, data), data) }?;
            }
            assert!(is_resetting(&later));
            assert_eq!((finish_reset(&later)?, is_resetting(&later)), (saved.clone(), false));
            // This is also the layout that later releases must open.
            assert_eq!([read_all(&saved.dir)?, read_all(&saved.dir.join("cluster-snapshots/base"))?], ["aaaa"; 2]);
            assert!(saved.dir.join("cluster-snapshots/base/snapshot.json").is_file());
            assert_eq!(names(&saved), ["base"]);
        }
        Ok(())
    }

    #[test]
    fn data_outside_the_directory_is_refused() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let plain = Cluster { dir: dir.path().into(), version: Some(2), ..Cluster::default() };
        check_supported(&plain)?;
        let mut split = plain.clone();
        split.settings.extra_args.insert("kube-apiserver".into(), vec!["--etcd-servers-overrides=/events#x".into()]);
        assert!(check_supported(&split).is_err());
        assert!(check_supported(&Cluster { store: Store::Etcd, ..plain.clone() }).is_err());
        std::os::unix::fs::symlink("elsewhere", dir.path().join("store"))?;
        assert!(check_supported(&plain).is_err());
        Ok(())
    }
}

//! Saves the store of a host that is reset.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use host_setup::files::{self, PRIVATE};
use host_setup::system;

use crate::cluster_state::ClusterState;
use crate::config::Host;
use crate::members;
use crate::paths::{self, CURRENT, SNAPSHOTS, STORE};
use crate::removal::RemainingServer;
use crate::store_recovery::rebuild::Rebuild;

/// Returns the directories of the store that have data: the member's, and that of an interrupted `recover quorum`.
pub fn data_dirs() -> Vec<PathBuf> {
    ["member", "recovery"]
        .into_iter()
        .map(|name| Path::new(STORE).join(name))
        .filter(|it| !files::is_empty(it))
        .collect()
}

/// Whether the remaining members have this member's data. A restored or recovered cluster may lack its newest writes.
fn is_data_replicated(host: &Host) -> bool {
    let is_same_cluster = || {
        anyhow::Ok(
            ClusterState::fetch(&RemainingServer::of(host, host.name())?.api)?.epoch == ClusterState::cached()?.epoch,
        )
    };
    host.has_store() && !crate::fence::is_fenced() && is_same_cluster().unwrap_or(false) && members::has_left(host)
}

/// Writes a backup of the stopped store. If no verified one can be made, keeps the files in a directory of that name.
pub fn save(host: &Host, archive: &Path) -> anyhow::Result<()> {
    if is_data_replicated(host) {
        return Ok(());
    }
    system::systemctl("stop", &["kube-store"])?;
    let directory = archive.with_extension("");
    files::private_dir(&directory)?;
    let Err(error) = export(host, archive, &directory) else {
        println!("[backup] saved {}", archive.display());
        return files::remove(directory);
    };
    eprintln!("warning: cannot make a verified backup of the store: {error:#}");
    keep_raw_files(host, &directory)?;
    println!("[backup] kept the store's files and the keys in {}", directory.display());
    Ok(())
}

/// After a failure, `directory` has the archive or the snapshot, if it got that far.
fn export(host: &Host, archive: &Path, directory: &Path) -> anyhow::Result<()> {
    ensure!(host.has_store(), "this host is not configured as a store member");
    // Use the package's kube-store, because the running release may be too old to run a member alone.
    let program = std::env::current_exe()?.with_file_name("kube-store");
    let draft = directory.join("unverified.tar");
    Rebuild::open(STORE.as_ref(), &program.to_string_lossy())?.export_snapshot(|snapshot| {
        let packed = super::check_keys(host).and_then(|()| super::pack_with_leases(host, &draft, snapshot));
        packed.or_else(|error| move_into(snapshot, directory).and(Err(error)))
    })?;
    super::verify(&draft)?;
    fs::rename(&draft, archive)?;
    Ok(File::open(SNAPSHOTS)?.sync_all()?)
}

fn keep_raw_files(host: &Host, directory: &Path) -> anyhow::Result<()> {
    let keys = host.secrets().into_iter().map(|name| (paths::etc(&name), name));
    for (from, name) in
        keys.chain([(Path::new(CURRENT).join(super::HOST_CONFIG_FILE), super::HOST_CONFIG_FILE.to_owned())])
    {
        // A missing or unreadable key may be the reason for the reset.
        if let Ok(Some(text)) = files::read_lossy(&from) {
            files::write(&directory.join(name.trim_start_matches('/')), &text, PRIVATE)?;
        }
    }
    data_dirs().iter().try_for_each(|path| move_into(path, directory))
}

/// Moves `path` into `directory`, which needs no space. On another file system, makes a copy.
fn move_into(path: &Path, directory: &Path) -> anyhow::Result<()> {
    if fs::rename(path, directory.join(path.file_name().unwrap_or_default())).is_err() {
        system::run("cp", &[Path::new("-a"), path, directory])?;
        system::run("sync", &[Path::new("-f"), directory])?;
    }
    File::open(directory).and_then(|it| it.sync_all()).with_context(|| format!("cannot sync {}", directory.display()))
}

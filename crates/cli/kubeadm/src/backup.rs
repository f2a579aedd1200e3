//! Cluster backups. A backup is a tar file with a snapshot of the store, the keys that are needed to use it, the
//! administrator's own files, and the configuration of the host that it was taken on.

pub(crate) mod copies;
pub(crate) mod handover;
pub(crate) mod job;
pub(crate) mod namespace;
pub mod revoked;
pub(crate) mod schedule;
pub mod stopped;
mod verify;

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use apiserver_storage::store::lease_location::Marker;
use backup_storage::series::BackupSeries;
use backup_storage::sha256;
use host_setup::files::{self, PRIVATE};
use host_setup::system;
use ring::digest;

pub use self::verify::verify;
use crate::cluster_state::ClusterState;
use crate::config::Host;
use crate::members::StoreMembership;
use crate::paths::{self, CURRENT, SNAPSHOTS};
use crate::{daemons, key_check, lease_store, shared_keys, user_files};

pub const SNAPSHOT: &str = "snapshot.db";
/// The snapshot of a separate Lease store.
const LEASE_SNAPSHOT: &str = "leases.db";
const HOST_CONFIG_FILE: &str = "host.json";
/// The archive directory that holds the [`user_files`] under their absolute paths.
const USER_FILES: &str = "files";
/// No rotation replaces this key, so it identifies a cluster.
const CLUSTER_IDENTITY_FILE: &str = "pki/front-proxy-ca.key";
/// How many of the backups that upgrades take are kept.
const UPGRADE_BACKUPS_KEPT: usize = 5;
/// A restore raises the revision by this much for each second of the current time. That exceeds every revision that a
/// client has seen since the backup, even in a cluster that was restored from it earlier, so all watchers must relist.
const REVISION_BUMP_PER_SECOND: i64 = 10_000;

/// Returns by how much to raise the revision of a store that is restored now.
pub fn revision_bump() -> i64 {
    jiff::Timestamp::now().as_second() * REVISION_BUMP_PER_SECOND
}

fn scratch_path() -> PathBuf {
    Path::new(SNAPSHOTS).join(format!(".{}.db", std::process::id()))
}

/// Writes a backup, and fails if it does not pass verification. The file is then kept, but replaces no earlier one.
pub fn save_verified(host: &Host, to: &Path) -> anyhow::Result<()> {
    let draft = if to.is_file() { files::suffixed(to, "unverified") } else { to.to_owned() };
    save_using_scratch(host, &draft, &scratch_path())?;
    verify(&draft).with_context(|| format!("{} was written, but failed verification", draft.display()))?;
    let parent = std::path::absolute(to)?.with_file_name(".");
    let renamed = std::fs::rename(&draft, to).and_then(|()| File::open(parent)?.sync_all());
    renamed.with_context(|| format!("cannot write {}", to.display()))
}

/// Writes a backup before a change, which may be the repair: one that fails verification is kept with a warning.
pub fn save(host: &Host, to: &Path) -> anyhow::Result<()> {
    save_using_scratch(host, to, &scratch_path())?;
    if let Err(error) = verify(to) {
        eprintln!("warning: {} failed verification: {error:#}", to.display());
    }
    Ok(())
}

fn save_using_scratch(host: &Host, to: &Path, scratch: &Path) -> anyhow::Result<()> {
    check_keys(host)?;
    StoreMembership::of(host)?.snapshot(scratch)?;
    let saved = pack_with_leases(host, to, scratch);
    files::remove(scratch).and(saved)
}

fn check_keys(host: &Host) -> anyhow::Result<()> {
    let damaged = key_check::damaged_keys(host);
    anyhow::ensure!(
        damaged.is_empty(),
        "cannot create a restorable backup: {}; run `kubeadm doctor` for the fix",
        damaged.join("; ")
    );
    Ok(())
}

/// Writes the archive with this snapshot of the main store, and a new one of any separate Lease store.
fn pack_with_leases(host: &Host, to: &Path, main: &Path) -> anyhow::Result<()> {
    let (separate, leases) = (lease_store::separate_store(host)?, main.with_extension(LEASE_SNAPSHOT));
    let mut snapshots = vec![(SNAPSHOT, main)];
    match separate.map(|store| StoreMembership::of_external(&store)?.snapshot(&leases)) {
        Some(Ok(())) => snapshots.push((LEASE_SNAPSHOT, &leases)),
        // The rest is still worth saving. Verification fails, so no older backup is pruned.
        Some(Err(error)) => eprintln!("warning: cannot back up the Lease store: {error:#}"),
        None => {}
    }
    let saved = write_archive(host, to, &snapshots);
    files::remove(&leases).and(saved)
}

/// Writes the archive with these named snapshots. Without any, it holds all that is needed beside an external store.
pub fn write_archive(host: &Host, to: &Path, snapshots: &[(&str, &Path)]) -> anyhow::Result<()> {
    files::write_with(to, PRIVATE, |file| {
        let mut archive = tar::Builder::new(file);
        archive.append_path_with_name(Path::new(CURRENT).join(HOST_CONFIG_FILE), HOST_CONFIG_FILE)?;
        for name in host.secrets().into_iter().filter(|name| !snapshots.is_empty() || paths::etc(name).exists()) {
            archive.append_path_with_name(paths::etc(&name), name.trim_start_matches('/')).context(name)?;
        }
        // Each backup that is kept among these files would double the size of the next.
        for path in user_files::list_user_files(host)?.into_iter().filter(|path| !is_archive(path)) {
            append_user_file(&mut archive, &path).with_context(|| path.display().to_string())?;
        }
        snapshots.iter().try_for_each(|(name, path)| archive.append_path_with_name(path, name))?;
        Ok(archive.finish()?)
    })
}

/// Appends one of the [`user_files`]. The entry has the size that its header states, even if the file is being written.
fn append_user_file(archive: &mut tar::Builder<impl Write>, path: &Path) -> anyhow::Result<()> {
    let (file, mut header) = (File::open(path)?, tar::Header::new_gnu());
    header.set_metadata(&file.metadata()?);
    let data = file.chain(std::io::repeat(0)).take(header.size()?);
    Ok(archive.append_data(&mut header, Path::new(USER_FILES).join(path.strip_prefix("/")?), data)?)
}

/// Returns the path for a new backup in [`SNAPSHOTS`], named after its reason and the current time.
pub fn new_path(reason: &str) -> PathBuf {
    Path::new(SNAPSHOTS).join(BackupSeries::new(reason).name(jiff::Timestamp::now()))
}

/// Returns the sorted names of the regular files in a directory.
pub fn list(directory: &str) -> Vec<String> {
    let all = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let regular = all.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let mut names = Vec::from_iter(regular.filter_map(|entry| entry.file_name().into_string().ok()));
    names.sort();
    names
}

fn delete(directory: &str, names: &[String]) -> anyhow::Result<()> {
    for name in names {
        files::remove(Path::new(directory).join(name))?;
        println!("[backup] pruned {directory}/{name}");
    }
    Ok(())
}

/// Deletes the oldest upgrade backups, provided that the newest passes verification.
pub fn prune() -> anyhow::Result<()> {
    let (series, names) = (BackupSeries::new("upgrade"), list(SNAPSHOTS));
    let is_past = |name: &&String| series.time(name).is_some_and(|time| time <= jiff::Timestamp::now());
    let Some(newest) = names.iter().rfind(is_past).cloned() else { return Ok(()) };
    let expired = series.names_to_prune(names, &newest, UPGRADE_BACKUPS_KEPT);
    if !expired.is_empty()
        && let Err(error) = verify(&Path::new(SNAPSHOTS).join(&newest))
    {
        eprintln!("warning: older backups were kept, because {newest} failed verification: {error:#}");
        return Ok(());
    }
    delete(SNAPSHOTS, &expired)
}

/// Whether a file starts like a backup: with the tar header of the host's configuration.
pub fn is_archive(path: &Path) -> bool {
    let mut name = [0; HOST_CONFIG_FILE.len() + 1];
    File::open(path).and_then(|mut file| file.read_exact(&mut name)).is_ok()
        && name.strip_suffix(&[0]) == Some(HOST_CONFIG_FILE.as_bytes())
}

/// Copies the keys that `incoming` is about to overwrite. They may be the only ones that decrypt some store.
pub fn keep_replaced_keys(host: &Host, incoming: &shared_keys::Files) -> anyhow::Result<()> {
    let directory = new_path("replaced").with_extension("");
    for (name, new) in host.secrets().iter().filter_map(|name| incoming.get_key_value(name)) {
        if let Some(old) = files::read_lossy(&paths::etc(name))?.filter(|old| old != new) {
            let copy = directory.join(name.trim_start_matches('/'));
            files::write(&copy, &old, PRIVATE)?;
            eprintln!(
                "warning: replacing {}; the previous file is kept as {}",
                paths::etc(name).display(),
                copy.display()
            );
        }
    }
    Ok(())
}

fn read_archive_entry<T>(
    backup: &Path,
    name: &str,
    read: impl FnOnce(&mut tar::Entry<'_, File>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let inner = || {
        let mut archive = tar::Archive::new(File::open(backup)?);
        let found = archive
            .entries()?
            .find(|entry| entry.as_ref().map_or(true, |entry| *entry.path_bytes() == *name.as_bytes()));
        read(&mut found.context("file not found in the archive")??)
    };
    inner().with_context(|| format!("cannot read {name} from backup {}", backup.display()))
}

/// Reads the host's configuration and the keys from a backup, but not the snapshot.
pub fn open(backup: &Path) -> anyhow::Result<(Host, shared_keys::Files)> {
    let text = |name: &str| {
        let mut text = String::new();
        read_archive_entry(backup, name.trim_start_matches('/'), |entry| Ok(entry.read_to_string(&mut text)?))
            .map(|_| (name.to_owned(), text))
    };
    let host = serde_json::from_str::<Host>(&text(HOST_CONFIG_FILE)?.1)?.migrated();
    // Backups of earlier releases lack a custom encryption configuration.
    let is_there = |name: &&String| host.api_flag("encryption-provider-config") != Some(name) || text(name).is_ok();
    let secrets = host.secrets().iter().filter(is_there).map(|name| text(name)).collect::<anyhow::Result<_>>()?;
    Ok((host, secrets))
}

/// Returns when a backup's snapshot was taken.
fn time_taken(backup: &Path) -> anyhow::Result<jiff::Timestamp> {
    read_archive_entry(backup, SNAPSHOT, |entry| Ok(jiff::Timestamp::from_second(entry.header().mtime()?.try_into()?)?))
}

/// Returns the backups in this host's directories.
fn archives_on_host() -> impl Iterator<Item = PathBuf> {
    let files = |directory| list(directory).into_iter().map(move |name| Path::new(directory).join(name));
    [SNAPSHOTS, paths::BACKUPS].into_iter().flat_map(files).filter(|path| is_archive(path))
}

fn digest(backup: &Path) -> anyhow::Result<String> {
    Ok(hex::encode(sha256(File::open(backup)?)?.as_ref()))
}

/// Verifies the snapshot before a restore writes anything. A snapshot ends with the SHA-256 of its contents.
pub fn check_snapshot(backup: &Path) -> anyhow::Result<()> {
    verify_checksum(backup, SNAPSHOT)
}

fn verify_checksum(backup: &Path, name: &str) -> anyhow::Result<()> {
    read_archive_entry(backup, name, |entry| {
        let (length, mut stored) = (entry.size().saturating_sub(digest::SHA256_OUTPUT_LEN as u64), Vec::new());
        let found = sha256(entry.by_ref().take(length))?;
        entry.read_to_end(&mut stored)?;
        anyhow::ensure!(found.as_ref() == stored, "checksum mismatch: the snapshot is truncated or corrupt");
        Ok(())
    })
}

pub fn begin_restore(backup: &Path) -> anyhow::Result<()> {
    files::write(paths::RESTORE_MARKER.as_ref(), &digest(backup)?, PRIVATE)
}

/// Writes the missing [`user_files`]: either the static pod manifests, or all others.
pub fn restore_files(backup: &Path, manifests: bool) -> anyhow::Result<()> {
    for entry in tar::Archive::new(File::open(backup)?).entries_with_seek()? {
        let mut entry = entry?;
        let path = entry.path()?.strip_prefix(USER_FILES).map(|rest| Path::new("/").join(rest));
        let is_due = |path: &PathBuf| !path.exists() && path.starts_with(paths::etc("manifests")) == manifests;
        if let Some(path) = path.ok().filter(is_due) {
            // A symlink may have outlasted its directory.
            for link in path.ancestors().skip(1).filter(|it| it.is_symlink() && !it.exists()) {
                std::fs::create_dir_all(link.with_file_name(link.read_link()?))?;
            }
            let mode = entry.header().mode()? & 0o777;
            files::write_with(&path, mode, |file| Ok(std::io::copy(&mut entry, file).map(drop)?))?;
        }
    }
    Ok(())
}

/// Whether this host's cluster data comes only from an interrupted restore of this same backup.
pub fn is_half_restored(backup: &Path) -> anyhow::Result<bool> {
    let Some(begun) = files::read(paths::RESTORE_MARKER.as_ref())? else { return Ok(false) };
    Ok(begun == digest(backup)? && ClusterState::cached()?.servers.len() <= 1)
}

/// Deletes what an interrupted restore has left. The directory stays, because it may be a disk of its own.
fn clear_partial_store() -> anyhow::Result<()> {
    if files::is_empty(paths::STORE) {
        return Ok(());
    }
    anyhow::ensure!(
        !ClusterState::is_cached(),
        "{} holds a store that has run since the restore began: to discard it, run `kubeadm reset`",
        paths::STORE
    );
    if let Some(point) = system::mounts_below(&Path::new(paths::STORE).canonicalize()?)?.first() {
        anyhow::bail!("{} is a mount point: unmount it first", point.display());
    }
    for entry in std::fs::read_dir(paths::STORE)? {
        let path = entry?.path();
        anyhow::ensure!(!is_archive(&path), "{} is a backup: move it out of {}", path.display(), paths::STORE);
        if !path.ends_with("lost+found") {
            files::remove(path)?;
        }
    }
    Ok(())
}

/// Returns where the Leases were when the backup was taken.
pub fn lease_location_marker(backup: &Path, prefix: &str) -> anyhow::Result<Option<Marker>> {
    Ok(verify::lease_location_marker(&verify::revisions(backup, SNAPSHOT)?, prefix))
}

/// Returns the `kubeadm-config` of a backup, unless its ConfigMaps are encrypted.
pub fn cluster(host: &Host, backup: &Path) -> anyhow::Result<Option<ClusterState>> {
    let key = format!("{}/configmaps/kube-system/kubeadm-config", lease_store::key_prefix(host));
    let value = verify::current_value(&verify::revisions(backup, SNAPSHOT)?, key.as_bytes());
    Ok(value.and_then(|value| ClusterState::of(&serde_json::from_slice(&value).ok()?).ok()))
}

/// Fails unless the Lease store that the backup refers to is ready. One that survived is kept: its Leases are newer.
fn check_lease_store(host: &Host, backup: &Path, bump: i64) -> anyhow::Result<()> {
    let Some(store) = lease_store::separate_store(host)? else { return Ok(()) };
    let prefix = lease_store::key_prefix(host);
    let Some(Marker::Moved(id)) = lease_location_marker(backup, &prefix)? else { return Ok(()) };
    let expected = Marker::Active(id);
    let checked = lease_store::read_location_marker(host, &store).and_then(|found| {
        anyhow::ensure!(found.as_ref() == Some(&expected), "{prefix}/leases-location is not \"{expected}\"");
        Ok(())
    });
    checked.with_context(|| {
        format!(
            "the Lease store at {} is not ready: start it, or restore {LEASE_SNAPSHOT} from the archive there with \
             --bump-revision={bump} --mark-compacted, or start an empty store and run `kubeadm recover leases \
             --backup {}`. Then run this command again",
            store.endpoints.join(","),
            backup.display()
        )
    })
}

/// Restores the data of a single-member store on this host, unless that store may already have run.
pub fn restore_store(host: &Host, backup: &Path) -> anyhow::Result<()> {
    if Path::new(paths::STORE_MEMBERS).exists() && !files::is_empty(paths::STORE) {
        return Ok(());
    }
    let bump = revision_bump();
    check_lease_store(host, backup, bump)?;
    clear_partial_store()?;
    files::write_with(&scratch_path(), PRIVATE, |file| {
        read_archive_entry(backup, SNAPSHOT, |entry| Ok(std::io::copy(entry, file).map(drop)?))
    })?;
    let mut args =
        daemons::of(host).next().context("internal error: kube-store is not configured on this host")?.args(host)?;
    args.push(format!("--initial-cluster={}={}", host.name(), daemons::peer_url(host)));
    args.extend(["restore".to_owned(), scratch_path().display().to_string()]);
    args.extend([format!("--bump-revision={bump}"), "--mark-compacted".to_owned()]);
    let restored = system::run(&format!("{CURRENT}/kube-store"), &args);
    files::remove(scratch_path()).and(restored.map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_restored_behind_a_symlink_whose_directory_is_lost() -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let [link, dir, backup] = ["link", "dir", "backup.tar"].map(|name| root.path().join(name));
        files::write(&dir.join("own"), "text", PRIVATE)?;
        std::os::unix::fs::symlink("dir", &link)?;
        append_user_file(&mut tar::Builder::new(File::create(&backup)?), &link.join("own"))?;
        std::fs::remove_dir_all(&dir)?;
        restore_files(&backup, true)?;
        assert!(!dir.exists(), "it is no static pod manifest");
        restore_files(&backup, false)?;
        assert_eq!(files::text(dir.join("own"))?, "text");
        Ok(())
    }
}

//! A whole cluster as one tar file: a snapshot of the store, the keys without which it is of no use, the administrator's own
//! files, and the record of the host that it was taken on.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use ring::digest;

use crate::config::Host;
use crate::files::{self, PRIVATE};
use crate::members::Members;
use crate::paths::{self, CURRENT, SNAPSHOTS};
use crate::shared::Shared;
use crate::{belongings, daemons, sealed, system};

const SNAPSHOT: &str = "snapshot.db";
const HOST: &str = "host.json";
/// Before the absolute path of each of the [`belongings`].
const BELONGINGS: &str = "files";
/// Of those that upgrades take.
const KEPT: usize = 5;
/// Revisions are raised by so many for each second of the clock: beyond all that a client has seen since the backup, also
/// in a cluster that was restored from it before. So whoever watches has to list again.
const WRITES_PER_SECOND: i64 = 10_000;

fn scratch() -> PathBuf {
    Path::new(SNAPSHOTS).join(format!(".{}.db", std::process::id()))
}

pub fn save(host: &Host, to: &Path) -> anyhow::Result<()> {
    let damaged = crate::doctor::damaged_keys(host);
    anyhow::ensure!(
        damaged.is_empty(),
        "cannot create a restorable backup: {}; run `kubeadm doctor` for the fix",
        damaged.join("; ")
    );
    Members::of(host)?.snapshot(&scratch())?;
    let saved = pack(host, to, Some(&scratch()));
    files::remove(scratch()).and(saved)
}

/// Without a snapshot it is all that is needed beside an external store.
pub fn pack(host: &Host, to: &Path, snapshot: Option<&Path>) -> anyhow::Result<()> {
    files::write_with(to, PRIVATE, |file| {
        let mut archive = tar::Builder::new(file);
        archive.append_path_with_name(Path::new(CURRENT).join(HOST), HOST)?;
        for name in host.secrets().into_iter().filter(|name| snapshot.is_some() || paths::etc(name).exists()) {
            archive.append_path_with_name(paths::etc(&name), name.trim_start_matches('/')).context(name)?;
        }
        for path in belongings::of(host)? {
            let name = Path::new(BELONGINGS).join(path.strip_prefix("/")?);
            archive.append_path_with_name(&path, name).with_context(|| path.display().to_string())?;
        }
        snapshot.iter().try_for_each(|snapshot| archive.append_path_with_name(snapshot, SNAPSHOT))?;
        Ok(archive.finish()?)
    })
}

/// A new file among those that are kept on this host.
pub fn place(occasion: &str) -> PathBuf {
    Path::new(SNAPSHOTS).join(format!("{occasion}-{}.tar", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ")))
}

/// Removes the oldest of those that upgrades have taken.
pub fn prune() -> anyhow::Result<()> {
    let all = std::fs::read_dir(SNAPSHOTS).into_iter().flatten().flatten();
    let mut all: Vec<_> = all
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("upgrade-"))
        .map(|entry| entry.path())
        .collect();
    all.sort();
    all.iter().rev().skip(KEPT).try_for_each(files::remove)
}

fn entry<T>(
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

/// All of it but the snapshot.
pub fn open(backup: &Path) -> anyhow::Result<(Host, sealed::Files)> {
    let text = |name: &str| {
        let mut text = String::new();
        entry(backup, name.trim_start_matches('/'), |entry| Ok(entry.read_to_string(&mut text)?))
            .map(|_| (name.to_owned(), text))
    };
    let host: Host = serde_json::from_str(&text(HOST)?.1)?;
    // Earlier releases did not save this one.
    let is_there = |name: &&String| host.api_flag("encryption-provider-config") != Some(name) || text(name).is_ok();
    let secrets = host.secrets().iter().filter(is_there).map(|name| text(name)).collect::<anyhow::Result<_>>()?;
    Ok((host, secrets))
}

fn sha256(all: impl Read) -> anyhow::Result<digest::Digest> {
    let (mut all, mut sum) = (BufReader::new(all), digest::Context::new(&digest::SHA256));
    while let part @ [_, ..] = all.fill_buf()? {
        let length = part.len();
        sum.update(part);
        all.consume(length);
    }
    Ok(sum.finish())
}

fn digest(backup: &Path) -> anyhow::Result<String> {
    Ok(sealed::hex(sha256(File::open(backup)?)?.as_ref()))
}

/// Before anything is written. A snapshot ends with the SHA-256 of the rest.
pub fn check_snapshot(backup: &Path) -> anyhow::Result<()> {
    entry(backup, SNAPSHOT, |entry| {
        let (length, mut said) = (entry.size().saturating_sub(digest::SHA256_OUTPUT_LEN as u64), Vec::new());
        let found = sha256(entry.by_ref().take(length))?;
        entry.read_to_end(&mut said)?;
        anyhow::ensure!(found.as_ref() == said, "checksum mismatch: the snapshot is truncated or corrupt");
        Ok(())
    })
}

pub fn begin_restore(backup: &Path) -> anyhow::Result<()> {
    files::write(paths::RESTORING.as_ref(), &digest(backup)?, PRIVATE)
}

/// One that is there stays as it is.
pub fn restore_files(backup: &Path) -> anyhow::Result<()> {
    for entry in tar::Archive::new(File::open(backup)?).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.strip_prefix(BELONGINGS).map(|rest| Path::new("/").join(rest));
        if let Some(path) = path.ok().filter(|path| !path.exists()) {
            let mode = entry.header().mode()? & 0o777;
            files::write_with(&path, mode, |file| Ok(std::io::copy(&mut entry, file).map(drop)?))?;
        }
    }
    Ok(())
}

/// Whether all that this host has of a cluster is what a restore of this very backup has left.
pub fn is_half_restored(backup: &Path) -> anyhow::Result<bool> {
    let Some(begun) = files::read(paths::RESTORING.as_ref())? else { return Ok(false) };
    Ok(begun == digest(backup)? && Shared::known()?.servers.len() <= 1)
}

/// Makes the data of a store whose one member is this host, unless that store may have run.
pub fn restore_store(host: &Host, backup: &Path) -> anyhow::Result<()> {
    if Path::new(paths::STORE_MEMBERS).exists() && !files::is_empty(paths::STORE) {
        return Ok(());
    }
    // The directory itself may be a disk of its own.
    std::fs::read_dir(paths::STORE).into_iter().flatten().try_for_each(|entry| files::remove(entry?.path()))?;
    files::write_with(&scratch(), PRIVATE, |file| {
        entry(backup, SNAPSHOT, |entry| Ok(std::io::copy(entry, file).map(drop)?))
    })?;
    let mut args =
        daemons::of(host).next().context("internal error: kube-store is not configured on this host")?.args(host)?;
    args.push(format!("--initial-cluster={}={}", host.name(), daemons::peer_url(host)));
    args.extend(["restore".to_owned(), scratch().display().to_string()]);
    let bump = jiff::Timestamp::now().as_second() * WRITES_PER_SECOND;
    args.extend([format!("--bump-revision={bump}"), "--mark-compacted".to_owned()]);
    let restored = system::run(&format!("{CURRENT}/kube-store"), &args);
    files::remove(scratch()).and(restored.map(drop))
}

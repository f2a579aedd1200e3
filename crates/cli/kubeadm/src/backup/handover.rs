//! Moves the backups that hold a running cluster's keys off a control-plane node that is reset.
//!
//! `reset` publishes the ticket of [`backup_storage::handover`] in a Secret that only control-plane nodes can decrypt.
//! Their `kube-certs` then starts a transient unit that fetches the files, and the first to connect gets them.

use std::fs::{self, File};
use std::io::Read as _;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup_storage::handover::{self, BackupOffer, TransferTicket};
use host_setup::rest::{Api, SECRETS};
use host_setup::{files, system};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::schedule;
use crate::config::Host;
use crate::paths::{self, BACKUPS, CURRENT, SNAPSHOTS};
use crate::removal::RemainingServer;
use crate::shared_keys::{self, Files};

pub const SECRET: &str = "kubeadm-backup-handover";
const TICKET_DATA_KEY: &str = "ticket";
const UNIT: &str = "kube-backup-receive";
/// How long `reset` waits for a node to connect.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);
/// An older Secret was left by a `reset` that was killed.
const MAX_AGE: SignedDuration = SignedDuration::from_mins(10);
/// The keys are at the start of an archive.
const KEY_SEARCH_BYTES: u64 = 1 << 20;
/// A shorter key file is damaged, and could match anything.
const MIN_KEY_BYTES: usize = 100;

/// All control-plane nodes have this key, and no rotation replaces it.
fn encryption_key() -> anyhow::Result<String> {
    files::text(paths::etc("pki/front-proxy-ca.key"))
}

/// Lists the entries of `directories` that contain one of the `keys`. Backups of other clusters do not.
fn backups_with_keys(keys: &[String], directories: &[&Path]) -> Vec<PathBuf> {
    let has_key = |file: &PathBuf| {
        let mut start = Vec::new();
        // After a read error, the bytes that were read are still searched.
        let _ = File::open(file).and_then(|file| file.take(KEY_SEARCH_BYTES).read_to_end(&mut start));
        let start = String::from_utf8_lossy(&start);
        keys.iter().any(|key| key.len() >= MIN_KEY_BYTES && start.contains(key))
    };
    let is_file = |path: &&PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_file());
    let entries = directories.iter().flat_map(|directory| fs::read_dir(directory).into_iter().flatten().flatten());
    entries.map(|entry| entry.path()).filter(|path| handover::walk(path).iter().filter(is_file).any(has_key)).collect()
}

/// Adds the fleet key to the backups: it signs orders that every host runs as root, and no backup has it.
fn files_to_transfer(keys: &[String], directories: &[&Path], fleet_key: &Path) -> Vec<PathBuf> {
    let mut all = backups_with_keys(keys, directories);
    all.extend(fleet_key.symlink_metadata().is_ok_and(|it| it.is_file()).then(|| fleet_key.to_owned()));
    all
}

/// Moves this cluster's backups to a remaining control-plane node, if one is running. The kubelet must be stopped.
pub fn send(host: &Host) -> anyhow::Result<()> {
    let names = host.secrets().into_iter().filter(|name| name.starts_with("pki/") && name.ends_with(".key"));
    let keys = Vec::from_iter(names.filter_map(|name| files::text(paths::etc(&name)).ok()));
    let backups = files_to_transfer(&keys, &[SNAPSHOTS, BACKUPS].map(Path::new), fleet::SIGNING_KEY_PATH.as_ref());
    let Some(remaining) = (!backups.is_empty()).then(|| RemainingServer::of(host, host.name()).ok()).flatten() else {
        return Ok(());
    };
    let receiver = offer_backups(host, &remaining, &backups).with_context(|| {
        format!(
            "this host keeps the keys of a running cluster, because its backups could not be moved (check \
             `journalctl -u {UNIT}` on the other control-plane nodes). Move {SNAPSHOTS} and {BACKUPS} there yourself"
        )
    })?;
    for path in &backups {
        files::remove(path)?;
        println!("[backup] moved {} to {BACKUPS} on {receiver}", path.display());
    }
    schedule::Status::remove_file(&schedule::backup_series(host)?)
}

fn offer_backups(host: &Host, remaining: &RemainingServer, backups: &[PathBuf]) -> anyhow::Result<String> {
    let offer = BackupOffer::new(host.name(), listen(host, remaining.at)?, backups)?;
    let ticket = Files::from([(TICKET_DATA_KEY.to_owned(), json!(offer.ticket).to_string())]);
    let path = format!("{SECRETS}/{SECRET}");
    remaining.api.delete(&path)?;
    remaining.api.post(SECRETS, &shared_keys::encrypt(SECRET, &ticket, &encryption_key()?))?;
    let receiver = offer.serve(ACCEPT_TIMEOUT);
    // If this fails, kube-certs deletes it later.
    let _ = remaining.api.delete(&path);
    receiver
}

/// Uses the kubelet's port, which firewalls open to control-plane nodes. The host may have lost its node address.
fn listen(host: &Host, remaining: SocketAddr) -> anyhow::Result<TcpListener> {
    let port = crate::firewall::kubelet_port(host);
    TcpListener::bind((host.address().ip(), port)).or_else(|_| {
        let own = daemon::flags::own_address(remaining.is_ipv6(), Some(&remaining.to_string()))?;
        TcpListener::bind((own, port)).with_context(|| format!("cannot listen on port {port}"))
    })
}

/// Starts [`receive`] once for each offer, in a unit that may write to the backups. `last_uid` skips repeats.
pub fn receive_if_offered(api: &Api, last_uid: &mut Value) -> anyhow::Result<()> {
    let path = format!("{SECRETS}/{SECRET}");
    let Some(mut secret) = api.find(&path)? else { return Ok(()) };
    let created: Timestamp = secret["metadata"]["creationTimestamp"].as_str().unwrap_or_default().parse()?;
    if Timestamp::now().duration_since(created) > MAX_AGE {
        return api.delete(&path).map(drop);
    }
    if secret["metadata"]["uid"] != *last_uid {
        let properties = [
            "StateDirectory=kubeadm/backups",
            "StateDirectoryMode=0700",
            "ProtectSystem=strict",
            "ProtectHome=yes",
            "CapabilityBoundingSet=",
            "NoNewPrivileges=yes",
            "LimitCORE=0",
            "RuntimeMaxSec=4h",
        ];
        let mut args = Vec::from_iter(properties.map(|property| format!("--property={property}")));
        args.extend([format!("--unit={UNIT}"), "--collect".to_owned(), format!("{CURRENT}/kubeadm")]);
        args.extend(["scheduled-backups", "receive"].map(str::to_owned));
        system::run("systemd-run", &args)?;
        *last_uid = secret["metadata"]["uid"].take();
    }
    Ok(())
}

/// Fetches the backups that are on offer.
pub fn receive(host: &Host) -> anyhow::Result<()> {
    let Some(secret) = host.api()?.find(&format!("{SECRETS}/{SECRET}"))? else { return Ok(()) };
    let text = shared_keys::decrypt(&secret, &encryption_key()?)?.remove(TICKET_DATA_KEY).unwrap_or_default();
    let ticket: TransferTicket = serde_json::from_str(&text)?;
    let disk = nix::sys::statvfs::statvfs(BACKUPS).context(BACKUPS)?;
    // The store may be on the same disk.
    ensure!(
        ticket.bytes <= disk.blocks_available() * disk.fragment_size() / 2,
        "the backups of {} have {} bytes, which is more than half of the free space in {BACKUPS}",
        ticket.node,
        ticket.bytes
    );
    handover::receive(&ticket, BACKUPS.as_ref(), host.name())
        .with_context(|| format!("did not receive the backups of {}; another node may have", ticket.node))?;
    println!("Received the backups of {} in {BACKUPS}.", ticket.node);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_backups_with_a_key_of_this_cluster_are_moved() -> anyhow::Result<()> {
        let (dir, [key, foreign]) = (tempfile::tempdir()?, ["k", "f"].map(|letter| letter.repeat(MIN_KEY_BYTES)));
        for (name, text) in [("own.tar", &key), ("set/pki/ca.key", &key), ("other-cluster.tar", &foreign)] {
            files::write(&dir.path().join(name), &format!("header\0{text}\0"), files::PRIVATE)?;
        }
        std::os::unix::fs::symlink("own.tar", dir.path().join("latest"))?;
        let mut found = backups_with_keys(&[String::new(), key], &[dir.path(), &dir.path().join("missing")]);
        found.sort();
        assert_eq!(found, ["own.tar", "set"].map(|name| dir.path().join(name)));
        Ok(())
    }

    #[test]
    fn the_fleet_key_is_handed_over_even_without_a_backup() -> anyhow::Result<()> {
        let (leaving, remaining) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let key = leaving.path().join("fleet.key");
        assert!(files_to_transfer(&[], &[], &key).is_empty());
        files::write(&key, "signs orders", files::PRIVATE)?;
        let paths = files_to_transfer(&[], &[], &key);
        let offer = BackupOffer::new("cp-2", TcpListener::bind("127.0.0.1:0")?, &paths)?;
        let ticket = offer.ticket.clone();
        std::thread::scope(|scope| {
            scope.spawn(|| offer.serve(ACCEPT_TIMEOUT));
            handover::receive(&ticket, remaining.path(), "cp-1")
        })?;
        assert_eq!(files::text(remaining.path().join("fleet.key"))?, "signs orders");
        Ok(())
    }
}

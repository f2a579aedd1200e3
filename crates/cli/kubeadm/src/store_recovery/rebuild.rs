//! Replaces a stopped member's data with a new store that has the same keys and no other member.
//!
//! `--force-new-cluster` alone would keep the cluster ID, and would reuse revisions that watchers saw on the lost
//! members. So it runs on a copy, whose snapshot is then restored at a higher revision. The work is in the data directory:
//!
//! ```text
//! recovery/copy/        the copy, while it runs
//! recovery/new/member/  the new store, until it is moved into place
//! recovery/lost         the names of the removed members
//! recovery/old/         the previous data; before this exists, nothing has changed and a new run starts over
//! ```

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use etcd_client::Client;
use host_setup::files::{self, PRIVATE};
use host_setup::store_client::{self, blocking};
use host_setup::system;

use super::quorum::Members;
use super::{fence, quorum, quota};
use crate::members::{self, PEER_PORT, tls_file};

const WORK_DIR: &str = "recovery";
/// The transient unit that runs the copy.
const UNIT: &str = "kube-store-recovery";

/// Whether a rebuild has set the previous data aside, and has not finished.
pub fn is_unfinished(data_dir: &Path) -> bool {
    data_dir.join(WORK_DIR).join("old").exists()
}

/// Exclusive access to a data directory for a rebuild.
pub struct Rebuild {
    data_dir: PathBuf,
    program: String,
    _lock: File,
}

impl Rebuild {
    /// `program` is the path of kube-store.
    pub fn open(data_dir: &Path, program: &str) -> anyhow::Result<Self> {
        let lock = File::open(data_dir).with_context(|| format!("cannot open {}", data_dir.display()))?;
        lock.try_lock().context("another kubeadm process is recovering this store")?;
        Ok(Self { data_dir: data_dir.to_owned(), program: program.to_owned(), _lock: lock })
    }

    fn work_path(&self, name: &str) -> PathBuf {
        self.data_dir.join(WORK_DIR).join(name)
    }

    /// Passes a snapshot of the stopped member to `save`. It has every entry of the member's log, committed or not.
    pub fn export_snapshot(&self, save: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let exported = self.with_running_copy(|client| self.snapshot(client).and_then(|snapshot| save(&snapshot)));
        if is_unfinished(&self.data_dir) { exported } else { exported.and(self.clean_up()) }
    }

    /// Like [`Self::export_snapshot`], but leaves [`Self::prepare_new_store`] a snapshot that fences `epoch`'s members.
    pub fn export_with_fencing_key(
        &self,
        epoch: &str,
        save: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.with_running_copy(|client| {
            // Save without the fencing key: if this run is abandoned, a restore must not fence a running cluster.
            save(&self.snapshot(client)?)?;
            quota::clear_nospace_alarms(client)?;
            blocking(client.put(fence::epoch_key(epoch), "see kubeadm recover quorum", None))?;
            self.snapshot(client).map(drop)
        })
    }

    /// Creates the new store beside the old one, `bump` revisions later. Fails if a `lost` member answers again.
    pub fn prepare_new_store(&self, name: &str, own: IpAddr, bump: i64, lost: &Members) -> anyhow::Result<()> {
        let peer = format!("https://{}", SocketAddr::new(own, PEER_PORT));
        let args = [
            format!("--name={name}"),
            format!("--data-dir={}", self.work_path("new").display()),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={name}={peer}"),
            "restore".to_owned(),
            self.work_path("snapshot.db").display().to_string(),
            format!("--bump-revision={bump}"),
            "--mark-compacted".to_owned(),
        ];
        system::run(&self.program, &args)?;
        files::remove(self.work_path("snapshot.db"))?;
        files::write(&self.work_path("lost"), &Vec::from_iter(lost.values().cloned()).join("\n"), PRIVATE)?;
        quorum::check_still_lost(lost)
    }

    /// Moves the prepared store into place, unless an earlier run has. Returns the names of the removed members.
    pub fn swap_data_dirs(&self) -> anyhow::Result<Vec<String>> {
        let (current, new, old) = (self.data_dir.join("member"), self.work_path("new/member"), self.work_path("old"));
        if !old.exists() {
            ensure!(new.exists(), "{} is missing", new.display());
            rename(&current, &old)?;
        }
        if new.exists() {
            // A store that was started between the two renames has left a directory without data.
            files::remove(&current)?;
            rename(&new, &current)?;
        }
        Ok(files::read(&self.work_path("lost"))?.unwrap_or_default().split_whitespace().map(str::to_owned).collect())
    }

    /// Deletes the work directory, including the previous data after a swap.
    pub fn clean_up(&self) -> anyhow::Result<()> {
        files::remove(self.data_dir.join(WORK_DIR))
    }

    fn snapshot(&self, client: &mut Client) -> anyhow::Result<PathBuf> {
        let path = self.work_path("snapshot.db");
        store_client::save_snapshot(client, &path).map(|()| path)
    }

    /// Runs a copy of the member alone, on loopback ports.
    fn with_running_copy(&self, work: impl FnOnce(&mut Client) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let (source, copy) = (self.data_dir.join("member"), self.work_path("copy"));
        ensure!(!is_unfinished(&self.data_dir), "`kubeadm recover quorum` was interrupted on this node");
        ensure!(source.exists(), "{} does not exist: use another node, or restore a backup", source.display());
        // A run that was killed has left the unit running. Usually it does not exist, which is an error.
        let _ = system::systemctl("stop", &[UNIT]);
        self.clean_up()?;
        files::private_dir(&self.data_dir.join(WORK_DIR))?;
        files::private_dir(&copy)?;
        system::run("cp", &[Path::new("-a"), source.as_path(), copy.as_path()])?;
        let outcome = self.start(&copy).and_then(|mut client| work(&mut client));
        let _ = system::systemctl("stop", &[UNIT]);
        outcome.and(files::remove(copy))
    }

    fn start(&self, copy: &Path) -> anyhow::Result<Client> {
        let reserved = [TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?];
        let (clients, peers) = (reserved[0].local_addr()?, reserved[1].local_addr()?);
        drop(reserved);
        let properties = ["Type=notify", "TimeoutStartSec=15min", "RuntimeMaxSec=1h", "LimitCORE=0"];
        let mut args = Vec::from_iter(properties.map(|property| format!("--property={property}")));
        args.extend([format!("--unit={UNIT}"), "--collect".to_owned(), self.program.clone()]);
        args.extend([
            format!("--data-dir={}", copy.display()),
            "--force-new-cluster".to_owned(),
            "--quota-backend-bytes=-1".to_owned(),
            format!("--listen-client-urls=https://{clients}"),
            format!("--advertise-client-urls=https://{clients}"),
            format!("--cert-file={}", tls_file("server.crt")),
            format!("--key-file={}", tls_file("server.key")),
            format!("--trusted-ca-file={}", tls_file("ca.crt")),
            "--client-cert-auth=true".to_owned(),
            format!("--listen-peer-urls=https://{peers}"),
            format!("--peer-cert-file={}", tls_file("peer.crt")),
            format!("--peer-key-file={}", tls_file("peer.key")),
            // This certificate is not the issuer of any other, so the copy cannot exchange messages with any member.
            format!("--peer-trusted-ca-file={}", tls_file("peer.crt")),
            "--peer-client-cert-auth=true".to_owned(),
        ]);
        system::run("systemd-run", &args)
            .with_context(|| format!("cannot read this member's data (check `journalctl -u {UNIT}`)"))?;
        members::connect_at(clients)
    }
}

/// Renames a directory durably.
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    let sync = |path: &Path| File::open(path.parent().unwrap_or(path))?.sync_all();
    let renamed = fs::rename(from, to).and_then(|()| sync(to)).and_then(|()| sync(from));
    renamed.with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(stores: &[(&str, &str)]) -> anyhow::Result<(tempfile::TempDir, Rebuild)> {
        let dir = tempfile::tempdir()?;
        for (path, data) in stores {
            files::write(&dir.path().join(path).join("data"), data, PRIVATE)?;
        }
        let rebuild = Rebuild::open(dir.path(), "unused")?;
        files::write(&rebuild.work_path("lost"), "b\n\nc", PRIVATE)?;
        Ok((dir, rebuild))
    }

    #[test]
    fn a_swap_is_completed_from_every_point_of_interruption() -> anyhow::Result<()> {
        let (new, old) = (("recovery/new/member", "new"), ("recovery/old", "old"));
        for (stores, was_begun) in [
            (&[("member", "old"), new][..], false),
            (&[old, new], true),
            (&[old, new, ("member", "started empty")], true),
            (&[old, ("member", "new")], true),
        ] {
            let (dir, rebuild) = open(stores)?;
            assert_eq!(is_unfinished(dir.path()), was_begun, "{stores:?}");
            assert_eq!(rebuild.swap_data_dirs()?, ["b", "c"]);
            assert_eq!(files::text(rebuild.work_path("old/data"))?, "old", "{stores:?}");
            assert!(
                rebuild.export_snapshot(|_| Ok(())).is_err() && is_unfinished(dir.path()),
                "an export keeps the old data"
            );
            rebuild.clean_up()?;
            assert_eq!(files::text(dir.path().join("member/data"))?, "new", "{stores:?}");
            assert!(!is_unfinished(dir.path()));
        }
        Ok(())
    }

    #[test]
    fn data_stays_in_place_without_a_prepared_store_or_the_lock() -> anyhow::Result<()> {
        let (dir, rebuild) = open(&[("member", "old")])?;
        assert!(rebuild.swap_data_dirs().is_err() && Rebuild::open(dir.path(), "unused").is_err());
        assert_eq!(files::text(dir.path().join("member/data"))?, "old");
        Ok(())
    }
}

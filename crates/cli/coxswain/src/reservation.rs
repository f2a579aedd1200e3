//! Assigns each cluster with nodes a host-wide index and subnets, which it keeps while it is stopped.
//!
//! A reservation is a link from the index to the cluster's directory.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

use crate::cluster::{Cluster, MAX_CLUSTERS};
use crate::host::lock_host;
use crate::network;
use crate::subnets::{self, UsedNetwork};

const DIR: &str = "/var/lib/coxswain-clusters";

#[derive(Debug)]
pub struct Reservations(PathBuf);

impl Default for Reservations {
    fn default() -> Self {
        Self(DIR.into())
    }
}

impl Reservations {
    fn link_path(&self, index: u8) -> PathBuf {
        self.0.join(index.to_string())
    }

    /// The directory of the cluster that has this index. A link to a deleted cluster is ignored.
    pub fn owner(&self, index: u8) -> Option<PathBuf> {
        let dir = self.link_path(index).canonicalize().ok()?;
        // A cluster with an unreadable record may still be running.
        let is_free = Cluster::load(&dir).is_ok_and(|found| !found.is_some_and(|c| c.has_nodes() && c.index == index));
        (!is_free).then_some(dir)
    }

    /// The directories of all clusters that have a reservation.
    pub fn directories(&self) -> Vec<PathBuf> {
        (0..MAX_CLUSTERS).filter_map(|index| self.owner(index)).collect()
    }

    /// Gives a new cluster its index and subnets, and saves its record.
    pub fn allocate(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let _lock = lock_host()?;
        let is_free = |index: &u8| self.owner(*index).is_none() && !network::link_exists(&format!("cox{index}"));
        cluster.index = (0..MAX_CLUSTERS).find(is_free).with_context(|| {
            format!("this host already has {MAX_CLUSTERS} clusters; delete one with `coxswain down --wipe`")
        })?;
        let mut used = Vec::new();
        for other in self.directories().iter().filter_map(|dir| Cluster::load(dir).ok()?) {
            used.extend(
                [other.subnet(), other.pod_cidr()]
                    .map(|net| UsedNetwork { net, by: format!("cluster {}", other.name) }),
            );
        }
        used.extend(network::foreign_routes(cluster)?);
        subnets::assign(cluster, used)?;
        cluster.ip_forward = network::original_forwarding()?;
        self.reserve_existing(cluster)?;
        cluster.save()
    }

    /// Reserves the index for the cluster in `dir`. Returns false if another cluster has it.
    pub fn reserve_index(&self, index: u8, dir: &Path) -> anyhow::Result<bool> {
        if let Some(owner) = self.owner(index) {
            return Ok(owner == dir);
        }
        let link = self.link_path(index);
        let _ = fs::remove_file(&link);
        let linked = fs::create_dir_all(&self.0).and_then(|()| symlink(dir, &link));
        linked.map(|()| true).with_context(|| format!("failed to create {}", link.display()))
    }

    /// Reserves an existing cluster's index. Fails if another cluster has it, for example the original of a copy.
    pub fn reserve_existing(&self, cluster: &Cluster) -> anyhow::Result<()> {
        if self.reserve_index(cluster.index, &cluster.dir)? {
            return Ok(());
        }
        let (own, other) = (cluster.dir.display(), self.owner(cluster.index).unwrap_or_default());
        let other = other.display();
        bail!("the cluster in {own} uses the same network as the one in {other}; stop that one, then move or delete it")
    }

    pub fn release(&self, cluster: &Cluster) {
        let link = self.link_path(cluster.index);
        if fs::read_link(&link).is_ok_and(|target| target == cluster.dir || self.owner(cluster.index).is_none()) {
            let _ = fs::remove_file(&link);
        }
        // This succeeds only when no reservation is left.
        let _ = fs::remove_dir(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_cluster_keeps_its_index() {
        let tmp = tempfile::tempdir().expect("a directory");
        let reservations = Reservations(tmp.path().join("clusters"));
        let cluster = |name: &str, index: u8| {
            let dir = tmp.path().join(name);
            fs::create_dir_all(&dir).expect("a directory");
            let cluster = Cluster { index, nodes: 1, dir: dir.canonicalize().expect("a path"), ..Cluster::default() };
            cluster.save().expect("written");
            cluster
        };
        let (a, b) = (cluster("a", 0), cluster("b", 0));
        assert!(reservations.reserve_index(0, &a.dir).expect("taken"));
        assert!(reservations.reserve_index(0, &a.dir).expect("its own already"));
        assert!(!reservations.reserve_index(0, &b.dir).expect("looked at"));
        let refusal = reservations.reserve_existing(&b).expect_err("a has it").to_string();
        assert!(refusal.contains(&a.dir.display().to_string()), "{refusal}");
        let moved = a.dir.with_file_name("moved");
        fs::rename(&a.dir, &moved).and_then(|()| symlink(&moved, &a.dir)).expect("moved and linked");
        assert!(reservations.reserve_index(0, &moved).expect("still its own"));
        fs::remove_dir_all(&moved).expect("wiped by hand");
        reservations.reserve_existing(&b).expect("nobody has it");
        reservations.release(&b);
        assert!(!tmp.path().join("clusters").exists());
    }
}

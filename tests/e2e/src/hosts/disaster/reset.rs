//! Tests that `reset` saves the store and backups, and that `restore` fences old control-plane nodes.

use anyhow::ensure;

use super::quorum::NONE_RUNS;
use crate::cluster::contains;
use crate::hosts::founding::{INIT, join};
use crate::hosts::machines::{Hosts, address};

const RESET: &str = "kubeadm reset --force";
const RESTORE: &str = "kubeadm restore /mnt/shared/backup.tar";
const BACKUPS: &str = "/var/lib/kubeadm/backups";
const SNAPSHOTS: &str = "/var/lib/kubeadm/snapshots";
const OLD: [&str; 3] = ["cp-1", "cp-2", "cp-3"];
/// A host that was never a control-plane node of the first cluster.
const SPARE: &str = "node-2";
const FENCED: &str = "test -e /etc/kubernetes/superseded";

fn check_no_key_on(h: &Hosts, host: &str) -> anyhow::Result<()> {
    let key = h.sh(SPARE, "sed -n 2p /etc/kubernetes/pki/ca.key")?;
    let found = h.sh(host, &format!("grep -rlaF -e '{}' /var/lib/kubeadm || true", key.trim()))?;
    ensure!(found.is_empty(), "{host} keeps the CA key in {found}");
    Ok(())
}

pub fn disaster_reset_and_restore_spare_a_running_cluster(h: &Hosts) -> anyhow::Result<()> {
    super::install(h, &["cp-2", "cp-3", SPARE])?;
    h.sh("cp-1", INIT)?;
    OLD[1..].iter().try_for_each(|host| join(h, host, "cp-1"))?;
    h.sh("cp-1", "kubeadm backup /mnt/shared/backup.tar")?;
    contains(&h.sh(SPARE, &format!("{RESTORE}; {RESET}"))?, &["is still running and was not fenced"])?;

    // This copy takes the cluster for stopped, and reaches it only later.
    let routes = |verb| OLD.map(|host| format!("ip route {verb} unreachable {}\n", address(host))).concat();
    h.sh(SPARE, &format!("{}{RESTORE}\n{}", routes("add"), routes("delete")))?;
    h.awaits("cp-1", "grep -rq restore-notices /var/lib/kube-store")?;
    h.sh("cp-1", "systemctl restart kube-certs")?;
    h.sh(SPARE, RESET)?;
    OLD.into_iter().try_for_each(|host| h.refused(host, FENCED).map(drop))?;

    // The other two still list cp-1, and would be fenced by a restore there. The backup of `init` does not list them.
    h.sh("cp-1", &format!("cp $(ls {BACKUPS}/*.tar | head -n 1) /mnt/shared/backup.tar"))?;
    h.sh("cp-1", &format!("{RESET} --skip-phases remove-etcd-member"))?;
    contains(&h.refused("cp-1", RESTORE)?, &["is still running, and this host's address is one of its members"])?;
    h.sh("cp-1", RESET)?;
    join(h, "cp-1", "cp-2")
}

pub fn disaster_reset_and_restore_fence_the_nodes_that_were_off(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-1", "kubectl create configmap newest")?;
    OLD[1..].iter().try_for_each(|host| h.power_off(host))?;
    contains(&h.sh("cp-1", RESET)?, &["too few control-plane nodes answer", "[backup] saved"])?;
    h.sh("cp-1", &format!("cp {SNAPSHOTS}/reset-*.tar /mnt/shared/backup.tar"))?;
    h.power_off("cp-1")?;
    h.sh(SPARE, &format!("{RESTORE}; kubectl get configmap newest"))?;
    // They run as a cluster and restart before they hear of the restore.
    h.sh(SPARE, "systemctl stop kube-certs")?;
    OLD[1..].iter().try_for_each(|host| h.boot(host))?;
    h.awaits("cp-2", "kubectl create configmap ghost")?;
    OLD[1..].iter().try_for_each(|host| h.sh(host, "systemctl restart kube-certs").map(drop))?;
    h.sh(SPARE, "systemctl start kube-certs")?;
    let stopped = |host: &&str| h.awaits(host, &format!("{FENCED}; {NONE_RUNS}")).map(drop);
    OLD[1..].iter().try_for_each(stopped)?;
    h.power_off("cp-3")?;
    contains(&h.sh("cp-2", RESET)?, &[&format!("to {BACKUPS} on {SPARE}")])?;
    h.sh(SPARE, &format!("kubeadm scheduled-backups verify {BACKUPS}/superseded-*.tar"))?;
    check_no_key_on(h, "cp-2")
}

pub fn disaster_reset_of_each_node_in_turn_keeps_all_backups(h: &Hosts) -> anyhow::Result<()> {
    join(h, "cp-2", SPARE)?;
    let backup = h.sh("cp-2", &format!("systemctl start kube-backup; ls {BACKUPS}/*.tar"))?;
    let sum = h.sh("cp-2", &format!("sha256sum {backup}"))?;

    // Nobody takes the backups, as on an earlier release.
    h.sh(SPARE, "systemctl stop kube-certs")?;
    h.sh("cp-2", "kubeadm reset phase stop; kubeadm reset phase remove-etcd-member")?;
    let output = h.sh("cp-2", &format!("kubeadm reset -f phase cleanup-node move-backups; ls {backup}"))?;
    contains(&output, &["keeps the keys of a running cluster"])?;
    h.sh(SPARE, "systemctl start kube-certs")?;

    let output = h.sh("cp-2", "kubeadm reset -f phase cleanup-node")?;
    ensure!(!output.contains("Backups were kept") && !output.contains("[backup] saved"), "{output}");
    check_no_key_on(h, "cp-2")?;
    h.power_off("cp-2")?;
    h.sh(SPARE, RESET)?;
    ensure!(h.sh(SPARE, &format!("sha256sum {backup}"))? == sum, "the backup has changed");
    h.sh(SPARE, &format!("kubeadm restore {backup}kubectl get configmap newest")).map(drop)
}

pub fn disaster_reset_keeps_a_store_that_it_cannot_back_up(h: &Hosts) -> anyhow::Result<()> {
    let kept = format!("cd $(ls -d {SNAPSHOTS}/reset-*/ | tail -n 1); test -s encryption.yaml");
    let output = h.sh(SPARE, &format!("rm /etc/kubernetes/pki/sa.key; {RESET}"))?;
    contains(&output, &["sa.key is missing", "kept the store's files and the keys in"])?;
    h.sh(SPARE, &format!("{kept}; grep -q configmaps/default/newest snapshot.db; test -d member/wal"))?;

    h.sh(SPARE, &format!("{RESTORE} --skip-phases control-plane,wait-control-plane,upload-config,addon,kubelet-start,mark-control-plane,cleanup"))?;
    let damage = "for file in $(find /var/lib/kube-store/member -type f); do echo damaged >$file; done";
    contains(&h.sh(SPARE, &format!("{damage}; {RESET}"))?, &["cannot read this member's data"])?;
    h.sh(SPARE, &format!("{kept}; grep -rq damaged member; test ! -e /var/lib/kube-store")).map(drop)
}

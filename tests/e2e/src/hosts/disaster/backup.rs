//! The backup that `init` takes.

use anyhow::ensure;

use crate::cluster::contains;
use crate::hosts::founding::INIT;
use crate::hosts::machines::Hosts;

pub fn disaster_right_after_init_finds_a_backup(h: &Hosts) -> anyhow::Result<()> {
    super::install(h, &[])?;
    // Without kube-certs, the backup is left to the run that completes the node.
    let partial = h.sh("cp-1", &format!("{INIT} --skip-phases kubelet-start,mark-control-plane"))?;
    ensure!(!partial.contains("scheduled backup did not finish"), "{partial}");
    h.sh("cp-1", &format!("{INIT}; {INIT}"))?;
    let all = h.sh("cp-1", "ls /var/lib/kubeadm/backups/*.tar")?;
    ensure!(all.lines().count() == 1, "{all}");
    contains(&h.awaits("cp-1", "kubeadm doctor")?, &["last verified backup"])?;
    let uid = "kubectl get namespace kube-system -o jsonpath={.metadata.uid}";
    let before = h.sh("cp-1", uid)?;
    h.sh("cp-1", &format!("kubeadm reset --force; kubeadm restore {all}"))?;
    ensure!(h.sh("cp-1", uid)? == before, "the backup holds another cluster");
    Ok(())
}

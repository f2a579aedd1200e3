//! Orphaned volume directories on a worker, whose credentials cannot list PVs.

use super::Hosts;
use crate::cluster::contains;

pub fn two_hosts_remove_an_orphan_only_with_proof(h: &Hosts) -> anyhow::Result<()> {
    let (dir, remove) = ("/var/lib/coxswain-volumes/pvc-lost", "kubeadm volumes remove --force pvc-lost");
    h.sh("cp-1", "cp $KUBECONFIG /mnt/shared/volumes.conf")?;
    contains(&h.sh("node-1", &format!("mkdir -p {dir}; kubeadm doctor || true"))?, &["pvc-lost is orphaned"])?;
    contains(&h.refused("node-1", remove)?, &["--kubeconfig"])?;
    h.sh("node-1", &format!("test -d {dir}; {remove} --kubeconfig /mnt/shared/volumes.conf; test ! -e {dir}")).map(drop)
}

//! `kubeadm recover leases`.

use crate::cluster::contains;
use crate::hosts::founding::well;
use crate::hosts::lease_store::{STOP, move_out, start};
use crate::hosts::machines::Hosts;

const HOST: &str = "cp-1";
const RECOVER: &str = "kubeadm recover leases --quiet-period 8s";

pub fn disaster_leases_get_an_empty_store(h: &Hosts) -> anyhow::Result<()> {
    let pod = super::create(h, "", &["node-1"])?;
    contains(&h.refused(HOST, RECOVER)?, &["no separate Lease store"])?;
    start(h)?;
    move_out(h)?;
    h.sh(HOST, &format!("{STOP}; rm -r /srv/leases"))?;
    contains(&h.refused(HOST, "kubeadm backup /root/partial.tar")?, &["failed verification"])?;
    contains(&h.refused(HOST, RECOVER)?, &["does not answer"])?;
    start(h)?;
    h.sh(HOST, &format!("{RECOVER} --dry-run"))?;
    contains(&h.refused(HOST, "kubeadm doctor")?, &["FAIL  LeaseStore", "kubeadm recover leases"])?;
    let output = h.sh(HOST, &format!("{RECOVER}; {RECOVER}"))?;
    println!("{output}");
    contains(&output, &["will not be restored", "serves the Leases"])?;
    h.awaits(HOST, "kubectl -n kube-node-lease get lease cp-1 node-1")?;
    super::check_survived(h, HOST, &pod)?;
    well(h)?;

    // Both stores are lost, and the backup has no Leases.
    let restore = "kubeadm restore /root/partial.tar";
    h.sh(HOST, &format!("kubeadm reset --force; {STOP}; rm -r /srv/leases"))?;
    start(h)?;
    contains(&h.refused(HOST, restore)?, &["kubeadm recover leases --backup /root/partial.tar"])?;
    h.sh(HOST, &format!("{RECOVER} --backup /root/partial.tar; {restore}"))?;
    super::check_survived(h, HOST, &pod)
}

//! Moves, rollbacks, backups and restores of a cluster whose Leases are in a separate store, reached over TLS.

use anyhow::ensure;

use super::founding::{CONFIGURATION, DEPLOY, INIT};
use super::machines::Hosts;
use crate::cluster::contains;

const HOST: &str = "cp-1";
const URL: &str = "https://127.0.0.1:12379";
const STORE: &str = "/usr/lib/coxswain/kube-store --name leases --data-dir /srv/leases \
    --{listen,initial-advertise}-peer-urls=http://127.0.0.1:12380 --initial-cluster leases=http://127.0.0.1:12380";
pub const STOP: &str = "systemctl stop lease-store";
const LEASE: &str = r#"{"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "kept"}}"#;
const UID: &str = "kubectl get lease kept -o jsonpath={.metadata.uid}";

/// Runs the store with a copy of the main store's certificates, which outlives `kubeadm reset`.
pub fn start(h: &Hosts) -> anyhow::Result<()> {
    let script = format!(
        "test -e /srv/pki || cp -rL /etc/kubernetes/pki/etcd /srv/pki
        systemd-run --unit lease-store --collect --property Type=notify {STORE} \
            --{{listen,advertise}}-client-urls={URL} --client-cert-auth=true --trusted-ca-file /srv/pki/ca.crt \
            --cert-file /srv/pki/server.crt --key-file /srv/pki/server.key"
    );
    h.sh(HOST, &script).map(drop)
}

/// Follows the steps in docs/store.md.
pub fn move_out(h: &Hosts) -> anyhow::Result<()> {
    let arg = format!("{{name: etcd-servers-overrides, value: 'coordination.k8s.io/leases#{URL}'}}");
    std::fs::write(h.shared().join("leases.yaml"), format!("{CONFIGURATION}apiServer: {{extraArgs: [{arg}]}}\n"))?;
    let apply = |file: &str| format!("kubeadm upgrade apply --config {file} --skip-phases preflight,backup");
    contains(&h.refused(HOST, &apply("/mnt/shared/leases.yaml"))?, &["move-leases` first"])?;
    h.sh(HOST, &format!("kubeadm move-leases --to {URL}"))?;
    h.sh(HOST, "sed s/:12379/:12378/ /mnt/shared/leases.yaml >/root/mistyped.yaml")?;
    contains(&h.refused(HOST, &apply("/root/mistyped.yaml"))?, &["cannot read the store"])?;
    h.sh(HOST, &apply("/mnt/shared/leases.yaml")).map(drop)
}

/// Checks a cluster that has the new package installed, but still runs a release without `move-leases`.
pub fn check_move_is_refused(h: &Hosts) -> anyhow::Result<()> {
    if h.sh(HOST, "/opt/coxswain/current/kubeadm move-leases --help").is_ok() {
        return Ok(());
    }
    start(h)?;
    contains(&h.refused(HOST, &format!("kubeadm move-leases --to {URL}"))?, &["unsupported API server"])?;
    h.sh(HOST, STOP).map(drop)
}

pub fn lease_store_blocks_a_rollback_until_the_leases_are_back(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    h.provision(HOST)?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.sh(HOST, &format!("{INIT}; echo '{LEASE}' | kubectl create -f -"))?;
    let uid = h.sh(HOST, UID)?;
    start(h)?;
    move_out(h)?;
    contains(&h.refused(HOST, "kubeadm upgrade rollback")?, &["move-leases --from"])?;
    ensure!(h.sh(HOST, UID)? == uid, "the move replaced the Lease");
    h.sh(HOST, &format!("kubeadm move-leases --from {URL}; {STOP}; kubeadm upgrade rollback"))?;
    ensure!(h.sh(HOST, UID)? == uid, "the rollback replaced the Lease");
    Ok(())
}

pub fn lease_store_is_backed_up_and_restored(h: &Hosts) -> anyhow::Result<()> {
    let (uid, restore) = (h.sh(HOST, UID)?, "kubeadm restore /root/whole.tar");
    start(h)?;
    move_out(h)?;
    h.sh(HOST, &format!("kubeadm backup /root/whole.tar; kubeadm scheduled-backups verify /root/whole.tar; {STOP}"))?;
    let warnings = h.refused(HOST, "kubeadm backup /root/partial.tar")?;
    contains(&warnings, &["cannot back up the Lease store", "failed verification"])?;

    h.sh(HOST, "kubeadm reset --force --skip-phases remove-etcd-member; rm -r /srv/leases")?;
    start(h)?;
    contains(&h.refused(HOST, restore)?, &["leases-location is not", "restore leases.db"])?;
    h.sh(HOST, &format!("{STOP}; rm -r /srv/leases; tar -xf /root/whole.tar -C /root leases.db"))?;
    h.sh(HOST, &format!("{STORE} restore /root/leases.db --bump-revision 1000000000 --mark-compacted"))?;
    start(h)?;
    h.sh(HOST, restore)?;
    ensure!(h.sh(HOST, UID)? == uid, "the restore replaced the Lease");
    // This needs a leader of both the controller manager and the scheduler.
    h.sh(HOST, &format!("kubectl patch node {HOST} -p '{{\"spec\":{{\"taints\":[]}}}}'; {DEPLOY}")).map(drop)
}

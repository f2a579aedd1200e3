//! Tests what happens between a backup and its restore: revocations, key rotations and a partition.

use anyhow::ensure;

use super::quorum::NONE_RUNS;
use crate::cluster::contains;
use crate::hosts::founding::{INIT, join};
use crate::hosts::machines::{Hosts, address};

const RESTORE: &str = "kubeadm restore /mnt/shared/backup.tar";
const TOKEN: &str = "abcdef.0123456789abcdef";
const OWN_FILES: &str = "cd /etc/kubernetes; sha256sum large linked/own manifests/.pod.yaml";
const KEYS: &str = "cd /etc/kubernetes/pki; sha256sum ca.* sa.*";
const VOLUME: &str = "kubectl apply -f - <<END
{apiVersion: v1, kind: List, items: [
  {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
   spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}},
  {apiVersion: v1, kind: Pod, metadata: {name: holder}, spec: {nodeSelector: {kubernetes.io/hostname: node-1},
   volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
   containers: [{name: c, image: 'coxswain/web:v1', volumeMounts: [{name: data, mountPath: /data}]}]}}]}
END
kubectl wait --for=condition=Ready pod/holder --timeout=120s; kubectl delete pod holder --now";

pub fn disaster_later_revocations_and_own_files_survive_a_restore(h: &Hosts) -> anyhow::Result<()> {
    super::install(h, &["node-1", "node-2"])?;
    h.sh(
        "cp-1",
        "mkdir -p /etc/kubernetes /srv/pki /srv/linked; ln -s /srv/pki /srv/linked /etc/kubernetes
        install -m 600 /dev/null /srv/pki/mail.key; touch /srv/linked/own
        head -c 5M /dev/urandom >/etc/kubernetes/large",
    )?;
    h.sh("cp-1", &format!("{INIT}; kubeadm token create {TOKEN}; touch /etc/kubernetes/manifests/.pod.yaml"))?;
    ["node-1", "node-2"].into_iter().try_for_each(|host| join(h, host, "cp-1"))?;
    let own = h.sh("cp-1", OWN_FILES)?;
    h.sh("cp-1", &format!("kubeadm backup /mnt/shared/backup.tar; kubeadm token delete {TOKEN}"))?;
    h.sh(
        "cp-1",
        "kubeadm remove-node node-2; kubeadm reset --force; test $(find /srv/pki -type f) = /srv/pki/mail.key",
    )?;
    h.sh("cp-1", &format!("rm -r /srv/linked /etc/kubernetes/large; {RESTORE}"))?;
    ensure!(h.sh("cp-1", OWN_FILES)? == own, "the files have changed");
    let check_revoked = || {
        contains(&h.refused("cp-1", "kubectl get node node-2")?, &["NotFound"])?;
        contains(&h.refused("cp-1", "kubectl -n kube-system get secret bootstrap-token-abcdef")?, &["NotFound"])
    };
    check_revoked()?;
    for user in ["kubelet", "kube-proxy"] {
        let list = format!("kubectl --kubeconfig /etc/kubernetes/{user}.conf get --raw /api/v1/services");
        contains(&h.refused("node-2", &list)?, &["logged in"])?;
        h.awaits("node-1", &list)?;
    }
    h.sh("node-2", "kubeadm reset --force")?;

    // A worker needs no command after the restore, although the backup has a CA that it no longer trusts.
    h.sh("cp-1", "kubeadm backup /mnt/shared/backup.tar")?;
    h.sh("cp-1", "for stage in trust sign finish; do kubeadm certs rotate-ca $stage; done")?;
    h.sh("cp-1", "for stage in trust sign 'finish --force'; do kubeadm certs rotate-sa $stage; done")?;
    let keys = h.sh("cp-1", KEYS)?;
    h.sh("cp-1", &format!("kubeadm reset --force; {RESTORE}"))?;
    check_revoked()?;
    h.awaits("cp-1", "kubectl get --raw /api/v1/nodes/node-1/proxy/healthz; kubeadm doctor --no-pods")?;
    h.awaits("node-1", "kubeadm doctor --no-pods")?;
    ensure!(h.sh("cp-1", KEYS)? == keys, "the rotation was undone");
    Ok(())
}

pub fn disaster_later_a_partitioned_node_is_fenced(h: &Hosts) -> anyhow::Result<()> {
    let routes = |verb| ["node-1", "node-2"].map(|to| format!("ip route {verb} blackhole {}\n", address(to))).concat();
    h.sh("cp-1", &format!("kubeadm backup /mnt/shared/backup.tar\n{}", routes("add")))?;
    h.sh("node-2", RESTORE)?;
    h.sh("node-1", &format!("kubeadm recover worker {}:6443", address("node-2")))?;
    h.sh("cp-1", &format!("test ! -e /etc/kubernetes/superseded\n{}", routes("delete")))?;
    h.awaits("cp-1", &format!("test -e /etc/kubernetes/superseded; {NONE_RUNS}"))?;
    h.power_off("cp-1")
}

pub fn disaster_later_reset_refuses_to_strand_a_volume(h: &Hosts) -> anyhow::Result<()> {
    h.sh("node-2", VOLUME)?;
    contains(&h.refused("node-1", "kubeadm reset --force")?, &["PVC default/data", "--abandon-volumes"])?;
    let abandon = "systemctl is-active kubelet; kubeadm reset --force --abandon-volumes; ls /var/lib/coxswain-volumes";
    contains(&h.sh("node-1", abandon)?, &["strands these volumes", "\npvc-"])
}

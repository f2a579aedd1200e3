//! `kubeadm remove-node` revokes a host's certificates, and `kubectl delete node` does not.

use anyhow::ensure;

use super::founding::join;
use super::machines::Hosts;
use crate::cluster::contains;

const USERS: [&str; 3] = ["kubelet", "kube-proxy", "kube-podnet"];

fn list(dir: &str, user: &str) -> String {
    format!("kubectl --kubeconfig {dir}/{user}.conf get --raw /api/v1/services")
}

pub fn two_hosts_revoke_a_removed_worker(h: &Hosts) -> anyhow::Result<()> {
    let accepted = |host, dir| USERS.iter().try_for_each(|user| h.sh(host, &list(dir, user)).map(drop));
    let old_are_rejected =
        || USERS.iter().try_for_each(|user| contains(&h.refused("node-1", &list("/root", user))?, &["logged in"]));
    for host in ["cp-1", "node-1"] {
        h.sh(host, "cp /etc/kubernetes/kube*.conf /root")?;
    }
    h.sh("cp-1", "kubectl delete node node-1")?;
    h.sh("node-1", "systemctl reset-failed kubelet; systemctl restart kubelet")?;
    h.awaits("cp-1", "kubectl get node node-1")?;
    accepted("node-1", "/root")?;

    for user in USERS {
        let watch = list("/root", user) + "?watch=1";
        h.sh("node-1", &format!("systemd-run -u watch-{user} -p StandardOutput=file:/root/{user}.out {watch}"))?;
        h.awaits("node-1", &format!("grep -q ADDED /root/{user}.out; systemctl is-active watch-{user}"))?;
    }
    let output = h.sh("cp-1", "kubeadm remove-node node-1 2>&1")?;
    ensure!(!output.contains("warning"), "{output}");
    h.awaits("node-1", "if systemctl is-active watch-kube{let,-proxy,-podnet}; then exit 1; fi")?;
    old_are_rejected()?;
    contains(&h.refused("node-1", "kubeadm certs renew all")?, &["Unauthorized"])?;
    accepted("cp-1", "/root")?;

    join(h, "node-1", "cp-1")?;
    accepted("node-1", "/etc/kubernetes")?;
    old_are_rejected()?;

    // A host replaces keys that were revoked before it could publish them.
    h.sh(
        "cp-1",
        r#"kubectl -n kube-system patch configmap coxswain-revoked-nodes -p '{"data": {"_keptDaemonKeys": ""}}'
        kubectl -n kube-system annotate configmap kubeadm-config coxswain.io/last-revocation-"#,
    )?;
    h.refused("cp-1", &list("/root", "kube-proxy"))?;
    USERS.iter().try_for_each(|user| h.awaits("cp-1", &list("/etc/kubernetes", user)).map(drop))
}

//! `kubeadm remove-node` revokes a host's certificates, and `kubectl delete node` does not. `kubeadm users` revokes a user's.

use anyhow::ensure;

use super::machines::Hosts;
use crate::cluster::contains;

const USERS: [&str; 3] = ["kubelet", "kube-proxy", "kube-podnet"];
const TOKEN: &str = "second.0123456789abcdef";

fn list(dir: &str, user: &str) -> String {
    format!("kubectl --kubeconfig {dir}/{user}.conf get --raw /api/v1/services")
}

pub fn two_hosts_revoke_a_user(h: &Hosts) -> anyhow::Result<()> {
    const ADD: &str = "kubeadm users add ann@example.org --role edit -n default --file /root/ann.conf";
    const ANN: &str = "kubectl --kubeconfig /root/ann.conf";
    h.sh("cp-1", &format!("{ADD}; kubeadm kubeconfig user --client-name ann@example.org >/root/old.conf"))?;
    contains(&h.sh("cp-1", "kubeadm users list")?, &["ann@example.org", "edit", "default"])?;
    contains(&h.refused("cp-1", &format!("{ANN} get pods -n kube-system"))?, &["Forbidden"])?;
    h.sh(
        "cp-1",
        &format!(
            "{ANN} get services --watch >/root/watch.out 2>&1 &
            {ANN} exec deployment/kept -- sh -c 'echo begun; sleep 100' >/root/exec.out 2>&1 &
            timeout 30 sh -c 'until grep -q NAME /root/watch.out && grep -q begun /root/exec.out; do sleep 0.1; done'
            kubeadm users revoke ann@example.org
            timeout 20 sh -c 'while pgrep -x kubectl; do sleep 0.1; done'"
        ),
    )?;
    for user in ["ann", "old"] {
        contains(&h.refused("cp-1", &list("/root", user))?, &["logged in"])?;
    }
    h.sh("cp-1", &format!("{ADD}; {ANN} get pods")).map(drop)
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

    let join = h.sh("cp-1", &format!("kubeadm token create {TOKEN} --print-join-command"))?;
    h.sh("node-1", &join)?;
    h.sh("cp-1", &format!("kubeadm token delete {TOKEN}"))?;
    // The second time as on a host that an earlier release has joined.
    for before in ["true", "rm /opt/coxswain/setup-command"] {
        contains(&h.sh("node-1", &format!("{before}; {join}"))?, &["kubeadm changed nothing"])?;
    }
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

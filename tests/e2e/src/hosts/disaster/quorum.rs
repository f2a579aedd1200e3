//! `kubeadm recover quorum` on a node whose two peers are only partitioned, and keep a quorum of their own.

use anyhow::ensure;

use crate::cluster::contains;
use crate::hosts::founding::{join, well};
use crate::hosts::machines::{Hosts, address};

const RECOVER: &str = "kubeadm recover quorum";
const OTHERS: [&str; 2] = ["cp-2", "cp-3"];
pub const NONE_RUNS: &str = "test $(systemctl show -P MainPID kube-{store,apiserver,controller-manager,virtual-ip} kubelet \
    | grep -c '^0$') = 5";

pub fn disaster_quorum_is_forced_and_fences_the_others(h: &Hosts) -> anyhow::Result<()> {
    let pod = super::create(h, "--virtual-ip 172.31.0.100", &["cp-2", "cp-3", "node-1"])?;
    check_refusals(h)?;
    let others = OTHERS.map(address).join(", ");
    h.sh(
        "cp-1",
        &format!(
            "nft 'add table ip cut; add chain ip cut in {{ type filter hook input priority 0; }}
            add chain ip cut out {{ type filter hook output priority 0; }}
            add rule ip cut in ip saddr {{ {others} }} drop; add rule ip cut out ip daddr {{ {others} }} drop'"
        ),
    )?;
    let kubectl = format!("kubectl --server https://{}:6443", address("cp-2"));
    h.awaits(
        "cp-2",
        &format!("{kubectl} get configmap late || {kubectl} create configmap late --from-literal=a=unreplicated"),
    )?;
    let seen = h.sh("cp-2", &format!("{kubectl} get configmap late -o jsonpath={{.metadata.resourceVersion}}"))?;
    let report = h.refused("cp-1", "kubeadm doctor")?;
    contains(&report, &["no quorum: it needs 2 of 3 members", RECOVER])?;
    ensure!(!report.contains("remove-node"), "{report}");
    contains(&h.refused("cp-1", "kubeadm reset")?, &["too few control-plane nodes answer", RECOVER, "aborted"])?;
    contains(&h.refused("cp-1", RECOVER)?, &["cp-2 (", "cp-3 (", "will be discarded", "aborted"])?;
    h.sh("cp-1", "systemctl is-active kubelet kube-store; test ! -e /var/lib/kubeadm/snapshots")?;

    // A failure before the store is replaced starts it again. It then has no quorum, and answers no client.
    h.sh("cp-1", "touch /var/lib/kubeadm/snapshots")?;
    contains(&h.refused("cp-1", &format!("{RECOVER} --force"))?, &["the store was not changed"])?;
    h.sh("cp-1", "rm /var/lib/kubeadm/snapshots; test ! -e /var/lib/kube-store/recovery")?;
    h.awaits("cp-1", "test $(systemctl show -P MainPID kube-store) != 0")?;

    // It ends at the first line that nobody reads: once before it replaces the store, and once after.
    h.sh("cp-1", &format!("echo y | {RECOVER} | sed '/stop kube-store/q' || true"))?;
    h.sh("cp-1", "cd /var/lib/kube-store/recovery; test -e copy -a ! -e old")?;
    h.sh("cp-1", &format!("{RECOVER} --force | sed '/rebuild the store/q' || true"))?;
    h.sh("cp-1", "test -e /var/lib/kube-store/recovery/old")?;
    let output = h.sh("cp-1", RECOVER)?;
    println!("{output}");
    ensure!(!output.contains("warning"), "{output}");
    h.sh("cp-1", "kubeadm scheduled-backups verify $(ls /var/lib/kubeadm/snapshots/quorum-*.tar | tail -n 1)")?;

    h.sh("cp-1", "nft delete table ip cut")?;
    OTHERS.into_iter().try_for_each(|host| h.awaits(host, NONE_RUNS).map(drop))?;
    for host in OTHERS {
        h.refused(host, "ip -o address | grep -F 172.31.0.100/")?;
        h.awaits("node-1", &format!("test $(grep -c {} /etc/kubernetes/kubelet.conf) = 0", address(host)))?;
    }
    super::check_survived(h, "cp-1", &pod)?;
    contains(&h.refused("cp-1", "kubectl get configmap late")?, &["NotFound"])?;
    let watch = format!("kubectl get --raw '/api/v1/configmaps?watch=1&timeoutSeconds=5&resourceVersion={seen}'");
    contains(&h.sh("cp-1", &format!("{watch} || true"))?, &["too old resource version"])?;
    ensure!(h.sh("cp-1", "kubectl get nodes -o name")? == "node/cp-1\nnode/node-1\n");
    contains(&h.awaits("cp-1", "kubeadm doctor")?, &["1 members", "last verified backup"])?;
    contains(&h.refused("cp-1", RECOVER)?, &["the store has a quorum"])
}

fn check_refusals(h: &Hosts) -> anyhow::Result<()> {
    let force = format!("{RECOVER} --force");
    contains(&h.refused("cp-1", &force)?, &["the store has a quorum"])?;
    h.sh("cp-1", "systemctl stop kube-store")?;
    h.awaits("cp-1", &format!("grep 'cp-. (.*) has a quorum' <<<$({force} 2>&1)"))?;
    contains(&h.refused("cp-2", "kubeadm reset --force")?, &["nothing was changed", "first start or remove cp-1"])?;
    h.sh("cp-3", "systemctl stop kube-store")?;
    contains(&h.refused("cp-1", &force)?, &["still answer: cp-2"])?;
    ["cp-1", "cp-3"].into_iter().try_for_each(|host| h.sh(host, "systemctl start kube-store").map(drop))?;
    h.awaits("cp-1", "kubeadm doctor").map(drop)
}

pub fn disaster_quorum_is_regained_by_joining_again(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-2", &format!("systemctl start kube-store kube-apiserver; {NONE_RUNS}"))?;
    contains(&h.refused("cp-2", "kubeadm doctor")?, &["FAIL  Recovery", "without this node"])?;
    contains(&h.refused("cp-2", &format!("{RECOVER} --force"))?, &["already recovered"])?;
    let revoked =
        format!("kubectl --kubeconfig /etc/kubernetes/kubelet.conf --server https://{}:6443", address("cp-1"));
    contains(&h.refused("cp-2", &format!("{revoked} get --raw /api/v1/services"))?, &["logged in"])?;

    // As if it had been off since the recovery.
    h.sh("cp-3", "rm /etc/kubernetes/superseded")?;
    h.power_off("cp-3")?;
    h.boot("cp-3")?;
    h.awaits("cp-3", &format!("test -e /etc/kubernetes/superseded; {NONE_RUNS}"))?;
    h.sh("cp-3", "test $(systemctl show -P ExecMainStartTimestampMonotonic kube-apiserver) = 0")?;
    h.power_off("cp-3")?;

    contains(&h.sh("cp-2", "kubeadm reset --force")?, &["saved /var/lib/kubeadm/snapshots/superseded-"])?;
    h.sh("cp-1", "cd /var/lib/kubeadm/backups; grep -q unreplicated superseded-*.tar")?;
    h.refused("cp-1", "grep superseded <<<$(tar -tf /var/lib/kubeadm/backups/superseded-*.tar)")?;
    join(h, "cp-2", "cp-1")?;

    // As if the recovery had been interrupted at its very end. A rerun must not remove the new member.
    h.sh("cp-1", "mkdir -p /var/lib/kube-store/recovery/old; echo cp-2 >/var/lib/kube-store/recovery/lost")?;
    contains(&h.refused("cp-1", "kubeadm doctor")?, &["FAIL  Recovery", "was interrupted"])?;
    contains(&h.sh("cp-1", &format!("{RECOVER}; kubectl get node cp-2"))?, &["so it is complete"])?;
    well(h)
}

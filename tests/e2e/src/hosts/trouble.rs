//! What looks well and is not. A story by itself, on two control planes and a worker.

use super::founding::{CONFIGURATION, INIT, join, well};
use super::machines::{Hosts, address};
use crate::cluster::contains;

pub fn three_hosts_have_metrics_while_one_has_none(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.package("1")?;
    ["cp-1", "cp-2", "node-1"].into_iter().try_for_each(|host| h.provision(host))?;
    h.sh("cp-1", INIT)?;
    ["cp-2", "node-1"].into_iter().try_for_each(|host| join(h, host, "cp-1"))?;
    let (endpoints, ask) =
        ("kubectl -n kube-system get endpointslice kube-metrics", "kubectl get --raw /apis/metrics.k8s.io/v1beta1");
    h.awaits("cp-1", &format!("{endpoints} | grep {}; {ask}", address("cp-2")))?;
    h.sh("cp-2", "systemctl stop kube-metrics")?;
    h.sh("cp-1", &format!("for _ in $(seq 20); do {ask}; done"))?;
    h.sh("cp-2", "systemctl start kube-metrics").map(drop)
}

pub fn three_hosts_are_told_of_keys_modes_and_rules(h: &Hosts) -> anyhow::Result<()> {
    well(h)?;
    h.sh(
        "cp-2",
        "cd /etc/kubernetes/pki; mv ca.key /root; cp sa.key ca.key; chmod 777 . /var/lib/kube-store; systemctl disable kubelet
        systemctl stop kube-proxy kube-podnet; iptables -t nat -F OUTPUT; iptables -t nat -F COX-PODNET-MASQ",
    )?;
    let words = [
        "kubelet would not start at a boot",
        "ca.key is not the key of ca.crt",
        "others may change /etc/kubernetes/pki",
        "others may read /var/lib/kube-store",
        "no rule leads to the Service kubernetes; what pods send out is not masqueraded",
    ];
    contains(&h.refused("cp-2", "kubeadm doctor")?, &words)?;
    h.sh(
        "cp-2",
        "cd /etc/kubernetes/pki; mv /root/ca.key .; chmod 755 .; chmod 700 /var/lib/kube-store
        systemctl enable --now kubelet kube-proxy kube-podnet",
    )?;
    well(h)
}

/// With the rights of DNS, both start and can do nothing.
pub fn three_hosts_roll_back_daemons_that_only_run(h: &Hosts) -> anyhow::Result<()> {
    let idle = "extraArgs: [{name: kubeconfig, value: /etc/kubernetes/kube-dns.conf}, ";
    std::fs::write(h.shared().join("idle.yaml"), CONFIGURATION.replace("extraArgs: [", idle))?;
    let said = h.refused("cp-1", "kubeadm upgrade apply --config /mnt/shared/idle.yaml")?;
    contains(&said, &["kube-controller-manager: informer-sync", "kube-scheduler: informer-sync", "rolled back to"])?;
    well(h)
}

/// The worker is left with the address of the control plane that was reset last.
pub fn three_hosts_are_reset_and_restored(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-1", "kubeadm backup /mnt/shared/backup.tar; kubeadm reset --force")?;
    h.awaits("node-1", &format!("test $(grep -c {} /etc/kubernetes/kubelet.conf) = 0", address("cp-1")))?;
    h.sh("cp-2", "kubeadm reset --force")?;
    h.power_off("cp-2")?;
    h.sh("cp-1", "kubeadm restore /mnt/shared/backup.tar; kubeadm remove-node cp-2")?;
    well(h)
}

//! Restores on hosts that the worker has never heard of.

use crate::cluster::contains;
use crate::hosts::founding::well;
use crate::hosts::machines::{Hosts, address};

const RESTORE: &str = "kubeadm restore /mnt/shared/backup.tar";

/// Backs up `from`, and loses it.
fn lose(h: &Hosts, from: &str) -> anyhow::Result<()> {
    h.sh(from, "kubeadm backup /mnt/shared/backup.tar")?;
    h.power_off(from)
}

/// Boots a host whose only IPv4 address is in another subnet, which the worker can reach.
fn provision_elsewhere(h: &Hosts, host: &'static str, ip: &str) -> anyhow::Result<()> {
    h.provision(host)?;
    h.sh(
        host,
        &format!("ip -4 address flush dev eth0; ip address add {ip}/24 dev eth0; ip route add default dev eth0"),
    )?;
    h.sh("node-1", "ip route replace 172.31.1.0/24 dev eth0").map(drop)
}

pub fn disaster_restore_moves_to_another_name_and_subnet(h: &Hosts) -> anyhow::Result<()> {
    let flags = format!("--virtual-ip 172.31.0.100 --control-plane-endpoint {}", address("cp-1"));
    let pod = super::create(h, &flags, &["node-1"])?;
    lose(h, "cp-1")?;
    provision_elsewhere(h, "cp-2", "172.31.1.12")?;
    let reconnect = "kubeadm recover worker 172.31.1.12:6443";
    contains(&h.refused("node-1", &format!("{reconnect} --timeout 1s"))?, &["nothing was changed"])?;
    h.sh("node-1", &format!("systemd-run --unit reconnect {reconnect}"))?;
    contains(&h.refused("cp-2", RESTORE)?, &["FAIL  VirtualIPSubnet", "--virtual-ip"])?;
    let output = h.sh("cp-2", &format!("{RESTORE} --virtual-ip 172.31.1.100 --control-plane-endpoint none"))?;
    contains(&output, &[reconnect])?;
    println!("{}", h.awaits("node-1", "journalctl -o cat -u reconnect | grep -B 20 'has reconnected'")?);
    h.sh("cp-2", "kubeadm remove-node cp-1")?;
    super::check_survived(h, "cp-2", &pod)?;
    h.sh("node-1", &format!("{reconnect}; kubeadm upgrade node"))?;
    well(h)?;

    // The worker finds a cluster that keeps its virtual IP without any command.
    lose(h, "cp-2")?;
    provision_elsewhere(h, "cp-3", "172.31.1.13")?;
    h.sh("cp-3", &format!("{RESTORE}; kubeadm remove-node cp-2"))?;
    h.awaits("node-1", "grep -F 172.31.1.13 /etc/kubernetes/kubelet.conf")?;
    super::check_survived(h, "cp-3", &pod)?;

    // The same name at another address, after the worker's certificate has expired.
    let user = "kubeadm kubeconfig user --client-name system:node:node-1 --org system:nodes --validity-period 1s";
    h.sh("cp-3", &format!("{user} >/mnt/shared/expired.conf"))?;
    lose(h, "cp-3")?;
    h.sh("node-1", "cp /mnt/shared/expired.conf /etc/kubernetes/kubelet.conf")?;
    provision_elsewhere(h, "node-2", "172.31.1.15")?;
    h.sh("node-2", &format!("{RESTORE} --node-name cp-3 --virtual-ip none"))?;
    println!("{}", h.sh("node-1", "kubeadm recover worker 172.31.1.15:6443")?);
    super::check_survived(h, "node-2", &pod)?;
    well(h)
}

//! The API's virtual IP on three control-plane nodes.

use std::time::Instant;

use anyhow::{Context, ensure};

use super::founding::{CONFIGURATION, INIT};
use super::machines::{Hosts, address};
use crate::cluster::{PATIENCE, contains, eventually};

const IP: &str = "172.31.0.100";
const CONTROL_PLANES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];
/// A user's machine, which is not in the cluster.
const CLIENT: &str = "node-1";
const WRITE: &str =
    "kubectl --kubeconfig /mnt/shared/admin.conf --request-timeout=1s create configmap probe-$(date +%s%N)";

fn holders(h: &Hosts) -> Vec<&'static str> {
    h.running().into_iter().filter(|host| h.sh(host, &format!("ip -o address | grep -F {IP}/")).is_ok()).collect()
}

/// Waits until one host has the address, and that host is not `former`.
fn next_holder(h: &Hosts, former: &str) -> anyhow::Result<&'static str> {
    eventually(PATIENCE, || {
        let all = holders(h);
        ensure!(all.len() == 1 && all[0] != former, "the virtual IP is on {all:?}");
        Ok(all[0])
    })
}

pub fn virtual_ip_survives_a_power_cut(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    CONTROL_PLANES.into_iter().try_for_each(|host| h.provision(host))?;
    h.boot(CLIENT)?;
    for (ip, error) in [("172.31.1.100", "is not on the network"), (address(CLIENT).as_str(), "is in use")] {
        contains(&h.refused("cp-1", &format!("{INIT} --virtual-ip {ip}"))?, &[error])?;
    }
    let output = h.sh("cp-1", &format!("{INIT} --virtual-ip {IP} --upload-certs; cp $KUBECONFIG /mnt/shared"))?;
    let join = output.lines().find(|line| line.contains("--certificate-key")).context("it prints how to join")?;
    contains(join, &[IP])?;
    CONTROL_PLANES[1..].iter().try_for_each(|host| h.sh(host, join).map(drop))?;
    h.refused("cp-2", &format!("grep -F {IP} /etc/kubernetes/{{kubelet,scheduler}}.conf"))?;
    for _ in 0..3 {
        h.awaits(CLIENT, WRITE)?;
        let (holder, start) = (next_holder(h, "")?, Instant::now());
        h.power_off(holder)?;
        h.awaits(CLIENT, WRITE)?;
        println!("kubectl wrote again {:.1?} after {holder} lost power", start.elapsed());
        h.boot(holder)?;
        h.awaits(holder, &format!("kubectl --server https://{}:6443 get --raw /readyz", address(holder)))?;
    }
    Ok(())
}

pub fn virtual_ip_follows_the_api_server_and_the_configuration(h: &Hosts) -> anyhow::Result<()> {
    for (fault, repair) in [
        ("systemctl stop kube-apiserver", "systemctl start kube-apiserver"),
        ("systemctl kill --signal=STOP kube-virtual-ip", "systemctl start kube-virtual-ip"),
    ] {
        let holder = next_holder(h, "")?;
        h.sh(holder, fault)?;
        next_holder(h, holder)?;
        h.awaits(CLIENT, WRITE)?;
        h.sh(holder, repair)?;
    }
    // New credentials start a new term.
    let holder = next_holder(h, "")?;
    h.sh(holder, "journalctl -n 1 --cursor-file /root/cursor; kubeadm certs renew admin.conf")?;
    h.awaits(holder, "journalctl -u kube-virtual-ip --after-cursor $(cat /root/cursor) | grep removed")?;
    h.awaits("cp-1", "kubeadm doctor")?;
    for host in ["cp-3", "cp-2"] {
        h.sh(host, "kubeadm reset -f")?;
    }
    h.awaits(CLIENT, WRITE)?;
    for (value, expected) in [("none", &[][..]), (IP, &["cp-1"][..])] {
        std::fs::write(h.shared().join("kubeadm.yaml"), format!("{CONFIGURATION}virtualIP: {value}\n"))?;
        h.sh("cp-1", "kubeadm upgrade apply --config /mnt/shared/kubeadm.yaml")?;
        h.awaits("cp-1", "kubectl get nodes")?;
        ensure!(holders(h) == expected, "with virtualIP {value}, the address is on {:?}", holders(h));
    }
    Ok(())
}

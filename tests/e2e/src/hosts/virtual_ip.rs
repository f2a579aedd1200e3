//! The API's virtual IP on three control-plane nodes.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::founding::{CONFIGURATION, INIT, join};
use super::machines::{Hosts, address};
use crate::cluster::{PATIENCE, contains, eventually};

const IP: &str = "172.31.0.100";
const IPV6: &str = "fd00:31::100";
/// Longer than the Lease and any standby's delay.
const OBSERVATION: Duration = Duration::from_secs(20);
const CONTROL_PLANES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];
/// A user's machine, which is not in the cluster.
const CLIENT: &str = "node-1";
const WRITE: &str =
    "kubectl --kubeconfig /mnt/shared/admin.conf --request-timeout=1s create configmap probe-$(date +%s%N)";

fn holders(h: &Hosts) -> Vec<&'static str> {
    let has_address = format!("ip -o address | grep -F -e {IP}/ -e {IPV6}/");
    h.running().into_iter().filter(|host| h.sh(host, &has_address).is_ok()).collect()
}

/// Waits until one host has the address, and that host is not `former`.
fn next_holder(h: &Hosts, former: &str) -> anyhow::Result<&'static str> {
    eventually(PATIENCE, || {
        let all = holders(h);
        ensure!(all.len() == 1 && all[0] != former, "the virtual IP is on {all:?}");
        Ok(all[0])
    })
}

/// Checks that the address stays on `holder` alone.
fn stays_on(h: &Hosts, holder: &str) -> anyhow::Result<()> {
    let start = Instant::now();
    while start.elapsed() < OBSERVATION {
        let all = holders(h);
        ensure!(all == [holder], "after {:.1?}, the virtual IP is on {all:?} instead of {holder}", start.elapsed());
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}

fn on_control_planes(h: &Hosts, script: &str) -> anyhow::Result<()> {
    h.running().into_iter().filter(|host| *host != CLIENT).try_for_each(|host| h.sh(host, script).map(drop))
}

fn await_api_servers(h: &Hosts) -> anyhow::Result<()> {
    let ready = |host| format!("kubectl --server https://{}:6443 get --raw /readyz", address(host));
    CONTROL_PLANES.into_iter().try_for_each(|host| h.awaits(host, &ready(host)).map(drop))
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

pub fn virtual_ip_outlives_the_api(h: &Hosts) -> anyhow::Result<()> {
    on_control_planes(h, "systemctl stop kube-apiserver")?;
    let first = next_holder(h, "")?;
    stays_on(h, first)?;
    h.power_off(first)?;
    let second = next_holder(h, first)?;
    h.power_off(second)?;
    let last = next_holder(h, second)?;
    // The store has no quorum, and only the gateway and the client show that the link works.
    stays_on(h, last)?;
    [first, second].into_iter().try_for_each(|host| h.boot(host))?;
    h.sh(last, "systemctl start kube-apiserver")?;
    await_api_servers(h)?;
    next_holder(h, "")?;
    h.awaits(CLIENT, WRITE).map(drop)
}

pub fn virtual_ip_leaves_a_partitioned_holder(h: &Hosts) -> anyhow::Result<()> {
    // ARP still passes this.
    const FIREWALL: &str = "nft 'add table ip cut
        add chain ip cut in { type filter hook input priority 0; }; add rule ip cut in iifname eth0 drop
        add chain ip cut out { type filter hook output priority 0; }; add rule ip cut out oifname eth0 drop'";
    for (fault, repair) in [(FIREWALL, "nft delete table ip cut"), ("ip link set eth0 down", "ip link set eth0 up")] {
        let (holder, start) = (next_holder(h, "")?, Instant::now());
        h.sh(holder, fault)?;
        next_holder(h, holder)?;
        println!("{holder} lost the virtual IP {:.1?} after it was partitioned", start.elapsed());
        h.awaits(CLIENT, WRITE)?;
        h.sh(holder, &format!("{repair}; ip route replace default via 172.31.0.1"))?;
        await_api_servers(h)?;
        next_holder(h, "")?;
    }
    Ok(())
}

/// A web server on each host's port 80 stands in for Traefik, whose image is not available.
pub fn virtual_ip_follows_the_ingress_controller(h: &Hosts) -> anyhow::Result<()> {
    const START: &str = "systemd-run --unit site --collect python3 -m http.server --directory /etc 80";
    let serves = |host: &str| h.awaits(CLIENT, &format!("curl -sf --noproxy '*' -m 2 {IP}/hostname | grep -x {host}"));
    // Only kube-virtual-ip reads the setting here, so no Traefik pod claims the port.
    on_control_planes(
        h,
        &format!(
            r#"{START}; cp /opt/coxswain/current/host.json /root
            sed -i 's/"virtualIP"/"ingress": true, &/' /opt/coxswain/current/host.json; systemctl restart kube-virtual-ip"#
        ),
    )?;
    h.awaits(CLIENT, WRITE)?;
    let first = next_holder(h, "")?;
    h.sh(first, "systemctl stop site")?;
    serves(next_holder(h, first)?)?;
    h.awaits(CLIENT, WRITE)?;
    on_control_planes(h, "systemctl stop kube-apiserver")?;
    let second = next_holder(h, first)?;
    h.sh(second, "systemctl stop site")?;
    let third = next_holder(h, second)?;
    serves(third)?;
    // With no ingress controller anywhere, the address still serves the API.
    h.sh(third, "systemctl stop site")?;
    h.sh(first, "systemctl start kube-apiserver")?;
    h.awaits(CLIENT, WRITE)?;
    on_control_planes(h, "cp /root/host.json /opt/coxswain/current; systemctl restart kube-apiserver kube-virtual-ip")?;
    await_api_servers(h)
}

pub fn virtual_ip_outlives_the_api_over_ipv6(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    ["cp-1", "cp-2"].into_iter().try_for_each(|host| h.provision(host))?;
    let subnets = "--pod-network-cidr fd00:244::/56 --service-cidr fd00:96::/112";
    h.sh("cp-1", &format!("{INIT} {subnets} --virtual-ip {IPV6}"))?;
    join(h, "cp-2", "cp-1")?;
    let first = next_holder(h, "")?;
    h.sh(first, "systemctl stop kube-apiserver")?;
    let second = next_holder(h, first)?;
    h.sh(second, "systemctl stop kube-apiserver")?;
    stays_on(h, second)?;
    h.sh(second, "systemctl stop kube-virtual-ip")?;
    next_holder(h, second).map(drop)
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

//! Encrypted pod traffic between two emulated machines, in both IP families and with strict reverse path filtering.

use std::process::Command;

use anyhow::ensure;

use super::emulator::{self, NAME, SECOND};
use super::founding::join;
use super::machine::{IMAGES, UNTAINT};
use super::machines::{Hosts, address, address6};
use crate::cluster::{Background, PATIENCE, contains, eventually};

/// An emulated CPU is too slow for leader election.
pub const INIT_CONFIG: &str = "cat >/root/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
scheduler: {extraArgs: [{name: leader-elect, value: 'false'}]}
controllerManager: {extraArgs: [{name: leader-elect, value: 'false'}]}
END";
const INIT: &str = "kubeadm init --config /root/kubeadm.yaml --encrypt-pod-traffic \
    --pod-network-cidr 10.244.0.0/16,fd00:244::/56 --service-cidr 10.96.0.0/16,fd00:96::/112";
const PODS: &str = r#"kubectl run web --image=coxswain/web:v1 --overrides='{"spec": {"nodeName": "node-1"}}'
for name in client other; do
    kubectl run $name --image=busybox:1.36 --overrides='{"spec": {"nodeName": "node-2"}}' -- sleep infinity
done
kubectl expose pod web --name pod-payload --port=8080 --type=NodePort
kubectl wait pod/web pod/client pod/other --for=condition=Ready --timeout=300s"#;
const POLICY: &str = "kubectl create -f - <<<'apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {matchLabels: {run: web}}, ingress: [{from: [{podSelector: {matchLabels: {run: client}}}]}]}'";
/// Every request and DNS query of these cases contains this text.
const PAYLOAD: &str = "pod-payload";

/// Returns the packets between the machines while `traffic` runs, as text.
fn capture(h: &Hosts, traffic: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<String> {
    let mut tcpdump = Command::new("tcpdump");
    tcpdump.args(["-nlA", "--immediate-mode", "-i", &emulator::tap(SECOND)]);
    let running = Background::start(tcpdump)?;
    // Datagrams between the hosts are not encrypted, so they show that the capture covers the whole period.
    let reaches = |marker: &str| {
        eventually(PATIENCE, || {
            h.sh(SECOND, &format!("echo {marker} >/dev/udp/{}/9", address(NAME)))?;
            let packets = running.text();
            ensure!(packets.contains(marker), "the capture lacks {marker}");
            Ok(packets)
        })
    };
    reaches("capture-start")?;
    traffic()?;
    reaches("capture-end")
}

fn has_no_payload(packets: &str) -> anyhow::Result<()> {
    let is_exposed = |line: &&str| [PAYLOAD, " 10.244.", " fd00:244:"].iter().any(|text| line.contains(text));
    let exposed = Vec::from_iter(packets.lines().filter(is_exposed).take(10));
    ensure!(exposed.is_empty(), "the capture has pod traffic:\n{}", exposed.join("\n"));
    Ok(())
}

fn web_ips(h: &Hosts) -> anyhow::Result<Vec<String>> {
    let ips = h.sh(NAME, "kubectl get pod web -o jsonpath='{.status.podIPs[*].ip}'")?;
    let ips = Vec::from_iter(ips.split(' ').map(str::to_owned));
    ensure!(ips.len() == 2, "{ips:?}");
    Ok(ips)
}

/// The request is larger than one packet.
fn fetch(host: &str, port: &str) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    format!("timeout 10 busybox wget -qO- -U {} http://{host}:{port}/hostname", PAYLOAD.repeat(200))
}

fn in_pod(h: &Hosts, pod: &str, line: &str) -> anyhow::Result<String> {
    eventually(5 * PATIENCE, || h.sh(NAME, &format!("kubectl exec {pod} -- sh -c '{line}'")))
}

fn node_port(h: &Hosts) -> anyhow::Result<String> {
    h.sh(NAME, "kubectl get service pod-payload -o jsonpath='{.spec.ports[0].nodePort}'")
}

/// From a pod to both addresses of a pod on the other node, and to its Service by name.
fn pods_talk(h: &Hosts) -> anyhow::Result<()> {
    for ip in web_ips(h)? {
        contains(&in_pod(h, "client", &fetch(&ip, "8080"))?, &["web"])?;
    }
    contains(&in_pod(h, "client", &fetch(PAYLOAD, "8080"))?, &["web"])
}

pub fn wireguard_leaves_no_pod_payload_in_a_capture(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.clear_machines()?;
    h.boot_machines(&[NAME, SECOND], "")?;
    for host in [NAME, SECOND] {
        let ipv6 = format!("[Network]\nAddress={}/64\nGateway=fd00:31::1", address6(host));
        let network = format!("echo '{ipv6}' | tee -a /etc/systemd/network/*.network; networkctl reload");
        h.sh(host, &format!("{network}; sysctl net.ipv4.conf.all.rp_filter=1\n{IMAGES}"))?;
    }
    h.sh(NAME, &format!("{INIT_CONFIG}\n{INIT}; {UNTAINT}"))?;
    join(h, SECOND, NAME)?;
    h.sh(NAME, PODS)?;
    let packets = capture(h, || {
        pods_talk(h)?;
        contains(&in_pod(h, "client", &fetch(&address(NAME), &node_port(h)?))?, &["web"])?;
        web_ips(h)?.iter().try_for_each(|ip| contains(&h.awaits(SECOND, &fetch(ip, "8080"))?, &["web"]))
    })?;
    ensure!(packets.contains(".51844: UDP"), "the capture has no WireGuard packet");
    has_no_payload(&packets)?;
    contains(&in_pod(h, "client", "cat /sys/class/net/eth0/mtu")?, &["1420"])
}

/// The replies must not enter the tunnel, although pods reach a control-plane host through it.
pub fn wireguard_serves_node_ports_to_control_plane_hosts(h: &Hosts) -> anyhow::Result<()> {
    let local = r#"kubectl patch service pod-payload -p '{"spec": {"externalTrafficPolicy": "Local"}}'"#;
    h.sh(NAME, &format!("kubectl label node {SECOND} node-role.kubernetes.io/control-plane=; {local}"))?;
    h.awaits(NAME, &format!("ip route show table 51844 | grep '{} dev cox-wg'", address(SECOND)))?;
    contains(&h.awaits(SECOND, &fetch(&address(NAME), &node_port(h)?))?, &["web"])?;
    h.sh(NAME, &format!("kubectl label node {SECOND} node-role.kubernetes.io/control-plane-"))?;
    h.awaits(NAME, "test -z \"$(ip route show table 51844)\"").map(drop)
}

pub fn wireguard_keeps_network_policy(h: &Hosts) -> anyhow::Result<()> {
    let requests = Vec::from_iter(web_ips(h)?.iter().map(|ip| fetch(ip, "8080")));
    requests.iter().try_for_each(|request| in_pod(h, "other", request).map(drop))?;
    h.sh(NAME, POLICY)?;
    requests.iter().try_for_each(|request| in_pod(h, "other", &format!("! {request}")).map(drop))?;
    pods_talk(h)
}

pub fn wireguard_blocks_the_traffic_that_it_cannot_encrypt(h: &Hosts) -> anyhow::Result<()> {
    let key = || h.sh(NAME, "kubectl get node node-2 -o yaml | grep wireguard-public-key:");
    let (first_key, mut servers) = (key()?, web_ips(h)?);
    h.sh(SECOND, "systemctl restart kube-podnet")?;
    pods_talk(h)?;
    ensure!(key()? == first_key, "a restart replaced the key");

    h.sh(SECOND, "systemctl stop kube-podnet kube-proxy; ip link delete cox-wg; nft flush ruleset")?;
    h.sh(SECOND, "systemctl restart systemd-networkd; /lib/systemd/systemd-networkd-wait-online --interface eth0")?;
    servers.extend([address(NAME), address6(NAME)]);
    let query = |server| in_pod(h, "client", &format!("! timeout 3 nslookup {PAYLOAD} {server}")).map(drop);
    has_no_payload(&capture(h, || servers.iter().try_for_each(query))?)?;

    let recovery = || h.sh(SECOND, "systemctl start kube-podnet kube-proxy").and_then(|_| pods_talk(h));
    has_no_payload(&capture(h, recovery)?)?;
    ensure!(key()? != first_key, "a new interface has the old key");
    Ok(())
}

/// One node leaves the mode first, as in a rolling change. VXLAN also shows that the capture can see pod payloads.
pub fn wireguard_is_switched_off_and_on(h: &Hosts) -> anyhow::Result<()> {
    let switch = |host: &str, mode: &str| {
        h.sh(host, &format!("echo ARGS=--mode={mode} >/etc/default/kube-podnet; systemctl restart kube-podnet"))
    };
    let is_gone = "test -z \"$({ ip link; ip rule; ip -6 rule; ip route show table all; } | grep -E 'cox-wg|51844')\"";
    switch(SECOND, "vxlan")?;
    h.awaits(SECOND, is_gone)?;
    h.awaits(NAME, "kubectl events --for node/node-1 | grep 'PodTrafficBlocked.*node-2'")?;
    switch(NAME, "vxlan")?;
    ensure!(has_no_payload(&capture(h, || pods_talk(h))?).is_err(), "the capture misses unencrypted traffic");

    let stored = "kubectl -n kube-system get configmap kubeadm-config -o yaml";
    h.sh(NAME, &format!("{stored} | sed 's/mode: wireguard/mode: vxlan/' | kubectl replace -f -"))?;
    h.sh(SECOND, "rm /etc/default/kube-podnet; kubeadm upgrade node")?;
    h.sh(NAME, &format!("{stored} | sed 's/mode: vxlan/mode: wireguard/' | kubectl replace -f -"))?;
    h.sh(SECOND, "kubeadm upgrade node")?;
    switch(NAME, "wireguard")?;
    pods_talk(h)?;
    has_no_payload(&capture(h, || pods_talk(h))?)?;
    h.sh(SECOND, &format!("kubeadm upgrade rollback; {is_gone}; kubeadm upgrade node; ip link show cox-wg"))?;
    h.sh(SECOND, &format!("kubeadm reset --force; {is_gone}")).map(drop)
}

//! Encrypted pod traffic between two emulated workers, in both IP families and with strict reverse path filtering.
//!
//! The control plane is an ordinary test host, whose kernel may lack WireGuard, and stays in `vxlan` mode. So the first
//! worker is labelled as a control-plane node, and also runs kube-dns.

use std::process::Command;

use anyhow::ensure;

use super::emulator::{self, NAME, SECOND};
use super::founding::{CONFIGURATION, INIT, SERVES, join};
use super::machine::IMAGES;
use super::machines::{Hosts, address, address6};
use crate::cluster::{Background, PATIENCE, contains, eventually};

const DUAL_STACK: &str = "--pod-network-cidr 10.244.0.0/16,fd00:244::/56 --service-cidr 10.96.0.0/16,fd00:96::/112";
const LABEL: &str = "node-role.kubernetes.io/control-plane";
const PODS: &str = r#"kubectl run web --image=coxswain/web:v1 --overrides='{"spec": {"nodeName": "node-1"}}'
for name in client other; do
    kubectl run $name --image=busybox:1.36 --overrides='{"spec": {"nodeName": "node-2"}}' -- sleep infinity
done
kubectl expose pod web --name pod-payload --port=8080 --type=NodePort
kubectl wait pod/web pod/client pod/other --for=condition=Ready --timeout=380s"#;
const POLICY: &str = "kubectl create -f - <<<'apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {matchLabels: {run: web}}, ingress: [{from: [{podSelector: {matchLabels: {run: client}}}]}]}'";
const SET_MODE: &str = "kubectl -n kube-system get configmap kubeadm-config -o yaml |
    sed 's/mode: vxlan/mode: wireguard/' | kubectl replace -f -";
const IS_REMOVED: &str =
    "test -z \"$({ ip link; ip rule; ip -6 rule; ip route show table all; } | grep -E 'cox-wg|51844')\"";
/// Every request and DNS query of these cases contains this text.
const PAYLOAD: &str = "pod-payload";

/// Returns the packets of the second machine while `traffic` runs, as text, without the scripts of this test.
fn capture(h: &Hosts, traffic: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<String> {
    let mut tcpdump = Command::new("tcpdump");
    tcpdump.args(["-nlA", "--immediate-mode", "-i", &emulator::tap(SECOND), "not tcp port 2222"]);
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

fn get(h: &Hosts, object: &str, path: &str) -> anyhow::Result<String> {
    h.sh("cp-1", &format!("kubectl get {object} -o jsonpath='{{{path}}}'"))
}

fn web_ips(h: &Hosts) -> anyhow::Result<Vec<String>> {
    let ips = Vec::from_iter(get(h, "pod web", ".status.podIPs[*].ip")?.split(' ').map(str::to_owned));
    ensure!(ips.len() == 2, "{ips:?}");
    Ok(ips)
}

/// Returns a command that sends a request of several packets.
fn fetch(host: &str, port: &str) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    format!("timeout 10 busybox wget -qO- -U {} http://{host}:{port}/hostname", PAYLOAD.repeat(200))
}

fn fetch_node_port(h: &Hosts) -> anyhow::Result<String> {
    Ok(fetch(&address(NAME), &get(h, "service pod-payload", ".spec.ports[0].nodePort")?))
}

fn lookup(server: &str) -> String {
    format!("timeout 5 nslookup -type=a {PAYLOAD}.default.svc.cluster.local {server}")
}

fn in_pod(h: &Hosts, pod: &str, line: &str) -> anyhow::Result<String> {
    eventually(4 * PATIENCE, || h.sh("cp-1", &format!("kubectl exec {pod} -- sh -c '{line}'")))
}

/// A pod reaches both addresses of a pod on the other node, its Service, its NodePort, and that node's DNS server.
fn pods_talk(h: &Hosts) -> anyhow::Result<()> {
    let service = get(h, "service pod-payload", ".spec.clusterIP")?;
    let requests = Vec::from_iter(web_ips(h)?.iter().chain([&service]).map(|ip| fetch(ip, "8080")));
    let all = [requests, vec![fetch_node_port(h)?, lookup(&address(NAME))]].concat().join(" && ");
    let output = in_pod(h, "client", &all)?;
    ensure!(output.matches("web").count() == 4, "{output}");
    contains(&output, &[&service])
}

pub fn wireguard_is_needed_to_hide_pod_payloads(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.clear_machines()?;
    h.package("1")?;
    h.provision("cp-1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.sh("cp-1", &format!("{INIT} {DUAL_STACK}"))?;
    h.boot_machines(&[NAME, SECOND], "maxcpus=1")?;
    for host in [NAME, SECOND] {
        let ipv6 = format!("[Network]\nAddress={}/64\nGateway=fd00:31::1", address6(host));
        let network = format!("echo '{ipv6}' | tee -a /etc/systemd/network/*.network; networkctl reload");
        h.sh(host, &format!("{network}; sysctl net.ipv4.conf.all.rp_filter=1\n{IMAGES}"))?;
        join(h, host, "cp-1")?;
    }
    let kubeconfig = h.sh("cp-1", "cat $KUBECONFIG")?;
    let dns = format!("/usr/lib/coxswain/kube-dns --kubeconfig /root/admin.conf --bind-address {}", address(NAME));
    h.sh(NAME, &format!("echo '{kubeconfig}' >/root/admin.conf; systemd-run {dns}"))?;
    h.sh("cp-1", &format!("kubectl label node {NAME} {LABEL}=\n{PODS}"))?;
    contains(&capture(h, || pods_talk(h))?, &[PAYLOAD])
}

pub fn wireguard_leaves_no_pod_payload_in_a_capture(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-1", SET_MODE)?;
    h.sh(NAME, "kubeadm upgrade node")?;
    h.awaits("cp-1", "kubectl events --for node/node-1 | grep 'PodTrafficBlocked.*cp-1, node-2'")?;
    h.sh(SECOND, "kubeadm upgrade node")?;
    let packets = capture(h, || {
        pods_talk(h)?;
        in_pod(h, "client", &format!("! {}", lookup(&address("cp-1"))))?;
        web_ips(h)?.iter().try_for_each(|ip| contains(&h.awaits(SECOND, &fetch(ip, "8080"))?, &["web"]))
    })?;
    ensure!(packets.contains(".51844: UDP"), "the capture has no WireGuard packet");
    has_no_payload(&packets)
}

/// The replies must not enter the tunnel, although pods reach a control-plane host through it.
pub fn wireguard_serves_node_ports_to_control_plane_hosts(h: &Hosts) -> anyhow::Result<()> {
    let local = r#"kubectl patch service pod-payload -p '{"spec": {"externalTrafficPolicy": "Local"}}'"#;
    h.sh(NAME, &format!("ip route show table 51844 | grep '{} dev cox-wg'", address("cp-1")))?;
    contains(&h.awaits("cp-1", &fetch_node_port(h)?)?, &["web"])?;
    h.sh("cp-1", local)?;
    h.awaits(NAME, "iptables-save | grep -- '-j KUBE-SVL'")?;
    contains(&h.awaits("cp-1", &fetch_node_port(h)?)?, &["web"])?;
    h.sh("cp-1", &local.replace("Local", "Cluster")).map(drop)
}

pub fn wireguard_keeps_network_policy(h: &Hosts) -> anyhow::Result<()> {
    let requests = Vec::from_iter(web_ips(h)?.iter().map(|ip| fetch(ip, "8080")));
    in_pod(h, "other", &requests.join(" && "))?;
    h.sh("cp-1", POLICY)?;
    in_pod(h, "other", &format!("! {}", requests.join(" && ! ")))?;
    in_pod(h, "client", &requests.join(" && "))?;
    h.sh("cp-1", "kubectl delete networkpolicy web").map(drop)
}

pub fn wireguard_blocks_the_traffic_that_it_cannot_encrypt(h: &Hosts) -> anyhow::Result<()> {
    let key = || get(h, "node node-2", r".metadata.annotations.coxswain\.io/wireguard-public-key");
    let (first_key, mut servers) = (key()?, web_ips(h)?);
    h.sh(SECOND, "systemctl restart kube-podnet")?;
    pods_talk(h)?;
    ensure!(key()? == first_key, "a restart replaced the key");

    h.sh(SECOND, "systemctl stop kube-podnet; ip link delete cox-wg; nft flush ruleset")?;
    h.sh(SECOND, "systemctl restart systemd-networkd; /lib/systemd/systemd-networkd-wait-online --interface eth0")?;
    servers.extend([address(NAME), address6(NAME)]);
    let query = |server: &String| in_pod(h, "client", &format!("! {}", lookup(server))).map(drop);
    has_no_payload(&capture(h, || servers.iter().try_for_each(query))?)?;

    let recovery = || h.sh(SECOND, "systemctl restart kube-podnet kube-proxy").and_then(|_| pods_talk(h));
    has_no_payload(&capture(h, recovery)?)?;
    ensure!(key()? != first_key, "a new interface has the old key");
    Ok(())
}

/// Needs no WireGuard in the kernel, so it runs on an ordinary test host.
pub fn two_hosts_block_unencrypted_pod_traffic_during_boot(h: &Hosts) -> anyhow::Result<()> {
    let early_unit = r#"printf '%s\n' '[Unit]' After=network-pre.target Before=kube-podnet.service '[Service]' \
        Type=oneshot 'ExecStart=sh -c "ip route >/run/early-routes"' '[Install]' WantedBy=multi-user.target \
        >/etc/systemd/system/early.service"#;
    h.sh(
        "node-1",
        &format!("{early_unit}; systemctl enable early; echo ARGS=--mode=wireguard >/etc/default/kube-podnet"),
    )?;
    h.power_off("node-1")?;
    h.boot("node-1")?;
    h.awaits("node-1", "grep 'unreachable 10.244.0.0/16' /run/early-routes")?;
    h.sh("node-1", "systemctl disable early; rm /etc/default/kube-podnet; systemctl restart kube-podnet")?;
    h.awaits("node-1", IS_REMOVED)?;
    h.awaits("cp-1", SERVES).map(drop)
}

pub fn wireguard_is_removed_by_a_rollback_and_a_reset(h: &Hosts) -> anyhow::Result<()> {
    h.sh(SECOND, &format!("kubeadm upgrade rollback; {IS_REMOVED}"))?;
    in_pod(h, "client", &lookup(&address("cp-1")))?;
    h.awaits(
        "cp-1",
        "kubectl get node node-2 -o yaml >/tmp/node; if grep wireguard-public-key: /tmp/node; then false; fi",
    )?;
    h.sh(NAME, &format!("ip link show cox-wg; kubeadm reset --force; {IS_REMOVED}")).map(drop)
}

//! Clusters of two IP families, with either one first, and of IPv6 alone. Each is a story by itself.

use anyhow::ensure;

use super::founding::{CONFIGURATION, INIT, join, well};
use super::machines::{Hosts, address, address6};
use crate::cluster::contains;

const PODS: [&str; 2] = ["10.244.0.0/16", "fd00:244::/56"];
const SERVICES: [&str; 2] = ["10.96.0.0/16", "fd00:96::/112"];

const OBJECTS: &str = "kubectl run web --image=coxswain/web:v1 --overrides='{\"spec\": {\"nodeName\": \"node-1\"}}'
kubectl run client --image=busybox:1.36 --overrides='{\"spec\": {\"nodeName\": \"cp-1\"}}' -- sleep infinity
kubectl expose pod web --port=8080 --type=NodePort --overrides='{\"spec\": {\"ipFamilyPolicy\": \"PreferDualStack\"}}'
kubectl wait pod/web pod/client --for=condition=Ready --timeout=90s";
const CLOSED: &str = "kubectl create -f - <<<'{\"apiVersion\": \"networking.k8s.io/v1\", \"kind\": \"NetworkPolicy\",
    \"metadata\": {\"name\": \"closed\"}, \"spec\": {\"podSelector\": {}}}'";

pub fn two_families_with_ipv4_first(h: &Hosts) -> anyhow::Result<()> {
    found(h, &[0, 1], "iptables")
}

pub fn two_families_with_ipv6_first(h: &Hosts) -> anyhow::Result<()> {
    found(h, &[1, 0], "nftables")
}

pub fn hosts_without_ipv4_form_a_cluster(h: &Hosts) -> anyhow::Result<()> {
    found(h, &[1], "iptables")
}

fn found(h: &Hosts, order: &[usize], mode: &str) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    for host in ["cp-1", "cp-2", "node-1"] {
        h.provision(host)?;
        h.sh(host, &format!("echo ARGS=--proxy-mode={mode} >/etc/default/kube-proxy"))?;
        if order == [1] {
            // The registry has no IPv6 address.
            let import = "for image in /mnt/shared/images/{*web-v1,busybox-1.36}.tar; do ctr -n k8s.io images import $image; done";
            h.sh(host, &format!("ip -4 address flush dev eth0; {import}"))?;
        }
    }
    let [pods, services] = [PODS, SERVICES].map(|both| of_families(order, both).join(","));
    h.sh("cp-1", &format!("{INIT} --pod-network-cidr {pods} --service-cidr {services}"))?;
    join(h, "cp-2", "cp-1")?;
    h.sh("node-1", &by_file(&h.sh("cp-2", "kubeadm token create --print-join-command")?)?)?;
    well(h)?;
    h.sh("cp-2", OBJECTS)?;
    let own = of_families(order, [address("node-1"), address6("node-1")]).join(" ");
    contains(&h.sh("cp-1", "kubectl get pod web -o jsonpath='{.status.hostIPs[*].ip}'")?, &[&own])?;
    h.awaits("cp-1", "kubectl logs web; kubectl top nodes | grep node-1")?;
    reaches(h, order)
}

fn of_families<T: Clone>(order: &[usize], both: [T; 2]) -> Vec<T> {
    order.iter().map(|family| both[*family].clone()).collect()
}

/// The same join, by a JoinConfiguration.
fn by_file(command: &str) -> anyhow::Result<String> {
    let [_, _, endpoint, _, token, _, pin] = Vec::from_iter(command.split_whitespace())[..] else {
        anyhow::bail!("{command}")
    };
    let token = serde_json::json!({"apiServerEndpoint": endpoint, "token": token, "caCertHashes": [pin]});
    let file = serde_json::json!({"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "JoinConfiguration", "discovery": {"bootstrapToken": token}});
    Ok(format!("echo '{file}' >/root/join.yaml; kubeadm join --config /root/join.yaml"))
}

/// From a pod on another node: all addresses of the pod, of its Service and of a node port. Then, with a policy, none.
fn reaches(h: &Hosts, order: &[usize]) -> anyhow::Result<()> {
    let asked = |what: &str| h.sh("cp-1", &format!("kubectl get {what}"));
    let (pod, service) = (
        asked("pod web -o jsonpath='{.status.podIPs[*].ip}'")?,
        asked("service web -o jsonpath='{.spec.clusterIPs[*]}'")?,
    );
    let port = asked("service web -o jsonpath='{.spec.ports[0].nodePort}'")?;
    let nodes = of_families(order, [address("cp-2"), address6("cp-2")]);
    let all =
        pod.split(' ').chain(service.split(' ')).map(|ip| (ip, "8080")).chain(nodes.iter().map(|ip| (&**ip, &*port)));
    let fetch = |(ip, port): (&str, &str)| {
        let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
        format!("timeout 3 wget -q -O - http://{host}:{port}/hostname")
    };
    let all: Vec<String> = all.map(fetch).collect();
    ensure!(all.len() == 3 * order.len(), "{all:?}");
    let in_pod = |line: &str| h.awaits("cp-1", &format!("kubectl exec client -- sh -c '{line}'"));
    all.iter().try_for_each(|fetch| contains(&in_pod(fetch)?, &["web"]))?;
    let told = in_pod("nslookup web.default.svc.cluster.local")?;
    contains(&told, &Vec::from_iter(service.split(' ')))?;
    h.sh("cp-1", CLOSED)?;
    all.iter().try_for_each(|fetch| in_pod(&format!("! {fetch}")).map(drop))
}

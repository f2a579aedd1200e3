//! Waits until parts of a starting cluster work.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use host_setup::rest::{Api, NodeAdmissionProbe, Refused, each, has_condition};
use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::{Cluster, DNS_SERVICE_ADDRESS, Node, SERVICE_ADDRESS};
use crate::config::BuiltIn;
use crate::{namespaces, network, unit};

const DNS_TIMEOUT: Duration = Duration::from_millis(200);
/// A DNS query for the A record of `kubernetes.default.svc.cluster.local`.
const DNS_QUERY: &[u8] =
    b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x0akubernetes\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";

/// Repeats a check until it succeeds. Fails as soon as any daemon exits, or with the last error after the deadline.
fn wait_until<T>(cluster: &Cluster, mut check: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        crate::interrupt::fail_if_interrupted()?;
        let (before, result) = (Instant::now(), check());
        if let Some(unit) = unit::crashed_units(cluster).iter().find(|unit| *unit != unit::SUPERVISOR) {
            bail!("{unit} exited");
        }
        if result.is_ok() || started.elapsed() > unit::START_DEADLINE {
            return result.with_context(|| format!("timed out after {} s", unit::START_DEADLINE.as_secs()));
        }
        // A slow check must leave CPU time to the daemons.
        std::thread::sleep(unit::POLL_INTERVAL + before.elapsed());
    }
}

/// Waits until pods can be created in the default namespace, and scheduled to every hollow node.
pub fn wait_for_controllers(cluster: &Cluster) -> anyhow::Result<()> {
    let api = cluster.api()?;
    wait_until(cluster, || api.get("/api/v1/namespaces/default/serviceaccounts/default"))?;
    (0..cluster.hollow_nodes)
        .try_for_each(|index| wait_until(cluster, || api.get(&format!("/api/v1/nodes/hollow-{index}")).map(drop)))
}

/// Waits until a node is Ready, and adds the host's route to its pods. Returns its pressure conditions.
///
/// A Node object stays Ready while its cluster is stopped, so a node that was `booted` must also renew its Lease.
/// If admission refuses the kubelet's writes, this stops waiting and returns the refusal.
pub fn wait_for_node(
    cluster: &Cluster,
    node: &Node,
    booted: Option<Timestamp>,
) -> anyhow::Result<Result<Vec<&'static str>, Refused>> {
    let (api, name, mut probe) = (cluster.api()?, &node.name, NodeAdmissionProbe::start());
    let ready = || {
        let lease = api.get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}"))?;
        let renewed = lease["spec"]["renewTime"].as_str().and_then(|time| time.parse().ok());
        ensure!(renewed >= booted, "the kubelet of {name} has not renewed its Lease");
        let object = api.get(&format!("/api/v1/nodes/{name}"))?;
        let ready = each(&object["status"]["conditions"]).find(|condition| condition["type"] == "Ready");
        let reason = ready.and_then(|ready| ready["message"].as_str()).unwrap_or("it has not reported its status");
        // Without kube-podnet, a node is not Ready until the user installs a CNI plugin.
        ensure!(has_condition(&object, "Ready") || !cluster.has(BuiltIn::Podnet), "{name} is not Ready: {reason}");
        ensure!(object["spec"]["podCIDR"].is_string(), "{name} has no pod CIDR");
        let port = object["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64().unwrap_or(10250);
        ensure!(
            unit::listens(cluster, &node.unit_name("kubelet"), port.try_into()?),
            "the kubelet of {name} is not serving"
        );
        Ok(object)
    };
    let as_kubelet = || Api::from_file(&cluster.dir.join(format!("kubelet-{name}.conf")));
    let outcome =
        wait_until(cluster, || ready().map(Ok).or_else(|error| probe.poll(name, as_kubelet).map(Err).ok_or(error)))?;
    let object = api.find(&format!("/api/v1/nodes/{name}"))?.unwrap_or_default();
    route_pods(cluster, node, &object)?;
    Ok(outcome.map(|object| pressure_conditions(&object)))
}

/// Adds the host's routes to the pod CIDRs of a Node.
pub fn route_pods(cluster: &Cluster, node: &Node, object: &Value) -> anyhow::Result<()> {
    let route = |cidr: &str| network::add_pod_route(cluster, node, cidr);
    each(&object["spec"]["podCIDRs"]).filter_map(Value::as_str).try_for_each(route)?;
    network::route_pod_subnet(cluster)
}

fn pressure_conditions(node: &Value) -> Vec<&'static str> {
    ["MemoryPressure", "DiskPressure", "PIDPressure"].into_iter().filter(|name| has_condition(node, name)).collect()
}

/// Waits until kube-dns answers at its own address.
pub fn wait_for_dns_server(cluster: &Cluster) -> anyhow::Result<()> {
    wait_until(cluster, || query_dns(cluster.address()))
}

/// Waits until kube-dns answers, directly and through its Service from the first node.
pub fn wait_for_dns(cluster: &Cluster) -> anyhow::Result<()> {
    wait_for_dns_server(cluster)?;
    // A broken DNS or proxy add-on must not keep the cluster from starting, or it could not be repaired.
    if !cluster.has(BuiltIn::Proxy) || !host_setup::built_ins::Dns::fetch(&cluster.api()?)?.is_built_in_only() {
        return Ok(());
    }
    let node = cluster.nodes().into_iter().next().context("the cluster has no node")?;
    wait_until(cluster, || namespaces::in_network(&node.netns, || query_dns(DNS_SERVICE_ADDRESS))).with_context(|| {
        format!(
            "{} cannot reach DNS; check that the host's firewall accepts traffic from {}",
            node.name,
            cluster.bridge()
        )
    })
}

fn query_dns(server: Ipv4Addr) -> anyhow::Result<()> {
    let (socket, mut answer) = (UdpSocket::bind("0.0.0.0:0")?, [0_u8; 512]);
    socket.set_read_timeout(Some(DNS_TIMEOUT))?;
    // kube-dns is one hop away. Until kube-proxy has its rules, this keeps the host from forwarding the query.
    socket.set_ttl(1)?;
    socket.connect((server, 53))?;
    let length = socket
        .send(DNS_QUERY)
        .and_then(|_| socket.recv(&mut answer))
        .with_context(|| format!("no response from kube-dns at {server}"))?;
    ensure!(
        answer[..length].windows(4).any(|bytes| bytes == SERVICE_ADDRESS.octets()),
        "DNS has no record of the API server"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_true_pressure_conditions_are_reported() {
        let conditions = [("Ready", "True"), ("DiskPressure", "True"), ("MemoryPressure", "False")]
            .map(|(name, status)| serde_json::json!({"type": name, "status": status}));
        assert_eq!(
            super::pressure_conditions(&serde_json::json!({"status": {"conditions": conditions}})),
            ["DiskPressure"]
        );
    }
}

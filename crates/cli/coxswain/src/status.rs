//! The state of a cluster, as `status` and `list` report it.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::bail;
use host_setup::table;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::config::Port;
use crate::{deferred, unit, units, upgrade};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum State {
    Running,
    /// A component has crashed, the API server does not answer, a running node is not Ready, writes are deferred, or an
    /// upgrade was interrupted.
    Degraded,
    Stopped,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "these are the fields of the JSON output")]
pub struct Status {
    name: String,
    pub state: State,
    dir: PathBuf,
    server: String,
    kubeconfig: PathBuf,
    kubernetes_version: String,
    /// Whether some daemons run at another Kubernetes version.
    has_unfinished_upgrade: bool,
    control_plane_only: bool,
    hollow_nodes: u16,
    ingress: bool,
    kubeadm_security: bool,
    /// Whether admission has refused writes of the last start, which are being retried.
    has_deferred_updates: bool,
    ports: Vec<Port>,
    nodes: Vec<NodeStatus>,
    components: Vec<Component>,
}

#[derive(Debug, Serialize)]
struct NodeStatus {
    name: String,
    address: Ipv4Addr,
    state: &'static str,
}

#[derive(Debug, Serialize)]
struct Component {
    name: String,
    state: &'static str,
    pid: Option<i32>,
}

fn component_names(cluster: &Cluster) -> Vec<String> {
    units::all(cluster).into_iter().map(|unit| unit.name).chain([unit::SUPERVISOR.to_owned()]).collect()
}

impl Status {
    pub fn of(cluster: &Cluster) -> Self {
        let is_running = unit::any_running(cluster);
        let crashed = if is_running { unit::crashed_units(cluster) } else { Vec::new() };
        let path = if cluster.has_nodes() { "/api/v1/nodes" } else { "/api/v1/nodes?limit=1" };
        let objects = unit::running(cluster, "kube-apiserver").and_then(|_| cluster.api().ok()?.list(path).ok());
        let nodes = Vec::from_iter(cluster.nodes().into_iter().map(|node| {
            let object = objects.iter().flatten().find(|object| object["metadata"]["name"] == node.name);
            let state = match object {
                _ if !is_running || !cluster.pid_file(&node.unit_name("kubelet")).exists() => "Stopped",
                Some(object) if host_setup::rest::has_condition(object, "Ready") => "Ready",
                Some(_) => "NotReady",
                None => "Unknown",
            };
            NodeStatus { name: node.name, address: node.address, state }
        }));
        let components = component_names(cluster).into_iter().map(|name| {
            let pid = unit::running(cluster, &name);
            let absent = if crashed.contains(&name) { "Crashed" } else { "Stopped" };
            Component { name, state: if pid.is_some() { "Running" } else { absent }, pid }
        });
        let nodes_work = nodes.iter().all(|node| matches!(node.state, "Ready" | "Stopped"));
        // The controller manager is the first daemon to stop, so an interrupted `down` or `snapshot` leaves it stopped.
        let has_control_plane = objects.is_some() && unit::running(cluster, "kube-controller-manager").is_some();
        let is_healthy = crashed.is_empty() && has_control_plane && nodes_work && crate::start::has_finished(cluster);
        let has_unfinished_upgrade = is_running && crashed.is_empty() && upgrade::is_unfinished(cluster);
        Self {
            name: cluster.name.clone(),
            state: match (is_running, is_healthy && !has_unfinished_upgrade) {
                (false, _) => State::Stopped,
                (true, true) => State::Running,
                (true, false) => State::Degraded,
            },
            dir: cluster.dir.clone(),
            server: cluster.api_server_url(),
            kubeconfig: cluster.kubeconfig(),
            kubernetes_version: cluster.kubernetes_version().to_string(),
            has_unfinished_upgrade,
            control_plane_only: !cluster.has_nodes(),
            hollow_nodes: cluster.hollow_nodes,
            ingress: cluster.has_ingress(),
            kubeadm_security: cluster.has_kubeadm_security(),
            has_deferred_updates: is_running && deferred::is_pending(cluster),
            ports: cluster.settings.ports.clone(),
            components: components.collect(),
            nodes,
        }
    }

    /// The text of `coxswain status`.
    pub fn details(&self) -> String {
        let nodes = self.nodes.iter().map(|node| [node.name.clone(), node.state.into(), node.address.to_string()]);
        let pid = |pid: Option<i32>| pid.map(|pid| pid.to_string()).unwrap_or_default();
        let components = self.components.iter().map(|unit| [unit.name.clone(), unit.state.into(), pid(unit.pid)]);
        let tables = [
            summary(std::slice::from_ref(self)),
            table::render(["NODE", "STATE", "ADDRESS"], nodes),
            port_table(&self.ports),
            table::render(["COMPONENT", "STATE", "PID"], components),
        ];
        let note =
            "Admission has refused updates, which are being retried. For the reason, run: coxswain logs supervisor\n";
        let note = match self.state {
            _ if self.has_deferred_updates => Some(note.to_owned()),
            State::Degraded => {
                Some("To start what is missing, run `coxswain up`. For causes, run `coxswain why`.\n".to_owned())
            }
            _ => None,
        };
        let security = self.kubeadm_security.then(|| "This cluster was created with --kubeadm-security.\n".to_owned());
        let unfinished = if self.has_unfinished_upgrade { " (unfinished: run `coxswain upgrade` again)" } else { "" };
        let version = format!("Kubernetes version: {}{unfinished}\n", self.kubernetes_version);
        let tables = tables.into_iter().filter(|table| table.lines().count() > 1);
        Vec::from_iter(tables.chain([version]).chain(security).chain(note)).join("\n")
    }
}

/// The text of `coxswain list`.
pub fn summary(all: &[Status]) -> String {
    let row = |status: &Status| {
        let nodes = if status.hollow_nodes > 0 {
            format!("{} hollow", status.hollow_nodes)
        } else {
            status.nodes.len().to_string()
        };
        [
            status.name.clone(),
            format!("{:?}", status.state),
            nodes,
            status.server.clone(),
            status.dir.display().to_string(),
        ]
    };
    table::render(["NAME", "STATE", "NODES", "SERVER", "DIRECTORY"], all.iter().map(row))
}

/// The text of `coxswain port list`.
pub fn port_table(ports: &[Port]) -> String {
    let row = |port: &Port| [format!("{}/{}", port.host, port.protocol), format!("{}:{}", port.node, port.node_port)];
    table::render(["HOST PORT", "TARGET"], ports.iter().map(row))
}

/// Finds a component's log file. The node and the `kube-` prefix may be omitted if only one component matches.
pub fn find_log(cluster: &Cluster, component: &str) -> anyhow::Result<PathBuf> {
    let names = component_names(cluster);
    let matches = |name: &&str| {
        let local = name.rsplit('.').next().unwrap_or(name);
        [*name, local, local.trim_start_matches("kube-")].contains(&component)
    };
    match Vec::from_iter(names.iter().map(String::as_str).filter(matches)).as_slice() {
        [name] if cluster.log(name).exists() => Ok(cluster.log(name)),
        [name] => bail!("{name} has no log, because it has never been started"),
        [] => bail!("unknown component {component:?}; use one of {}", names.join(", ")),
        several => bail!("several nodes run {component}; use one of {}", several.join(", ")),
    }
}

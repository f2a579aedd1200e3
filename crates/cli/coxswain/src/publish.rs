//! Changes the published ports of a cluster, whether it is running or stopped.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;

use crate::cluster::{Cluster, Node};
use crate::config::Port;
use crate::{container_nat, down, forward, preflight, process, unit, units};

const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Publishes the ports that are not published yet. The caller holds the cluster's lock.
pub fn add(cluster: &Cluster, ports: &[Port]) -> anyhow::Result<Cluster> {
    let mut all = cluster.settings.ports.clone();
    all.extend(ports.iter().filter(|port| !cluster.settings.ports.contains(port)).cloned());
    set_ports(cluster, all)
}

/// Stops publishing host ports, on every address and protocol. The caller holds the cluster's lock.
pub fn remove(cluster: &Cluster, host_ports: &[u16]) -> anyhow::Result<Cluster> {
    let mut all = cluster.settings.ports.clone();
    for number in host_ports {
        let is_published = all.iter().any(|port| port.host.port() == *number);
        ensure!(is_published, "host port {number} is not published; see `{}`", cluster.command_hint("port list"));
    }
    all.retain(|port| !host_ports.contains(&port.host.port()));
    set_ports(cluster, all)
}

/// Saves and applies a list of ports, and returns the new record. If that fails, it restores the earlier ports.
pub fn set_ports(previous: &Cluster, ports: Vec<Port>) -> anyhow::Result<Cluster> {
    let (mut cluster, name) = (previous.clone(), &previous.name);
    ensure!(cluster.has_nodes(), "cluster {name} is control-plane-only, so it has no ports to publish");
    ensure!(!cluster.is_legacy(), "cluster {name} is from an earlier release; stop it and start it again");
    cluster.settings.ports = ports;
    cluster.settings.validate()?;
    for port in cluster.settings.ports.iter().filter(|port| !previous.settings.ports.contains(port)) {
        cluster.find_node(&port.node)?;
        preflight::check_port(port)?;
    }
    apply_port_changes(previous, &cluster).inspect_err(|_| {
        apply_port_changes(&cluster, previous)
            .unwrap_or_else(|error| eprintln!("warning: failed to restore the ports: {error:#}"));
    })?;
    Ok(cluster)
}

fn apply_port_changes(before: &Cluster, after: &Cluster) -> anyhow::Result<()> {
    after.save()?;
    for node in after.nodes().iter().filter(|node| unit::running(after, &node.unit_name("init")).is_some()) {
        if forward::published_ports(before, node) != forward::published_ports(after, node) {
            reload_forwarder(before, after, node)
                .with_context(|| format!("failed to change the ports of {}", node.name))?;
        }
    }
    container_nat::update(&before.settings.ports, after)
}

/// Makes a node's forwarder reload the record, and waits until it has the right sockets.
fn reload_forwarder(before: &Cluster, after: &Cluster, node: &Node) -> anyhow::Result<()> {
    let (forwarder, started) = (units::forwarder(after, node), Instant::now());
    if !forward::is_needed(after, node) {
        down::stop_units(after, |name| name == forwarder.name);
        return Ok(());
    }
    if let Some(pid) = unit::running(after, &forwarder.name) {
        process::signal(pid, Signal::SIGHUP);
    }
    let wanted = forward::published_ports(after, node);
    let is_settled = |port: &&Port| {
        let same =
            wanted.iter().filter(|other| (other.protocol, other.host.port()) == (port.protocol, port.host.port()));
        unit::listeners(after, &forwarder.name, port.protocol, port.host.port()).count() == same.count()
    };
    loop {
        std::thread::sleep(POLL_INTERVAL);
        // The forwarder of an earlier release exits on SIGHUP.
        forwarder.ensure_running(after)?;
        if forward::published_ports(before, node).iter().chain(&wanted).all(is_settled) {
            return Ok(());
        }
        ensure!(
            started.elapsed() < RELOAD_TIMEOUT,
            "see `{}`",
            after.command_hint(&format!("logs {}", forwarder.name))
        );
    }
}

//! `coxswain container`: the main process of a container that holds one cluster.
//!
//! The cluster is an ordinary local one, on a bridge inside the container. No certificate, store member or node has
//! the container's own address, so that address may change at every start.

mod publish;

use std::fs::{File, TryLockError};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ipnet::Ipv4Net;
use nix::sys::wait::{WaitPidFlag, waitpid};

use crate::catalog::Selector;
use crate::cluster::Cluster;
use crate::config::{Config, UpArgs};
use crate::names::DEFAULT_NAME;
use crate::{down, host, interrupt, network, node_cgroup, up};

/// The default node subnet. Docker and Podman create no network here, whereas Docker's pools include 172.30.0.0/16.
const NODE_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(198, 19, 0, 0), 24);
/// The interval at which the main process checks for signals and reaps orphans.
const REAP_INTERVAL: Duration = Duration::from_millis(250);
/// The kernel gives the host's PID namespace this fixed inode number.
const HOST_PID_NAMESPACE: &str = "pid:[4026531836]";

/// Starts the cluster, publishes its ports, and stops it on SIGTERM or SIGINT.
pub fn run(selector: &Selector, mut args: UpArgs, grace: down::Grace) -> anyhow::Result<()> {
    ensure!(is_main_process(), "this command must be the main process of a container; elsewhere, use `coxswain up`");
    // The name in a kind configuration would hide the cluster from `docker exec coxswain ...`.
    let name = selector.name.clone().or_else(|| selector.dir.is_none().then(|| DEFAULT_NAME.to_owned()));
    let selector = &Selector { name, dir: selector.dir.clone() };
    // PID 1 does not receive signals that it has no handler for.
    let (cluster, _lock, served) = interrupt::with_signal_handlers(|| {
        let existing = Cluster::load(&selector.directory()?)?;
        let lock = existing.as_ref().map(lock_directory).transpose()?;
        let config = args.resolve_config(existing.as_ref().map(|cluster| cluster.settings.clone()))?;
        match &existing {
            Some(existing) => adjust_args_for_restart(&mut args, &config, existing),
            None => args.node_subnet = config.node_subnet.or(Some(NODE_SUBNET)),
        }
        if config.control_plane_only != Some(true) && existing.as_ref().is_none_or(Cluster::has_nodes) {
            prepare_for_nodes()?;
        }
        let listeners = publish::listen()?;
        let cluster = up::run(selector, &args, None)?;
        let lock = lock.map_or_else(|| lock_directory(&cluster), Ok)?;
        let served = publish::start(&cluster, listeners).map(|()| {
            eprintln!("To get its kubeconfig, run:\n  docker exec CONTAINER {}", cluster.command_hint("kubeconfig"));
            reap_until_interrupted();
        });
        anyhow::Ok((cluster, lock, served))
    })?;
    served.and(down::run(&cluster.dir, false, grace).map(drop))
}

/// Whether this process is a container's PID 1, or the child of a minimal init as with `docker run --init`.
fn is_main_process() -> bool {
    (std::process::id() == 1 || std::os::unix::process::parent_id() == 1)
        && std::fs::read_link("/proc/self/ns/pid").is_ok_and(|namespace| namespace != Path::new(HOST_PID_NAMESPACE))
        && !Path::new("/run/systemd/system").exists()
}

/// Locks out other containers, which cannot see this one's processes and would treat the cluster as crashed.
fn lock_directory(cluster: &Cluster) -> anyhow::Result<File> {
    let shown = cluster.dir.display();
    let dir = File::open(&cluster.dir).with_context(|| format!("failed to open {shown}"))?;
    match dir.try_lock() {
        Err(TryLockError::WouldBlock) => bail!("another container is using {shown}; stop it, or use another volume"),
        locked => locked.map(|()| dir).with_context(|| format!("failed to lock {shown}")),
    }
}

/// A container restarts with its original arguments, which `up` would refuse after `node add` or `upgrade`.
fn adjust_args_for_restart(args: &mut UpArgs, config: &Config, existing: &Cluster) {
    args.kubernetes_version = Some(existing.kubernetes_version());
    args.nodes = config.nodes.map(|wanted| wanted.max(existing.nodes().len().try_into().unwrap_or(wanted)));
    args.hollow_nodes = config.hollow_nodes.map(|wanted| wanted.max(existing.hollow_nodes));
}

fn prepare_for_nodes() -> anyhow::Result<()> {
    ensure!(
        host::is_root() && !node_cgroup::writable_hierarchies().is_empty(),
        "nodes need a privileged container that runs as root: use `docker run --privileged`, or pass \
         --control-plane-only after the image name"
    );
    // The image has no kernel modules. Looking up a missing link makes the host load the module of that name.
    for module in ["overlay", "br_netfilter"] {
        network::link_exists(module);
    }
    node_cgroup::confine_to_own_cgroup().context("failed to hide the host's cgroups; use --cgroupns=private")
}

fn reap_until_interrupted() {
    while interrupt::fail_if_interrupted().is_ok() {
        while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|status| status.pid().is_some()) {}
        std::thread::sleep(REAP_INTERVAL);
    }
}

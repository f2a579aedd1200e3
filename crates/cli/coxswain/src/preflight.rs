//! Checks the host before `up` creates anything, and reports every problem with its fix.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use anyhow::{bail, ensure};

use crate::cluster::{Cluster, Store};
use crate::config::{NodeSettings, Port, Protocol};
use crate::ports::ADDON_PORTS;
use crate::subnets::{self, UsedNetwork};
use crate::{data_dir, forward, host, network, unit, units};

/// The programs that nodes need, and their packages.
const PROGRAMS: [(&str, &str); 8] = [
    ("containerd", "containerd (or Docker's containerd.io)"),
    ("containerd-shim-runc-v2", "containerd (or Docker's containerd.io)"),
    ("ctr", "containerd (or Docker's containerd.io)"),
    ("runc", "runc"),
    ("ip", "iproute2"),
    ("iptables", "iptables"),
    ("nft", "nftables"),
    ("mount", "mount or util-linux"),
];

/// Fails with a list of everything that would keep the cluster from starting. `nodes` need not be saved yet.
pub fn check(cluster: &Cluster, nodes: &NodeSettings) -> anyhow::Result<()> {
    let mut problems = missing_binaries(cluster);
    if cluster.has_nodes() {
        problems.extend(
            [prerequisites(), kernel_problems(&cluster.dir), host_files(cluster, nodes), port_problems(cluster)]
                .concat(),
        );
        problems.extend(cluster.dual_stack.then(ipv6_problem).flatten());
    }
    fail_on_problems(&problems)
}

fn fail_on_problems(problems: &[String]) -> anyhow::Result<()> {
    ensure!(problems.is_empty(), "preflight checks failed:\n  - {}", problems.join("\n  - "));
    Ok(())
}

fn missing_binaries(cluster: &Cluster) -> Vec<String> {
    let mut own = Vec::from_iter(units::all(cluster).into_iter().map(|unit| unit.program));
    own.extend(cluster.has_nodes().then(|| cluster.bin.join("pause")));
    own.retain(|program| program.starts_with(&cluster.bin) && !program.is_file());
    own.sort();
    own.dedup();
    let missing = own.iter().map(|program| format!("{} is missing: reinstall Coxswain", program.display()));
    let lacks_etcd = cluster.store == Store::Etcd && host::which("etcd").is_none();
    missing.chain(lacks_etcd.then(|| "etcd is missing: install the package etcd-server".to_owned())).collect()
}

fn prerequisites() -> Vec<String> {
    let mut problems = Vec::new();
    if !host::is_root() {
        problems.push("nodes need root: use sudo, or pass --control-plane-only".to_owned());
    }
    let mut missing = Vec::from_iter(PROGRAMS.into_iter().filter(|(program, _)| host::which(program).is_none()));
    missing.dedup_by_key(|(_, package)| *package);
    problems.extend(
        missing.iter().map(|(program, package)| format!("{program} is missing: install the package {package}")),
    );
    if host_setup::cni::find_plugin_dir().is_none() {
        let (plugins, dirs) = (host_setup::cni::REQUIRED_PLUGINS.join(", "), host_setup::cni::STANDARD_DIRS.join(", "));
        problems.push(format!(
            "the CNI plugins ({plugins}) are in none of {dirs}: install the package containernetworking-plugins"
        ));
    }
    problems
}

fn kernel_problems(dir: &Path) -> Vec<String> {
    let mut problems = Vec::new();
    if !host::is_root() {
        return problems;
    }
    let has_overlay = || std::fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("\toverlay\n"));
    let has_bridge_filter = || Path::new("/proc/sys/net/bridge").exists();
    for (module, is_loaded) in [("overlay", has_overlay()), ("br_netfilter", has_bridge_filter())] {
        if !is_loaded && let Err(error) = host::run("modprobe", &[module]) {
            problems.push(format!("the kernel module {module} is not loaded ({error:#}): install kmod and the module"));
        }
    }
    let is_writable = |file: &str| nix::unistd::access(file, nix::unistd::AccessFlags::W_OK).is_ok();
    if !["/sys/fs/cgroup/cgroup.procs", "/sys/fs/cgroup/memory/cgroup.procs"].into_iter().any(is_writable) {
        problems
            .push("cgroups are not writable: mount them at /sys/fs/cgroup (a container must be privileged)".to_owned());
    }
    use nix::sys::statfs::{NFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, statfs};
    let filesystem = dir.ancestors().find_map(|dir| statfs(dir).ok());
    if filesystem.is_some_and(|found| [NFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC].contains(&found.filesystem_type())) {
        let dir = dir.display();
        problems
            .push(format!("{dir} is on overlayfs or NFS, which cannot hold containers: use a --dir on a local disk"));
    }
    problems
}

fn ipv6_problem() -> Option<String> {
    if !Path::new(network::IPV6_SETTINGS).exists() {
        return Some("the kernel has no IPv6: enable it, or create a cluster without --dual-stack".to_owned());
    }
    let error = host::run("ip6tables", &["-w", "-t", "nat", "-S", "POSTROUTING"]).err().filter(|_| host::is_root())?;
    Some(format!("--dual-stack needs IPv6 NAT ({error:#}): install ip6tables and its kernel modules"))
}

fn host_files(cluster: &Cluster, nodes: &NodeSettings) -> Vec<String> {
    let (settings, own) = (&cluster.settings, data_dir::entries(&cluster.dir));
    let all = settings.mounts.iter().chain(nodes.nodes.values().flat_map(|node| &node.mounts));
    let mounts = all.clone().map(|mount| ("mount source", &mount.source));
    let authorities = settings.registries.values().filter_map(|registry| Some(("caFile", registry.ca_file.as_ref()?)));
    let sources = mounts.chain(authorities).filter_map(|(what, path)| match path.canonicalize() {
        Err(error) => Some(format!("{what} {}: {error}: create it, or correct the path", path.display())),
        Ok(real) => own.iter().any(|entry| real.starts_with(entry)).then(|| {
            format!("{what} {} is inside the cluster's data, which `down --wipe` deletes: move it", path.display())
        }),
    });
    // Deleting a PersistentVolume would delete the host's files there.
    let targets = all.map(|mount| &mount.target);
    let inside = targets.filter(|target| **target == cluster.dir || own.iter().any(|entry| target.starts_with(entry)));
    let inside =
        inside.map(|target| format!("mount target {} is the cluster's own: use a path below /mnt", target.display()));
    sources.chain(inside).collect()
}

fn port_problems(cluster: &Cluster) -> Vec<String> {
    let stopped =
        cluster.nodes().into_iter().filter(|node| unit::running(cluster, &node.unit_name("port-forward")).is_none());
    let ports = stopped.flat_map(|node| forward::published_ports(cluster, &node));
    ports.filter_map(|port| Some(bind_problem(port.host, port.protocol)? + ", or choose another --port")).collect()
}

/// Fails if the host cannot listen on a port.
pub fn check_port(port: &Port) -> anyhow::Result<()> {
    bind_problem(port.host, port.protocol).map_or(Ok(()), |problem| bail!("{problem}, or choose another port"))
}

fn bind_problem(address: SocketAddr, protocol: Protocol) -> Option<String> {
    let error = match protocol {
        Protocol::Tcp => TcpListener::bind(address).err()?,
        Protocol::Udp => UdpSocket::bind(address).err()?,
    };
    let port = address.port();
    Some(match error.kind() {
        ErrorKind::AddrInUse => {
            format!("port {address}/{protocol} is in use: stop the process that `ss -lntup sport = :{port}` shows")
        }
        _ => format!("cannot listen on {address}/{protocol} ({error}): use an address of this host"),
    })
}

/// Fails if another process listens on a port of the stopped control plane. The bridge must exist.
pub fn check_control_plane_ports(cluster: &Cluster) -> anyhow::Result<()> {
    let mut ports = cluster.ports();
    let tcp = ports.all_mut().map(|port| *port).chain(ADDON_PORTS).map(|port| (port, Protocol::Tcp));
    let taken = tcp
        .chain([(53, Protocol::Udp)])
        .filter_map(|(port, protocol)| bind_problem((cluster.address(), port).into(), protocol));
    fail_on_problems(&Vec::from_iter(taken.map(|problem| problem + ", or bind it to a specific address")))
}

/// Checks an existing cluster's subnets against routes that the host has gained since the cluster was created.
pub fn check_routes(cluster: &Cluster) -> anyhow::Result<()> {
    let routes = network::foreign_routes(cluster)?;
    for own in [cluster.subnet(), cluster.pod_cidr()] {
        match subnets::find_overlap(own, &routes) {
            Some(UsedNetwork { net, by }) if own.contains(net) => {
                bail!("the cluster's subnet {own} overlaps {net} ({by}); remove that network, or create a new cluster")
            }
            Some(UsedNetwork { net, by }) => {
                eprintln!("warning: the cluster's subnet {own} hides part of {net} ({by})")
            }
            None => {}
        }
    }
    Ok(())
}

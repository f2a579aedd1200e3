//! Removes what containers leave behind when their runtime does not clean up: processes, shims and their sockets,
//! and cgroups. They are found only through the cluster's directory and its nodes' cgroups, so nothing else is
//! affected.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use sha2::{Digest, Sha256};

use crate::cluster::{Cluster, Node};
use crate::{node_cgroup, process};

/// The time between SIGTERM and SIGKILL for processes that remain after the pods were stopped, or that are wiped.
const SIGTERM_GRACE: Duration = Duration::from_millis(500);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const DAEMONS: [&str; 9] = [
    "containerd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-dns",
    "kube-metrics",
    "kube-podnet",
    "kube-proxy",
    "kube-scheduler",
    "kubelet",
];
const SHIM_SOCKETS: &str = "/run/containerd/s/";

/// Kills every process of the nodes' pods.
pub(crate) fn kill_containers(nodes: &[Node]) -> anyhow::Result<()> {
    terminate(nodes, SIGTERM_GRACE).map(drop)
}

/// Whether any container or sandbox of the node is running.
pub(crate) fn has_processes(node: &Node) -> bool {
    cgroup_roots(node).iter().any(|root| !processes(root).is_empty())
}

/// Sends SIGTERM to every process of the nodes' pods, and SIGKILL after `grace`. Returns true if any was killed.
pub(crate) fn terminate(nodes: &[Node], grace: Duration) -> anyhow::Result<bool> {
    let roots: Vec<PathBuf> = nodes.iter().flat_map(cgroup_roots).collect();
    terminate_all(grace, || roots.iter().flat_map(|root| processes(root)).collect())
}

/// Stops daemons of the cluster that were started by hand. They have no PID file, so they are recognized by their
/// flags.
pub(crate) fn stop_stray_daemons(cluster: &Cluster, grace: Duration) -> anyhow::Result<()> {
    // Match only the cluster's own entries, because its directory may also contain the directories of other clusters.
    let own = crate::data_dir::entries(&cluster.dir);
    terminate_all(grace, || all_processes().filter(|pid| is_daemon_of(&arguments(*pid), &own)).collect()).map(drop)
}

fn terminate_all(grace: Duration, find: impl Fn() -> BTreeSet<i32>) -> anyhow::Result<bool> {
    for pid in find() {
        process::signal(pid, Signal::SIGTERM);
    }
    let (started, mut killed) = (Instant::now(), false);
    while !find().is_empty() {
        if started.elapsed() > grace + CLEANUP_TIMEOUT {
            bail!("processes {:?} did not exit after SIGKILL; check for a hung mount", find());
        }
        if started.elapsed() > grace {
            find().into_iter().for_each(|pid| process::signal(pid, Signal::SIGKILL));
            killed = true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(killed)
}

fn arguments(pid: i32) -> Vec<String> {
    let cmdline = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    cmdline.split(|b| *b == 0).map(|arg| String::from_utf8_lossy(arg).into_owned()).collect()
}

/// Returns whether a daemon uses the cluster's files. A separate store may share its certificates, so a store is judged
/// by its data directory alone.
fn is_daemon_of(arguments: &[String], own: &[PathBuf]) -> bool {
    let Some((program, flags)) = arguments.split_first() else { return false };
    let name = Path::new(program).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let value = |flag: &String| {
        let path = Path::new(flag.split_once('=').map_or(flag.as_str(), |(_, value)| value));
        own.iter().any(|entry| path.starts_with(entry))
    };
    if matches!(name, "etcd" | "kube-store") {
        let is_data_dir = |pair: &&[String]| pair[0] == "--data-dir" || pair[1].starts_with("--data-dir=");
        return arguments.windows(2).rfind(is_data_dir).is_some_and(|pair| value(&pair[1]));
    }
    DAEMONS.contains(&name) && flags.iter().any(value)
}

/// Stops the shims of the cluster's containerds, and removes their sockets. That includes the sockets of dead shims,
/// whose names are the hash of containerd's address and the container's ID.
pub(crate) fn kill_shims(cluster: &Cluster, nodes: &[Node]) {
    let own = format!("{}/nodes/", cluster.dir.display());
    let mut sockets: Vec<PathBuf> = nodes.iter().flat_map(|node| known_sockets(&node.dir.join("containerd"))).collect();
    let find = || -> Vec<i32> { all_processes().filter(|pid| is_shim_of(*pid, &own)).collect() };
    for pid in find() {
        sockets.extend(shim_sockets(pid));
        process::signal(pid, Signal::SIGKILL);
    }
    let started = Instant::now();
    while !find().is_empty() && started.elapsed() < CLEANUP_TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
    }
    for socket in sockets {
        let _ = fs::remove_file(socket);
    }
    // The host's first shim creates this directory. It is removed only if it is empty.
    let _ = fs::remove_dir(SHIM_SOCKETS);
}

fn known_sockets(containerd: &Path) -> Vec<PathBuf> {
    let tasks = children(&containerd.join("state/io.containerd.runtime.v2.task/k8s.io"));
    let socket = |task: &PathBuf| Some(shim_socket(containerd, task.file_name()?.to_str()?));
    tasks.iter().filter_map(socket).collect()
}

fn shim_socket(containerd: &Path, id: &str) -> PathBuf {
    let address = containerd.join("containerd.sock/k8s.io").join(id);
    Path::new(SHIM_SOCKETS).join(hex::encode(Sha256::digest(address.as_os_str().as_encoded_bytes())))
}

fn is_shim_of(pid: i32, own: &str) -> bool {
    let mut args = arguments(pid).into_iter();
    args.next().is_some_and(|program| program.contains("containerd-shim")) && args.any(|arg| arg.starts_with(own))
}

/// The paths of the sockets that a shim listens on.
fn shim_sockets(pid: i32) -> Vec<PathBuf> {
    let inodes = process::socket_inodes(pid);
    let table = fs::read_to_string(format!("/proc/{pid}/net/unix")).unwrap_or_default();
    let path = |line: &str| {
        let mut words = line.split_whitespace().skip(6);
        let (inode, path) = (words.next()?, words.next()?);
        (inodes.contains(inode) && path.starts_with(SHIM_SOCKETS)).then(|| PathBuf::from(path))
    };
    table.lines().filter_map(path).collect()
}

fn all_processes() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The node's directory under each cgroup v1 controller, or under the unified hierarchy.
fn cgroup_roots(node: &Node) -> Vec<PathBuf> {
    let mut roots = vec![Path::new("/sys/fs/cgroup").join(&node.cgroup)];
    let controllers = fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten();
    roots.extend(controllers.map(|controller| controller.path().join(&node.cgroup)));
    roots.retain(|root| root.is_dir());
    roots
}

/// The processes in a cgroup and below it, except for a node's daemons.
fn processes(cgroup: &Path) -> Vec<i32> {
    let text = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    let mut pids: Vec<i32> = text.lines().filter_map(|line| line.parse().ok()).collect();
    for child in children(cgroup).into_iter().filter(|child| !child.ends_with(node_cgroup::DAEMONS)) {
        pids.extend(processes(&child));
    }
    pids
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| e.path()).collect()
}

/// Removes the nodes' cgroups, which must be empty of processes.
pub(crate) fn remove_cgroups(nodes: &[Node]) -> anyhow::Result<()> {
    for root in nodes.iter().flat_map(cgroup_roots) {
        remove_cgroup(&root)?;
    }
    Ok(())
}

fn remove_cgroup(cgroup: &Path) -> anyhow::Result<()> {
    for child in children(cgroup) {
        remove_cgroup(&child)?;
    }
    let started = Instant::now();
    loop {
        match fs::remove_dir(cgroup) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            // A process that has just exited stays in its cgroup for a moment.
            Err(_) if started.elapsed() < CLEANUP_TIMEOUT => std::thread::sleep(POLL_INTERVAL),
            Err(error) => return Err(error).with_context(|| format!("cannot remove {}", cgroup.display())),
        }
    }
}

/// The cgroups for a cluster's daemons, in the hierarchies that systemd tracks processes with.
fn session_cgroups(cluster: &Cluster) -> Vec<PathBuf> {
    let is_tracked = cluster.has_nodes() && Path::new("/run/systemd/system").exists();
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"].map(Path::new).into_iter();
    let roots = roots.filter(|root| is_tracked && root.join("cgroup.procs").exists());
    roots.map(|root| root.join(format!("{}-daemons", cluster.bridge()))).collect()
}

/// Moves a daemon out of the caller's systemd session or service, so that it is not killed when that ends.
pub(crate) fn detach_from_session(cluster: &Cluster, pid: i32) {
    for cgroup in session_cgroups(cluster) {
        // If this fails, the daemon works but stays tied to the session.
        let _ = fs::create_dir_all(&cgroup).and_then(|()| fs::write(cgroup.join("cgroup.procs"), pid.to_string()));
    }
}

/// Removes the cgroups of [`detach_from_session`] if they are empty.
pub(crate) fn remove_session_cgroup(cluster: &Cluster) {
    for cgroup in session_cgroups(cluster) {
        let _ = fs::remove_dir(cgroup);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_is_recognized_by_its_flags() {
        let check = |line: &str, expected: bool| {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(is_daemon_of(&arguments, &crate::data_dir::entries("/d/c".as_ref())), expected, "{line}");
        };
        check("/x/kube-store --name=a --data-dir=/d/c/store", true);
        check("kubelet --root-dir /d/c/nodes/node-1", true);
        check("/x/kube-store --data-dir=/d/c2/store", false);
        check("/x/kube-store --name=a/d/c/", false);
        check("tail -f /d/c/log/kubelet.log", false);
        check("/x/kube-store --data-dir=/d/c/other/store", false);
        check("kube-store --data-dir /leases --trusted-ca-file /d/c/pki/etcd/ca.crt", false);
        check("etcd --data-dir /d/c/store", true);
        check("", false);
    }
}

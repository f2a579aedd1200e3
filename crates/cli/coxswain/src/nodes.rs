//! The `coxswain node` commands.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, ensure};

use crate::catalog::Selector;
use crate::cluster::{Cluster, Node};
use crate::config::NodeSettings;
use crate::down::Grace;
use crate::steps::Steps;
use crate::{data_dir, down, namespaces, node_data, node_programs, preflight, start, unit, up};

/// Locks the selected cluster, which must be running with real nodes and an API server.
fn lock_running(selector: &Selector) -> anyhow::Result<(Cluster, File)> {
    lock_if_running(selector, |cluster| unit::running(cluster, "kube-apiserver").is_some())
}

fn lock_if_running(selector: &Selector, is_running: fn(&Cluster) -> bool) -> anyhow::Result<(Cluster, File)> {
    let (cluster, lock) = selector.lock()?;
    let (name, up) = (&cluster.name, cluster.command_hint("up"));
    ensure!(
        cluster.has_nodes(),
        "cluster {name} is control-plane-only; add simulated nodes with `{up} --hollow-nodes N`"
    );
    ensure!(is_running(&cluster), "cluster {name} is not running; start it with `{up}`");
    ensure!(!cluster.is_legacy(), "cluster {name} is running an earlier release; stop it and start it again");
    Ok((cluster, lock))
}

pub fn add(selector: &Selector) -> anyhow::Result<Node> {
    let (mut cluster, _lock) = lock_running(selector)?;
    let node = cluster.add_node()?;
    preflight::check(&cluster, &NodeSettings::load(&cluster.dir)?)?;
    cluster.save()?;
    // A restored record may not list a node whose files are still there.
    let is_new = !node.dir.exists();
    crate::interrupt::with_signal_handlers(|| boot(&cluster, &node))
        .inspect_err(|_| up::warn_on_failure(undo_add(&mut cluster, &node, is_new)))?;
    Ok(node)
}

fn undo_add(cluster: &mut Cluster, node: &Node, is_new: bool) -> anyhow::Result<()> {
    down::stop_pods(&mut Steps::new(1), cluster, std::slice::from_ref(node), Grace::default())?;
    if is_new {
        return delete(cluster, node);
    }
    down::stop_node(cluster, node)?;
    cluster.removed_nodes.insert(node.number());
    cluster.save()
}

pub fn start(selector: &Selector, name: &str) -> anyhow::Result<Node> {
    let (cluster, _lock) = lock_running(selector)?;
    let node = cluster.find_node(name)?;
    preflight::check(&cluster, &NodeSettings::load(&cluster.dir)?)?;
    boot(&cluster, &node)?;
    Ok(node)
}

fn boot(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    start::ensure_certificates(cluster)?;
    start::start_nodes(&mut Steps::new(2), cluster, std::slice::from_ref(node))
}

/// Stops a node, and returns it with the warnings about its pods.
pub fn stop(selector: &Selector, name: &str, grace: Grace) -> anyhow::Result<(Node, Vec<String>)> {
    let (cluster, _lock) = lock_if_running(selector, unit::any_running)?;
    let (node, mut steps) = (cluster.find_node(name)?, Steps::new(2));
    let warnings = down::stop_pods(&mut steps, &cluster, std::slice::from_ref(&node), grace)?;
    steps.step("stop the node", &cluster, &[], || down::stop_node(&cluster, &node))?;
    Ok((node, warnings))
}

/// Stops and deletes a node, and returns it with the warnings about its pods.
pub fn remove(
    selector: &Selector,
    name: &str,
    grace: Grace,
    abandon_volumes: bool,
) -> anyhow::Result<(Node, Vec<String>)> {
    let (mut cluster, _lock) = lock_running(selector)?;
    let node = cluster.find_node(name)?;
    let wipe = cluster.command_hint("down --wipe");
    ensure!(
        cluster.nodes().len() > 1,
        "{name} is the only node; add another first, or delete the cluster with `{wipe}`"
    );
    data_dir::check_unmounted(std::slice::from_ref(&node.dir))?;
    host_volumes::check_stranded(cluster.api(), &node.name, "coxswain", abandon_volumes)?;
    for port in cluster.settings.ports.extract_if(.., |port| port.node == name) {
        eprintln!("warning: host port {} is no longer published, because {name} is being removed", port.host);
    }
    let mut steps = Steps::new(2);
    let warnings = down::stop_pods(&mut steps, &cluster, std::slice::from_ref(&node), grace)?;
    steps.step("delete the node", &cluster.clone(), &[], || delete(&mut cluster, &node))?;
    Ok((node, warnings))
}

/// Deletes a node and its pods. Its files are deleted too, unless they include the data of PersistentVolumes.
fn delete(cluster: &mut Cluster, node: &Node) -> anyhow::Result<()> {
    let (api, name) = (cluster.api()?, &node.name);
    down::stop_node(cluster, node)?;
    let volumes = node_data::volume_paths(cluster, node)?;
    api.delete(&format!("/api/v1/nodes/{name}"))?;
    // The pod garbage collector would do this too, but only after a delay.
    for pod in api.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}"))? {
        let [namespace, pod] = ["namespace", "name"].map(|field| pod["metadata"][field].as_str().unwrap_or_default());
        api.delete(&format!("/api/v1/namespaces/{namespace}/pods/{pod}?gracePeriodSeconds=0"))?;
    }
    // After the rename, a node that reuses the name cannot start from kept or partly deleted files.
    let removed = node.dir.with_extension(jiff::Timestamp::now().strftime("removed-%Y%m%dT%H%M%SZ").to_string());
    if node.dir.exists() {
        std::fs::rename(&node.dir, &removed).with_context(|| format!("failed to rename {}", node.dir.display()))?;
    }
    for file in [format!("kubelet-{name}.conf"), format!("pki/kubelet-{name}.crt"), format!("pki/kubelet-{name}.key")] {
        host_setup::files::remove(cluster.dir.join(file))?;
    }
    cluster.removed_nodes.insert(node.number());
    cluster.save()?;
    let mut settings = NodeSettings::load(&cluster.dir)?;
    settings.nodes.remove(name);
    settings.save(&cluster.dir)?;
    for path in &volumes {
        let path = inspect::escape(&removed.join(path).to_string_lossy());
        eprintln!("Kept the files of {name}, because {path} holds the data of a PersistentVolume.");
    }
    if volumes.is_empty() { data_dir::remove(&removed) } else { Ok(()) }
}

/// Runs a command inside a node, and returns its exit code.
pub fn exec(cluster: &Cluster, name: &str, words: &[OsString]) -> anyhow::Result<ExitCode> {
    let (node, (program, args)) = (cluster.find_node(name)?, words.split_first().context("no command was given")?);
    let mut command = Command::new(program);
    node_programs::set_environment(&node, command.args(args));
    let child = namespaces::spawn_inside(unit::init_pid(cluster, &node)?, &mut command);
    let status = child.with_context(|| format!("failed to run {} in {name}", program.display()))?.wait()?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

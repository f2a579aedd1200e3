//! `coxswain upgrade`: moves a running cluster to another Kubernetes version. Pods keep running.
//!
//! No daemon is ever newer than the API server, and the API server is never newer than the record. So an earlier release
//! refuses the directory until the move back is complete. An interrupted move is finished by repeating the command.

use std::fs;

use anyhow::{Context as _, ensure};
use features::Version;
use jiff::Timestamp;
use version_move::{DAEMONS, DaemonSettings, VersionChange};

use crate::catalog::Selector;
use crate::cluster::{Cluster, format};
use crate::config::NodeSettings;
use crate::steps::Steps;
use crate::unit::{self, Namespaces, START_DEADLINE, Unit};
use crate::{addons, deferred, down, host, interrupt, readiness, units, up};

const API_SERVER: &str = "kube-apiserver";

/// The arguments of `coxswain upgrade`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Kubernetes version to move to: 1.36 or 1.37
    #[arg(id = "kubernetes-version", value_name = "VERSION")]
    version: Version,
    /// Only list what the move could break or lose
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation if the move could break workloads
    #[arg(short, long)]
    yes: bool,
}

/// Checks the move and, unless it is a dry run, runs it. Returns the cluster as it is afterwards.
pub fn run(selector: &Selector, args: &Args) -> anyhow::Result<Cluster> {
    let (cluster, _lock) = selector.lock()?;
    let from = check_running(&cluster)?;
    let settings = settings(&cluster)?;
    settings.check_not_pinned()?;
    let change = (from != args.version).then(|| VersionChange::new(settings, from, args.version));
    if let Some(change) = &change {
        change.check(&cluster.api()?)?.confirm_if_risky(args.yes || args.dry_run)?;
    }
    let moved = at_version(&cluster, args.version)?;
    if args.dry_run || moved == cluster && outdated_units(&cluster).is_empty() {
        return Ok(cluster);
    }
    let result = interrupt::with_signal_handlers(|| switch_version(&moved, from, change.as_ref()));
    if result.is_err() && change.is_some() {
        eprintln!("Returning to Kubernetes {from}.");
        up::warn_on_failure(
            at_version(&cluster, from).and_then(|original| switch_version(&original, args.version, None)),
        );
    }
    result.map(|()| moved)
}

/// Whether a move was interrupted, so that some daemons run at another version than the record's.
pub fn is_unfinished(cluster: &Cluster) -> bool {
    !outdated_units(cluster).is_empty()
        && settings(cluster).is_ok_and(|settings| settings.first_pinned_daemon().is_none())
}

fn at_version(cluster: &Cluster, version: Version) -> anyhow::Result<Cluster> {
    Ok(Cluster { version: Some(format::format_version(version, cluster.has_kubeadm_security())?), ..cluster.clone() })
}

/// Fails unless the cluster is running this release's programs. Returns the API server's version.
fn check_running(cluster: &Cluster) -> anyhow::Result<Version> {
    let (name, up) = (&cluster.name, cluster.command_hint("up"));
    let version = running_version(cluster, API_SERVER).filter(|_| unit::crashed_units(cluster).is_empty());
    let version = version.with_context(|| format!("cluster {name} is not fully running; start it with `{up}`"))?;
    let bin = host::bin_dir()?;
    // The link to a program that has been replaced ends in "(deleted)".
    let is_current = |unit: &Unit| {
        let exe = unit::running(cluster, &unit.name).and_then(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok());
        exe.is_none_or(|exe| unit.program.canonicalize().is_ok_and(|program| program == exe))
    };
    let all = units::all(cluster).into_iter().chain([units::supervisor(cluster)]);
    let mut own = all.filter(|unit| matches!(unit.namespaces, Namespaces::Host) && unit.program.starts_with(&bin));
    ensure!(
        !cluster.is_legacy() && cluster.bin == bin && own.all(|unit| is_current(&unit)),
        "cluster {name} is running another release of Coxswain; run `{}` and `{up}` first",
        cluster.command_hint("down")
    );
    Ok(version)
}

fn settings(cluster: &Cluster) -> anyhow::Result<DaemonSettings> {
    let NodeSettings { nodes, kubelet_config } = NodeSettings::load(&cluster.dir)?;
    let arguments = |daemon: &str| {
        let of_nodes = nodes.values().filter(|_| daemon == "kubelet").flat_map(|node| &node.kubelet_args);
        of_nodes.chain(cluster.settings.extra_args.get(daemon).into_iter().flatten()).cloned().collect()
    };
    Ok(DaemonSettings::new(arguments, kubelet_config.into()))
}

/// Returns the version that a unit was started with, if it is running.
fn running_version(cluster: &Cluster, unit: &str) -> Option<Version> {
    let line = fs::read(format!("/proc/{}/cmdline", unit::running(cluster, unit)?)).ok()?;
    let line = String::from_utf8_lossy(&line);
    Some(version_move::of_arguments(&Vec::from_iter(line.split('\0'))).unwrap_or_default())
}

/// Returns the units that run at another version than the cluster's, or have crashed. Stopped nodes are left out.
fn outdated_units(cluster: &Cluster) -> Vec<Unit> {
    let is_stale = |unit: &Unit| {
        DAEMONS.iter().any(|daemon| unit.program.ends_with(daemon))
            && cluster.pid_file(&unit.name).exists()
            && running_version(cluster, &unit.name) != Some(cluster.kubernetes_version())
    };
    units::all(cluster).into_iter().filter(is_stale).collect()
}

/// Restarts the stale daemons in the order that is safe after version `from`, and saves the record.
fn switch_version(cluster: &Cluster, from: Version, change: Option<&VersionChange>) -> anyhow::Result<()> {
    let mut steps = Steps::new(if cluster.has_nodes() { 4 } else { 2 });
    if cluster.kubernetes_version() > from {
        cluster.save()?;
        restart_api_server(&mut steps, cluster)?;
        restart_other_daemons(&mut steps, cluster)?;
    } else {
        restart_other_daemons(&mut steps, cluster)?;
        // Objects may have been created since the first check.
        change.map(|change| change.check(&cluster.api()?)?.check_losses()).transpose()?;
        restart_api_server(&mut steps, cluster)?;
        cluster.save()?;
    }
    if cluster.has_nodes() {
        steps.step_with_progress("apply the add-ons", cluster, &[], |progress| {
            let warning =
                deferred::write_or_defer(cluster, "the add-ons", |api| addons::apply_built_ins(api, cluster))?;
            warning.into_iter().for_each(|warning| progress.warn(warning));
            Ok(())
        })?;
    }
    Ok(())
}

/// Restarts the stale units that match, and returns their names.
fn restart(cluster: &Cluster, matches: impl Fn(&Unit) -> bool) -> anyhow::Result<Vec<String>> {
    let units = Vec::from_iter(outdated_units(cluster).into_iter().filter(matches));
    let names = Vec::from_iter(units.iter().map(|unit| unit.name.clone()));
    down::stop_units(cluster, |name| names.iter().any(|stale| stale == name));
    units.iter().try_for_each(|unit| unit.ensure_running(cluster).map(drop))?;
    Ok(names)
}

fn restart_api_server(steps: &mut Steps, cluster: &Cluster) -> anyhow::Result<()> {
    steps.step("restart kube-apiserver", cluster, &[API_SERVER.to_owned()], || {
        restart(cluster, |unit| unit.name == API_SERVER)?;
        let api = cluster.api()?;
        units::apiserver(cluster).wait(cluster, START_DEADLINE, || api.get("/readyz").is_ok())
    })
}

fn restart_other_daemons(steps: &mut Steps, cluster: &Cluster) -> anyhow::Result<()> {
    let ports = cluster.ports();
    let daemons =
        [(units::controller_manager(cluster), ports.controller_manager), (units::scheduler(cluster), ports.scheduler)];
    let names = daemons.each_ref().map(|(unit, _)| unit.name.clone());
    steps.step("restart controllers and scheduler", cluster, &names, || {
        let restarted = restart(cluster, |unit| names.contains(&unit.name))?;
        let mut restarted = daemons.iter().filter(|(unit, _)| restarted.contains(&unit.name));
        restarted.try_for_each(|(unit, port)| {
            unit.wait(cluster, START_DEADLINE, || unit::listens(cluster, &unit.name, *port))
        })
    })?;
    if !cluster.has_nodes() {
        return Ok(());
    }
    let nodes = cluster.nodes();
    let kubelets = Vec::from_iter(nodes.iter().map(|node| node.unit_name("kubelet")));
    let step = steps.step_with_progress("restart the kubelets and kube-proxy", cluster, &kubelets, |progress| {
        let started = Timestamp::now();
        let restarted = restart(cluster, |unit| matches!(unit.namespaces, Namespaces::Node(_)))?;
        for node in nodes.iter().filter(|node| restarted.contains(&node.unit_name("kubelet"))) {
            if let Err(refused) = readiness::wait_for_node(cluster, node, Some(started))? {
                progress
                    .warn(format!("{} cannot become Ready until admission accepts its writes: {refused}", node.name));
            }
        }
        Ok(())
    });
    step.map(drop)
}

//! `coxswain down`: stops a cluster and leaves nothing on the host but its data.

use std::path::Path;
use std::time::Duration;

use crate::catalog::{self, Catalog};
use crate::cluster::{Cluster, MAX_NODES, Node};
use crate::reservation::Reservations;
use crate::steps::Steps;
use crate::{cleanup, cni_results, data_dir, image_cache, network, shutdown, unit, units, volumes};

/// How long a daemon has between SIGTERM and SIGKILL.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// How long pods have to stop. The default is each pod's own grace period.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Grace {
    /// Seconds that each pod has for its preStop hooks and to exit. 0 kills pods at once [default: the pod's
    /// terminationGracePeriodSeconds]
    #[arg(long, value_name = "SECONDS")]
    grace_period: Option<u32>,
}

/// Stops the cluster in a directory, and deletes its data if `wipe` is set. Returns the warnings about hooks,
/// containers and snapshots, or `None` if there is no cluster.
///
/// With `wipe`, it waits for pods only if `grace` is set.
pub fn run(dir: &Path, wipe: bool, grace: Grace) -> anyhow::Result<Option<Vec<String>>> {
    let lock = Cluster::load(dir)?.map(|_| Cluster::lock(dir)).transpose()?;
    let Some((cluster, _lock)) = Cluster::load(dir)?.zip(lock) else {
        eprintln!("{}", catalog::not_found(dir));
        return Ok(None);
    };
    if wipe {
        volumes::check_wipe(&cluster)?;
    }
    data_dir::restrict_permissions(&cluster).unwrap_or_else(|error| eprintln!("warning: {error:#}"));
    // A mount point makes the wipe fail, and the data then stays.
    let discards_data =
        wipe && (cluster.is_legacy() || data_dir::check_unmounted(&data_dir::entries(&cluster.dir)).is_ok());
    let waits = cluster.has_nodes() && (!discards_data || grace.grace_period.is_some());
    let mut steps = Steps::new(1 + usize::from(waits) + usize::from(wipe));
    let mut warnings = if waits { stop_all_pods(&mut steps, &cluster, grace)? } else { Vec::new() };
    if !discards_data && let Err(error) = save_lease_store(&cluster) {
        let warning = format!("failed to save the Lease store, so the directory is not a complete backup: {error:#}");
        eprintln!("warning: {warning}");
        warnings.push(warning);
    }
    steps.step("stop the cluster", &cluster, &[], || stop(&cluster))?;
    if wipe {
        steps.step("delete the cluster's data", &cluster, &[], || delete(&cluster))?;
        if cluster.dir.exists() {
            let reason =
                if cluster.created_dir { "it contains other files" } else { "`coxswain up` did not create it" };
            eprintln!("Kept the directory {}, because {reason}.", cluster.dir.display());
        }
    }
    Ok(Some(warnings))
}

/// Saves any outside Lease store into the directory, which serves as the cluster's backup. The store may be reachable
/// only through the cluster's network.
fn save_lease_store(cluster: &Cluster) -> anyhow::Result<()> {
    let Some(extra) = cluster.settings.extra_args.get("kube-apiserver") else { return Ok(()) };
    let own = units::apiserver(cluster).args.into_iter().map(|arg| arg.to_string_lossy().into_owned());
    let file = cluster.dir.join(data_dir::LEASE_SNAPSHOT);
    if host_setup::lease_override::save_lease_snapshot(&Vec::from_iter(own.chain(extra.iter().cloned())), &file)? {
        eprintln!("Saved the Lease store to {}.", file.display());
    }
    Ok(())
}

/// The step that stops the pods of some nodes. Returns its warnings.
///
/// The API server, DNS and the pod network keep running, because hooks and exiting containers may need them.
pub(crate) fn stop_pods(
    steps: &mut Steps,
    cluster: &Cluster,
    nodes: &[Node],
    grace: Grace,
) -> anyhow::Result<Vec<String>> {
    let ((), warnings) = steps.step_with_progress("stop the pods", cluster, &[], |progress| {
        stop_units(cluster, |name| nodes.iter().any(|node| name == node.unit_name("kubelet")));
        shutdown::stop_pods(cluster, nodes, grace.grace_period, progress)
    })?;
    Ok(warnings)
}

/// Like [`stop_pods`], for a cluster that is about to stop.
pub(crate) fn stop_all_pods(steps: &mut Steps, cluster: &Cluster, grace: Grace) -> anyhow::Result<Vec<String>> {
    stop_units(cluster, |name| name == unit::SUPERVISOR);
    // During a long grace period, the controllers would evict the pods of nodes without a kubelet.
    stop_units(cluster, |name| name == "kube-controller-manager");
    stop_pods(steps, cluster, &nodes_to_clean_up(cluster), grace)
}

fn has_pods(cluster: &Cluster) -> bool {
    nodes_to_clean_up(cluster).iter().any(cleanup::has_processes)
}

/// Like [`stop`], but first gives any running pods their grace periods.
pub(crate) fn stop_gracefully(cluster: &Cluster) -> anyhow::Result<()> {
    if has_pods(cluster) {
        stop_all_pods(&mut Steps::new(1), cluster, Grace::default())?;
    }
    stop(cluster)
}

/// Stops the units whose names match, and waits until they have exited.
pub(crate) fn stop_units(cluster: &Cluster, matches: impl Fn(&str) -> bool) {
    let names = Vec::from_iter(unit::units_with_pid_file(cluster).into_iter().filter(|name| matches(name)));
    unit::stop(cluster, &names, STOP_DEADLINE);
}

/// Whether a unit must outlive the node's containers.
fn is_container_runtime_unit(name: &str) -> bool {
    name.ends_with(".containerd") || name.ends_with(".init")
}

/// False for a copy of another cluster's directory, whose bridge and cgroups belong to the original.
fn owns_host_resources(cluster: &Cluster) -> bool {
    cluster.has_nodes() && Reservations::default().owner(cluster.index).is_none_or(|owner| owner == cluster.dir)
}

fn nodes_to_clean_up(cluster: &Cluster) -> Vec<Node> {
    let count = if owns_host_resources(cluster) { MAX_NODES } else { 0 };
    (1..=count).map(|number| cluster.node(number)).collect()
}

/// Stops all processes of the cluster without waiting for pods, and removes its cgroups and network.
pub(crate) fn stop(cluster: &Cluster) -> anyhow::Result<()> {
    let is_store = |name: &str| name == "etcd" || name.starts_with("kube-store");
    let nodes = nodes_to_clean_up(cluster);
    stop_units(cluster, |name| name == unit::SUPERVISOR);
    // Leaders release their Leases when they stop, which needs the API server and the store.
    stop_units(cluster, |name| !is_container_runtime_unit(name) && !is_store(name) && name != "kube-apiserver");
    stop_units(cluster, |name| name == "kube-apiserver");
    stop_units(cluster, is_store);
    cleanup::kill_containers(&nodes)?;
    image_cache::save_pulls(cluster);
    image_cache::detach(cluster);
    stop_units(cluster, |name| name.ends_with(".containerd"));
    stop_units(cluster, |_| true);
    cleanup::stop_stray_daemons(cluster, STOP_DEADLINE)?;
    if cluster.is_legacy() {
        cleanup::kill_shims(cluster, &nodes);
        cleanup::kill_containers(&nodes)?;
        host_setup::system::unmount_below(&cluster.dir.join("nodes"))?;
        cni_results::remove(Path::new(cni_results::DIRECTORY), &cluster.dir)?;
    }
    release_host(cluster)
}

/// Like [`stop`], but kills every process at once. This is for a cluster whose data is about to be discarded.
pub(crate) fn kill(cluster: &Cluster) -> anyhow::Result<()> {
    stop_units(cluster, |name| name == unit::SUPERVISOR);
    image_cache::save_pulls(cluster);
    unit::stop(cluster, &unit::units_with_pid_file(cluster), Duration::ZERO);
    stop(cluster)
}

/// Removes the cgroups and the network of a cluster whose daemons have exited.
pub(crate) fn release_host(cluster: &Cluster) -> anyhow::Result<()> {
    if !owns_host_resources(cluster) {
        return Ok(());
    }
    cleanup::remove_cgroups(&nodes_to_clean_up(cluster))?;
    cleanup::remove_session_cgroup(cluster);
    network::remove(cluster)
}

/// Stops one node without waiting for pods, and disconnects it.
pub(crate) fn stop_node(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let is_own = |name: &str| name.starts_with(&node.unit_name(""));
    stop_units(cluster, |name| is_own(name) && !is_container_runtime_unit(name));
    cleanup::kill_containers(std::slice::from_ref(node))?;
    stop_units(cluster, |name| name == node.unit_name("containerd"));
    stop_units(cluster, is_own);
    cleanup::remove_cgroups(std::slice::from_ref(node))?;
    network::remove_node(node)?;
    network::route_pod_subnet(cluster)
}

/// Deletes a stopped cluster's data, name and reservation.
pub(crate) fn delete(cluster: &Cluster) -> anyhow::Result<()> {
    data_dir::wipe(cluster)?;
    if cluster.has_nodes() {
        let _lock = crate::host::lock_host()?;
        Reservations::default().release(cluster);
    }
    if let Ok(catalog) = Catalog::open() {
        catalog.unregister(cluster);
    }
    Ok(())
}

//! `coxswain down`: stops a cluster and leaves nothing on the host but its data.

use std::path::Path;
use std::time::Duration;

use crate::catalog::{self, Catalog};
use crate::cluster::{Cluster, MAX_NODES, Node};
use crate::reservation::Reservations;
use crate::steps::Steps;
use crate::{cni_results, data_dir, network, supervisor, sweep, unit};

/// How long a daemon has between SIGTERM and SIGKILL.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// Stops the cluster in a directory, and deletes its data if `wipe` is set. Returns false if there is no cluster.
pub fn run(dir: &Path, wipe: bool) -> anyhow::Result<bool> {
    let lock = Cluster::load(dir)?.map(|_| Cluster::lock(dir)).transpose()?;
    let Some((cluster, _lock)) = Cluster::load(dir)?.zip(lock) else {
        eprintln!("{}", catalog::not_found(dir));
        return Ok(false);
    };
    let mut steps = Steps::new(if wipe { 2 } else { 1 });
    steps.step("stop the cluster", &cluster, &[], || stop(&cluster))?;
    if wipe {
        steps.step("delete the cluster's data", &cluster, &[], || delete(&cluster))?;
        if cluster.dir.exists() {
            let reason =
                if cluster.created_dir { "it contains other files" } else { "`coxswain up` did not create it" };
            eprintln!("Kept the directory {}, because {reason}.", cluster.dir.display());
        }
    }
    Ok(true)
}

/// Stops the units whose names match, and waits until they have exited.
pub(crate) fn stop_units(cluster: &Cluster, matches: impl Fn(&str) -> bool) {
    let names = Vec::from_iter(unit::recorded(cluster).into_iter().filter(|name| matches(name)));
    unit::stop(cluster, &names, STOP_DEADLINE);
}

/// Whether a unit must outlive the node's containers.
fn hosts_containers(name: &str) -> bool {
    name.ends_with(".containerd") || name.ends_with(".init")
}

/// False for a copy of another cluster's directory, whose bridge and cgroups belong to the original.
fn owns_host_resources(cluster: &Cluster) -> bool {
    cluster.has_nodes() && Reservations::default().owner(cluster.index).is_none_or(|owner| owner == cluster.dir)
}

fn possible_nodes(cluster: &Cluster) -> Vec<Node> {
    let count = if owns_host_resources(cluster) { MAX_NODES } else { 0 };
    (1..=count).map(|number| cluster.node(number)).collect()
}

/// Stops all processes of the cluster, and removes its cgroups and network.
pub(crate) fn stop(cluster: &Cluster) -> anyhow::Result<()> {
    let is_store = |name: &str| name == "etcd" || name.starts_with("kube-store");
    let nodes = possible_nodes(cluster);
    stop_units(cluster, |name| name == supervisor::UNIT);
    // Leaders release their Leases when they stop, which needs the API server and the store.
    stop_units(cluster, |name| !hosts_containers(name) && !is_store(name) && name != "kube-apiserver");
    stop_units(cluster, |name| name == "kube-apiserver");
    stop_units(cluster, is_store);
    sweep::containers(&nodes)?;
    stop_units(cluster, |name| name.ends_with(".containerd"));
    stop_units(cluster, |_| true);
    sweep::daemons(cluster, STOP_DEADLINE)?;
    if cluster.is_legacy() {
        sweep::shims(cluster, &nodes);
        sweep::containers(&nodes)?;
        sweep::mounts(&cluster.dir.join("nodes"))?;
        cni_results::remove(Path::new(cni_results::DIRECTORY), &cluster.dir)?;
    }
    release_host(cluster)
}

/// Removes the cgroups and the network of a cluster whose daemons have exited.
pub(crate) fn release_host(cluster: &Cluster) -> anyhow::Result<()> {
    if !owns_host_resources(cluster) {
        return Ok(());
    }
    sweep::cgroups(&possible_nodes(cluster))?;
    sweep::remove_session_cgroup(cluster);
    network::remove(cluster)
}

/// Stops one node and its containers, and disconnects it.
pub(crate) fn stop_node(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let is_own = |name: &str| name.starts_with(&node.unit(""));
    stop_units(cluster, |name| is_own(name) && !hosts_containers(name));
    sweep::containers(std::slice::from_ref(node))?;
    stop_units(cluster, |name| name == node.unit("containerd"));
    stop_units(cluster, is_own);
    sweep::cgroups(std::slice::from_ref(node))?;
    network::remove_node(node)
}

/// Deletes a stopped cluster's data, name and reservation.
pub(crate) fn delete(cluster: &Cluster) -> anyhow::Result<()> {
    data_dir::wipe(cluster)?;
    if cluster.has_nodes() {
        let _lock = crate::reservation::lock_host()?;
        Reservations::default().release(cluster);
    }
    if let Ok(catalog) = Catalog::open() {
        catalog.unregister(cluster);
    }
    Ok(())
}

//! The steps that start a cluster or some of its nodes. Each step starts only what is not running.

use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;

use host_setup::certs;
use jiff::Timestamp;

use crate::cluster::{Cluster, Node, Store};
use crate::config::BuiltIn;
use crate::node_config;
use crate::steps::Steps;
use crate::unit::{self, START_DEADLINE, Unit};
use crate::{
    addons, crun, data_dir, deferred, down, image_cache, images, migrate, network, preflight, readiness, security,
    units,
};

/// This file exists from the first step until the last, so it remains if `up` is interrupted.
const STARTING_MARKER_FILE: &str = "run/starting";

/// The additions that `hack/up` makes to a cluster.
pub struct DevOptions<'a> {
    /// Builds the test images in the given directory.
    pub build_images: &'a dyn Fn(&Path) -> anyhow::Result<()>,
    /// Whether nodes pull those images in place of the real ones.
    pub serve_images: bool,
    /// A directory with further add-on manifests.
    pub addons: &'a Path,
}

/// Whether the last `up` ran all of its steps, and none of its writes is deferred.
pub(crate) fn has_finished(cluster: &Cluster) -> bool {
    !cluster.dir.join(STARTING_MARKER_FILE).exists() && !deferred::is_pending(cluster)
}

/// Starts the whole cluster and waits until it is ready.
pub fn start_cluster(cluster: &mut Cluster, development: Option<&DevOptions<'_>>) -> anyhow::Result<()> {
    let mut steps = Steps::new(if cluster.has_nodes() { 10 } else { 5 });
    data_dir::create_private_dirs(cluster)?;
    host_setup::files::write(&cluster.dir.join(STARTING_MARKER_FILE), "", host_setup::files::PUBLIC_MODE)?;
    steps.step("create certificates", cluster, &[], || ensure_certificates(cluster))?;
    if cluster.has_nodes() {
        with_nodes(&mut steps, cluster, development)?;
    } else {
        start_control_plane(&mut steps, cluster)?;
        let daemons = units::addons(cluster);
        steps.step("wait for the controllers", cluster, &["kube-controller-manager".to_owned()], || {
            ensure_all(cluster, &daemons)?;
            readiness::wait_for_controllers(cluster)
        })?;
    }
    host_setup::files::remove(cluster.dir.join(STARTING_MARKER_FILE))?;
    let (name, seconds) = (&cluster.name, steps.elapsed().as_secs_f64());
    eprintln!("\nCluster {name} is ready after {seconds:.1} s. Its data and logs are in {}.", cluster.dir.display());
    if cluster.has_nodes() && !cluster.has(BuiltIn::Podnet) {
        eprintln!("kube-podnet is disabled, so nodes need a CNI plugin for {} to be Ready.", cluster.pod_cidrs());
    }
    if cluster.has_nodes() && cluster.environment_proxy.https.as_ref().is_some_and(|url| !url.is_empty()) {
        eprintln!("HTTPS_PROXY is set, so kubectl needs {} in NO_PROXY.", cluster.address());
    }
    Ok(())
}

fn with_nodes(steps: &mut Steps, cluster: &mut Cluster, development: Option<&DevOptions<'_>>) -> anyhow::Result<()> {
    let name = if development.is_some() { "build the test images" } else { "build the sandbox image" };
    steps.step(name, cluster, &[], || match development {
        Some(development) => (development.build_images)(&cluster.dir.join("images")),
        None => images::build_pause(cluster),
    })?;
    steps.step("create the network", cluster, &[], || {
        network::ensure_bridge(cluster)?;
        if unit::any_running(cluster) { Ok(()) } else { preflight::check_control_plane_ports(cluster) }
    })?;
    start_control_plane(steps, cluster)?;
    migrate::run(cluster)?;
    steps.step_with_progress("apply the add-ons", cluster, &[], |progress| {
        images::build_dns(cluster)?;
        deferred::clear_pending(cluster)?;
        match deferred::write_or_defer(cluster, "the add-ons", |api| addons::apply_built_ins(api, cluster))? {
            Some(warning) => progress.warn(warning),
            None => addons::apply_extra_manifests(cluster, development.map(|development| development.addons))?,
        }
        ensure_all(cluster, &units::addons(cluster))
    })?;
    start_nodes(steps, cluster, &cluster.nodes())?;
    steps.step("wait for DNS", cluster, &["kube-dns".to_owned()], || {
        // The remaining steps wait for objects whose creation admission control may have refused.
        if deferred::is_pending(cluster) {
            return readiness::wait_for_dns_server(cluster);
        }
        readiness::wait_for_dns(cluster)?;
        readiness::wait_for_controllers(cluster)
    })
}

/// Creates the certificates and kubeconfigs that are missing, and renews those that are due.
pub fn ensure_certificates(cluster: &Cluster) -> anyhow::Result<()> {
    certs::ensure_all(&cluster.cert_dirs(), &cluster.pki_layout(), Timestamp::now()).map(drop)
}

fn names(units: &[Unit]) -> Vec<String> {
    units.iter().map(|unit| unit.name.clone()).collect()
}

fn ensure_all(cluster: &Cluster, units: &[Unit]) -> anyhow::Result<()> {
    units.iter().try_for_each(|unit| unit.ensure_running(cluster).map(drop))
}

fn start_control_plane(steps: &mut Steps, cluster: &Cluster) -> anyhow::Result<()> {
    let listening =
        |(unit, port): (&Unit, u16)| unit.wait(cluster, START_DEADLINE, || unit::listens(cluster, &unit.name, port));
    let accepting = |(unit, port): (&Unit, u16)| {
        // A refused connection costs much less than a search of the socket tables.
        unit.wait(cluster, START_DEADLINE, || TcpStream::connect((cluster.address(), port)).is_ok())?;
        listening((unit, port))
    };
    let (ports, mut stores, apiserver) = (cluster.ports(), units::stores(cluster), units::apiserver(cluster));
    // The directory of a stopped cluster may be a restored copy, and clients may have seen later resource versions.
    if cluster.store != Store::Etcd && data_dir::has_store(cluster) && unit::running(cluster, &apiserver.name).is_none()
    {
        stores = stores.into_iter().map(|store| store.arg("--bump-revision-on-start")).collect();
    }
    steps.step("start the store", cluster, &names(&stores), || {
        ensure_all(cluster, &stores)?;
        stores.iter().zip(ports.store.iter().map(|[client, ..]| *client)).try_for_each(accepting)
    })?;
    steps.step("start kube-apiserver", cluster, std::slice::from_ref(&apiserver.name), || {
        security::write_policies(cluster)?;
        apiserver.ensure_running(cluster)?;
        accepting((&apiserver, ports.apiserver))?;
        let api = cluster.api()?;
        apiserver.wait(cluster, START_DEADLINE, || api.get("/readyz").is_ok())
    })?;
    let rest = [units::controller_manager(cluster), units::scheduler(cluster)];
    steps.step("start controllers and scheduler", cluster, &names(&rest), || {
        ensure_all(cluster, &rest)?;
        rest.iter().zip([ports.controller_manager, ports.scheduler]).try_for_each(listening)
    })
}

fn start_runtime(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    network::ensure_node(cluster, node)?;
    crun::select_if_new(node)?;
    node_config::write(cluster, node)?;
    ensure_all(cluster, &units::node_runtime_units(cluster, node))
}

fn wait_for_runtime(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let accepts_connections = || UnixStream::connect(node.containerd_socket()).is_ok();
    units::containerd(cluster, node).wait(cluster, START_DEADLINE, accepts_connections)
}

/// Starts nodes and waits until they are Ready, in two steps. The control plane must be running.
pub fn start_nodes(steps: &mut Steps, cluster: &Cluster, nodes: &[Node]) -> anyhow::Result<()> {
    let of_all = |component: &str| Vec::from_iter(nodes.iter().map(|node| node.unit_name(component)));
    let booted = Vec::from_iter(nodes.iter().filter(|node| unit::running(cluster, &node.unit_name("init")).is_none()));
    let started = Timestamp::now();
    steps.step("start the nodes", cluster, &of_all("containerd"), || {
        data_dir::create_private_dirs(cluster)?;
        nodes.iter().try_for_each(|node| start_runtime(cluster, node))?;
        nodes.iter().try_for_each(|node| {
            wait_for_runtime(cluster, node)?;
            images::sync(cluster, node)?;
            if !crun::confirm(node)? {
                down::stop_node(cluster, node)?;
                start_runtime(cluster, node)?;
                wait_for_runtime(cluster, node)?;
            }
            image_cache::attach(cluster, node);
            ensure_all(cluster, &units::node_daemons(cluster, node))
        })
    })?;
    let logs = [of_all("kubelet"), of_all("kube-podnet")].concat();
    let name = if cluster.has(BuiltIn::Podnet) { "wait for the nodes to be Ready" } else { "wait for the kubelets" };
    let (pressures, _) = steps.step_with_progress(name, cluster, &logs, |progress| {
        let wait = |node: &Node| {
            let name = &node.name;
            let pressures = match readiness::wait_for_node(cluster, node, booted.contains(&node).then_some(started))? {
                Ok(pressures) => pressures,
                Err(refused) => {
                    progress.warn(format!("{name} cannot become Ready until admission accepts its writes: {refused}"));
                    deferred::mark_pending(cluster)?;
                    return Ok(Vec::new());
                }
            };
            let label = |api: &_| deferred::label_node(api, cluster, node);
            if let Some(warning) = deferred::write_or_defer(cluster, &format!("the labels of {name}"), label)? {
                progress.warn(warning);
            }
            Ok(pressures)
        };
        nodes.iter().map(wait).collect::<anyhow::Result<Vec<_>>>()
    })?;
    for (node, pressures) in nodes.iter().zip(pressures).filter(|(_, pressures)| !pressures.is_empty()) {
        let (name, pressures) = (&node.name, pressures.join(", "));
        eprintln!("warning: {name} reports {pressures}, so pods may stay Pending; see `kubectl describe node {name}`");
    }
    Ok(())
}

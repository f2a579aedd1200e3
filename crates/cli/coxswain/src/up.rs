//! `coxswain up`: decides what the cluster should be, records that, starts it, and undoes the change if it fails.

use std::path::Path;

use anyhow::{anyhow, bail, ensure};
use features::Version;

use crate::catalog::{Catalog, Selector};
use crate::cluster::{Cluster, Store, format};
use crate::config::{BuiltIn, Config, File, Mount, NodeSettings, Proxy, UpArgs};
use crate::ports::Ports;
use crate::reservation::Reservations;
pub use crate::start::DevOptions;
use crate::switches::{AddonSwitches, RequestedSwitches};
use crate::{
    addons, data_dir, deferred, down, host, interrupt, names, network, preflight, publish, security, snapshot, start,
    unit, units, volumes,
};

/// The settings that are saved beside the cluster's record.
struct Extras {
    switches: AddonSwitches,
    nodes: NodeSettings,
}

impl Extras {
    fn load(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self { switches: AddonSwitches::load(dir), nodes: NodeSettings::load(dir)? })
    }

    fn save(&self, dir: &Path) -> anyhow::Result<()> {
        self.switches.save(dir).and(self.nodes.save(dir))
    }
}

/// Creates or resumes the selected cluster, and returns when it is ready.
///
/// If this fails, a new cluster is deleted, and a cluster that was stopped is stopped again with its old settings.
pub fn run(selector: &Selector, flags: &UpArgs, development: Option<&DevOptions<'_>>) -> anyhow::Result<Cluster> {
    let requested = &flags.requested_switches();
    let mut file = flags.config.as_deref().map(File::read).transpose()?;
    let selector = &select_cluster(selector, file.as_ref())?;
    let dir = selector.directory()?;
    let lock = Cluster::load(&dir)?.map(|_| Cluster::lock(&dir)).transpose()?;
    let previous = Cluster::load(&dir)?.map(finish_interrupted_reset).transpose()?;
    if file.is_none() && previous.is_none() {
        file = UpArgs::default_file().as_deref().map(File::read).transpose()?;
    }
    let base = file.as_ref().map(|file| &file.config).or(previous.as_ref().map(|cluster| &cluster.settings));
    let config = flags.apply(base.cloned().unwrap_or_default())?;
    for port in file.iter().flat_map(|file| &file.config.ports).filter(|port| !config.ports.contains(port)) {
        eprintln!("warning: --port replaces the file's ports; to keep this one, add --port {port}");
    }
    let kubeadm_security = requested.kubeadm_security.or(file.as_ref().and_then(|file| file.switches.kubeadm_security));
    let in_file = |file: &File| file.switches.kubernetes_version.or(file.image_version.filter(|_| previous.is_none()));
    let version = requested.kubernetes_version.or(file.as_ref().and_then(in_file));
    let mut cluster =
        desired_cluster(previous.as_ref(), &cluster_name(selector, &dir), &dir, config, kubeadm_security, version)?;
    if selector.name.is_none() && file.iter().flat_map(|file| &file.name).any(|name| *name != cluster.name) {
        eprintln!("warning: cannot honor name: the cluster in {} is named {}", dir.display(), cluster.name);
    }
    let extras = &desired_extra_settings(&cluster, previous.as_ref(), requested, file)?;
    let is_kind_volumes = |mount: &Mount| mount.target == Path::new(volumes::KIND_VOLUMES_DIR);
    if previous.is_none() && volumes::kind_mounts(&cluster, &extras.nodes).any(is_kind_volumes) {
        cluster.volumes = Some(volumes::KIND_VOLUMES_DIR.into());
    }
    cluster.test_registry = development.is_some_and(|development| development.serve_images);
    if cluster.is_legacy() || !unit::any_running(&cluster) {
        (cluster.bin, cluster.environment_proxy) = (host::bin_dir()?, Proxy::from_environment());
    }
    security::check_extra_args(&cluster)?;
    data_dir::check_path(&dir, cluster.has_nodes())?;
    preflight::check(&cluster, &extras.nodes)?;
    let _lock = interrupt::with_signal_handlers(|| match &previous {
        Some(previous) => resume(&mut cluster, previous, extras, development).map(|()| lock),
        None => create(&mut cluster, extras, development).map(Some),
    })?;
    security::check_secrets(&cluster);
    if flags.no_restart || cluster.is_legacy() {
        down::stop_units(&cluster, |name| name == unit::SUPERVISOR);
    } else {
        units::supervisor(&cluster).ensure_running(&cluster)?;
    }
    Ok(cluster)
}

fn finish_interrupted_reset(cluster: Cluster) -> anyhow::Result<Cluster> {
    if !snapshot::is_resetting(&cluster) {
        return Ok(cluster);
    }
    eprintln!("Finishing the interrupted reset of cluster {}.", cluster.name);
    down::kill(&cluster)?;
    snapshot::finish_reset(&cluster).inspect(|restored| warn_on_failure(snapshot::clean_up(restored)))
}

/// Starts a cluster that the caller has locked and stopped, with the settings and the proxy of its last start.
pub(crate) fn start_again(previous: &Cluster, is_supervised: bool) -> anyhow::Result<()> {
    let (mut cluster, extras) = (Cluster { bin: host::bin_dir()?, ..previous.clone() }, Extras::load(&previous.dir)?);
    interrupt::with_signal_handlers(|| resume(&mut cluster, previous, &extras, None))?;
    if is_supervised {
        units::supervisor(&cluster).ensure_running(&cluster)?;
    }
    Ok(())
}

/// Selects the cluster that a kind config names, unless a flag selects one.
fn select_cluster(selector: &Selector, file: Option<&File>) -> anyhow::Result<Selector> {
    let (Selector { name: None, dir: None }, Some(name)) = (selector, file.and_then(|file| file.name.as_ref())) else {
        return Ok(selector.clone());
    };
    let valid = names::parse_name(name).map_err(|rule| anyhow!("invalid name {name:?}: pass --name, or {rule}"))?;
    Ok(Selector { name: Some(valid), dir: None })
}

/// Applies the file and then the flags to the saved extras, or to the defaults of a new cluster.
fn desired_extra_settings(
    cluster: &Cluster,
    previous: Option<&Cluster>,
    requested: &RequestedSwitches,
    file: Option<File>,
) -> anyhow::Result<Extras> {
    let has_other_cni = !cluster.has(BuiltIn::Podnet);
    let switches = AddonSwitches { dns_pods: has_other_cni, ..AddonSwitches::default() };
    let mut extras = match previous {
        Some(_) => Extras::load(&cluster.dir)?,
        None => Extras { switches, nodes: NodeSettings::default() },
    };
    extras.switches.load_balancer |= has_other_cni && previous.is_none_or(|previous| previous.has(BuiltIn::Podnet));
    if let Some(file) = file {
        let described = file.nodes.nodes.len();
        ensure!(described <= cluster.nodes().len(), "the file describes {described} nodes; omit --nodes");
        file.nodes.nodes.keys().try_for_each(|name| cluster.find_node(name).map(drop))?;
        extras = Extras { switches: extras.switches.with(&file.switches), nodes: file.nodes };
    }
    extras.switches = extras.switches.with(requested);
    ensure!(cluster.has_nodes() || !extras.switches.ingress, "--ingress needs nodes; omit --control-plane-only");
    Ok(extras)
}

fn cluster_name(selector: &Selector, dir: &Path) -> String {
    match selector {
        Selector { name: Some(name), .. } => name.clone(),
        Selector { dir: Some(_), .. } => names::name_for(dir),
        _ => names::DEFAULT_NAME.to_owned(),
    }
}

/// Computes the record that `config` asks for. Fails if that would change something that is fixed at creation.
fn desired_cluster(
    previous: Option<&Cluster>,
    name: &str,
    dir: &Path,
    mut config: Config,
    kubeadm_security: Option<bool>,
    version: Option<Version>,
) -> anyhow::Result<Cluster> {
    let store = config.store.take().and_then(|store| store.parse::<Store>().ok());
    let (node_subnet, pod_subnet) = (config.node_subnet.take(), config.pod_subnet.take());
    let (control_plane_only, nodes) = (config.control_plane_only.take(), config.nodes.take());
    let dual_stack = config.dual_stack.take();
    // The other daemons must not be newer than the API server.
    let pinned = config.extra_args.get("kube-apiserver").and_then(|args| version_move::of_arguments(args));
    let new_format =
        format::format_version(version.or(pinned).unwrap_or(Version::LATEST), kubeadm_security == Some(true))?;
    let mut cluster = previous.cloned().unwrap_or_else(|| Cluster {
        version: Some(new_format),
        name: name.to_owned(),
        nodes: (control_plane_only != Some(true)).into(),
        store: store.unwrap_or_default(),
        node_subnet,
        pod_subnet,
        dual_stack: dual_stack.unwrap_or_default(),
        dir: dir.to_owned(),
        ..Cluster::default()
    });
    cluster.volumes = Some(cluster.volumes());
    let name = cluster.name.clone();
    let hollow_nodes = config.hollow_nodes.take().unwrap_or(cluster.hollow_nodes);
    let impossible = [
        ("change --store", store.is_some_and(|store| store != cluster.store)),
        ("change --control-plane-only", control_plane_only == Some(cluster.has_nodes())),
        ("change --node-subnet", node_subnet.is_some_and(|net| net != cluster.subnet())),
        ("change --pod-subnet", pod_subnet.is_some_and(|net| net != cluster.pod_cidr())),
        ("change --dual-stack", dual_stack == Some(!cluster.dual_stack)),
        ("change --kubeadm-security", kubeadm_security == Some(!cluster.has_kubeadm_security())),
        ("lower --hollow-nodes", hollow_nodes < cluster.hollow_nodes),
    ];
    if let Some((change, _)) = impossible.into_iter().find(|(_, is_requested)| *is_requested) {
        let wipe = cluster.command_hint("down --wipe");
        bail!("cannot {change} of the existing cluster {name}; use another --name, or delete it with `{wipe}`");
    }
    if let Some(other) = version.filter(|version| *version != cluster.kubernetes_version()) {
        let (current, upgrade) = (cluster.kubernetes_version(), cluster.command_hint(&format!("upgrade {other}")));
        bail!("cluster {name} is at Kubernetes {current}; start it with that version, then move it with `{upgrade}`");
    }
    if cluster.has_nodes() {
        ensure!(hollow_nodes == 0, "--hollow-nodes needs a cluster that was created with --control-plane-only");
    } else {
        let needs_nodes = nodes.is_some() || !config.ports.is_empty() || !config.mounts.is_empty();
        ensure!(!needs_nodes, "a control-plane-only cluster cannot have nodes, ports or mounts; remove those settings");
    }
    let current = cluster.nodes().len();
    let wanted = nodes.map_or(current, usize::from);
    ensure!(
        wanted >= current,
        "cluster {name} has {current} nodes; remove one with `{}`",
        cluster.command_hint("node remove NODE")
    );
    (current..wanted).try_for_each(|_| cluster.add_node().map(drop))?;
    config.ports.iter().try_for_each(|port| cluster.find_node(&port.node).map(drop))?;
    Ok(Cluster { settings: config, hollow_nodes, ..cluster })
}

/// Creates and starts a new cluster, and returns its lock.
fn create(
    cluster: &mut Cluster,
    extras: &Extras,
    development: Option<&DevOptions<'_>>,
) -> anyhow::Result<std::fs::File> {
    if let Ok(catalog) = Catalog::open() {
        catalog.check_unused(&cluster.name, &cluster.dir)?;
    }
    data_dir::check_unused(&cluster.dir)?;
    let created = data_dir::create(&cluster.dir)?;
    cluster.created_dir = !created.is_empty();
    let lock = Cluster::lock(&cluster.dir)?;
    ensure!(Cluster::load(&cluster.dir)?.is_none(), "another command has just created this cluster; run `up` again");
    eprintln!("Cluster {} does not exist, so it is being created.", cluster.name);
    // The key is written before the record, so that no cluster exists without it.
    let allocated = security::create_key(cluster)
        .and_then(|()| if cluster.has_nodes() { Reservations::default().allocate(cluster) } else { Ok(()) });
    let was_allocated = allocated.is_ok();
    let Err(error) = allocated.and_then(|()| cold_start(cluster, extras, development)) else { return Ok(lock) };
    warn_on_failure(if was_allocated { down::stop(cluster) } else { Ok(()) }.and_then(|()| down::delete(cluster)));
    for dir in created {
        let _ = std::fs::remove_dir(dir);
    }
    Err(error)
}

fn resume(
    cluster: &mut Cluster,
    previous: &Cluster,
    extras: &Extras,
    development: Option<&DevOptions<'_>>,
) -> anyhow::Result<()> {
    data_dir::restrict_permissions(cluster)?;
    security::check_key(cluster)?;
    if cluster.has_nodes() {
        data_dir::check_store(cluster)?;
        for path in cluster.legacy_host_paths.iter().filter(|path| !path.exists()) {
            eprintln!(
                "warning: the host's {} is missing, so volumes at that path will not have its data",
                path.display()
            );
        }
        Reservations::default().reserve_existing(cluster)?;
    }
    let (is_running, name, saved) = (unit::any_running(previous), &previous.name, Extras::load(&cluster.dir)?);
    if is_running {
        check_live_change(previous, &saved, cluster, extras)?;
    }
    if is_running && !previous.is_legacy() {
        return update_running_cluster(cluster, previous, extras, development);
    }
    if is_running && unit::crashed_units(previous).is_empty() && cluster.nodes == previous.nodes {
        eprintln!("Cluster {name} is running an earlier release. To upgrade it, stop it and start it again.");
        return Ok(());
    }
    // Leftover PID files mean a crash or a reboot, after which other state may need cleaning up too.
    if previous.is_legacy() || !unit::units_with_pid_file(previous).is_empty() {
        down::stop_gracefully(previous)?;
    }
    if cluster.has_nodes() {
        preflight::check_routes(cluster)?;
        cluster.ip_forward = network::original_forwarding()?;
    }
    cold_start(cluster, extras, development).inspect_err(|_| {
        cluster.settings = previous.settings.clone();
        warn_on_failure(cluster.save().and(saved.save(&cluster.dir)).and(down::stop_gracefully(cluster)));
    })
}

/// Fails for a change that needs a restart. A running cluster can gain ports, and change the Ingress add-on.
fn check_live_change(previous: &Cluster, saved: &Extras, cluster: &Cluster, extras: &Extras) -> anyhow::Result<()> {
    let (mut settings, mut switches) = (cluster.settings.clone(), extras.switches.clone());
    if !previous.is_legacy() {
        (settings.ports, switches.ingress) = (previous.settings.ports.clone(), saved.switches.ingress);
        switches.ingress_image.clone_from(&saved.switches.ingress_image);
    }
    let refusal = format!("cluster {} is running with other settings", previous.name);
    let is_same = settings == previous.settings && switches == saved.switches && extras.nodes == saved.nodes;
    ensure!(is_same, "{refusal}; run `{}` first, which keeps its data", previous.command_hint("down"));
    if let Some(dropped) = previous.settings.ports.iter().find(|port| !cluster.settings.ports.contains(port)) {
        let [add, remove] = ["port add", "port remove"].map(|verb| previous.command_hint(verb));
        bail!("{refusal}, and would lose the port {dropped}; use `{add}` or `{remove}`");
    }
    Ok(())
}

fn update_running_cluster(
    cluster: &mut Cluster,
    previous: &Cluster,
    extras: &Extras,
    development: Option<&DevOptions<'_>>,
) -> anyhow::Result<()> {
    let mut previous = previous.clone();
    if cluster.settings.ports != previous.settings.ports {
        // New nodes get their ports when they start.
        let ports = cluster.settings.ports.iter().filter(|port| previous.find_node(&port.node).is_ok());
        previous = publish::set_ports(&previous, ports.cloned().collect())?;
    }
    let had_ingress = previous.has_ingress();
    extras.save(&cluster.dir)?;
    let changed = match start_missing(cluster, &previous, development) {
        Ok(false) if had_ingress || extras.switches.ingress => {
            let warning = deferred::write_or_defer(cluster, "Traefik", |api| addons::sync_ingress(api, cluster));
            warning.map(|warning| warning.iter().for_each(|warning| eprintln!("warning: {warning}")))
        }
        completed => completed.map(drop),
    };
    // A refused --ingress must not fail the next start too.
    changed.inspect_err(|_| {
        warn_on_failure(AddonSwitches { ingress: had_ingress, ..extras.switches.clone() }.save(&cluster.dir))
    })
}

/// Starts whatever is missing from a running cluster. Returns false if nothing was.
fn start_missing(
    cluster: &mut Cluster,
    previous: &Cluster,
    development: Option<&DevOptions<'_>>,
) -> anyhow::Result<bool> {
    let is_up = |name: &str| unit::running(previous, name).is_some();
    if cluster == previous && units::all(cluster).iter().all(|unit| is_up(&unit.name)) && start::has_finished(cluster) {
        eprintln!("Cluster {} is running in {}.", cluster.name, cluster.dir.display());
        return Ok(false);
    }
    down::stop_units(cluster, |name| {
        (name == "hollow" && cluster.hollow_nodes != previous.hollow_nodes)
            || (name.ends_with(".registry") && !cluster.test_registry)
    });
    cluster.save()?;
    start::start_cluster(cluster, development).map(|()| true)
}

fn cold_start(cluster: &mut Cluster, extras: &Extras, development: Option<&DevOptions<'_>>) -> anyhow::Result<()> {
    let mut held = Vec::new();
    if !cluster.has_nodes() {
        let (ports, sockets) = Ports::reserve(cluster.store.members(), cluster.free_ports.clone())?;
        cluster.free_ports = Some(ports);
        held.extend(sockets);
    }
    cluster.save()?;
    extras.save(&cluster.dir)?;
    if let Err(error) = Catalog::open().and_then(|catalog| catalog.register(cluster)) {
        eprintln!("warning: `coxswain list` will not show this cluster, so select it with --dir: {error:#}");
    }
    start::start_cluster(cluster, development)
}

/// Prints a failed cleanup as a warning, so that it does not hide the error that made it necessary.
pub(crate) fn warn_on_failure(result: anyhow::Result<()>) {
    if let Err(error) = result {
        eprintln!("warning: failed to clean up: {error:#}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::FORMAT_VERSION;

    fn planned(previous: Option<&Cluster>, json: &str) -> Result<Cluster, String> {
        desired_cluster(previous, "dev", "/d".as_ref(), serde_json::from_str(json).expect("valid"), None, None)
            .map_err(|e| e.to_string())
    }

    #[test]
    fn repeating_or_omitting_the_creation_flags_changes_nothing() {
        for json in
            [r#"{"nodes": 3, "store": "3", "dualStack": true}"#, r#"{"controlPlaneOnly": true, "hollowNodes": 2}"#]
        {
            let first = planned(None, json).expect("valid");
            assert_eq!(planned(Some(&first), json).as_ref(), Ok(&first));
            assert_eq!(planned(Some(&first), "{}").as_ref(), Ok(&first));
        }
    }

    #[test]
    fn kubeadm_security_is_fixed_at_creation() -> anyhow::Result<()> {
        let plan = |previous: Option<&Cluster>, flag| {
            desired_cluster(previous, "dev", "/d".as_ref(), Config::default(), flag, Some(Version::V1_36))
        };
        assert_eq!(plan(None, None)?.version, Some(FORMAT_VERSION));
        for is_on in [false, true] {
            let first = plan(None, Some(is_on))?;
            assert_eq!(first.has_kubeadm_security(), is_on);
            assert_eq!(first.version > Some(FORMAT_VERSION), is_on, "earlier releases refuse only a higher version");
            assert_eq!([&plan(Some(&first), None)?, &plan(Some(&first), Some(is_on))?], [&first; 2]);
            let changed = plan(Some(&first), Some(!is_on));
            assert!(changed.is_err_and(|error| error.to_string().contains("cannot change --kubeadm-security")));
        }
        Ok(())
    }

    #[test]
    fn a_new_cluster_gets_the_latest_version_and_keeps_it() -> anyhow::Result<()> {
        let plan = |previous: Option<&Cluster>, flag| {
            desired_cluster(previous, "dev", "/d".as_ref(), Config::default(), None, flag)
        };
        assert_eq!(plan(None, None)?.kubernetes_version(), Version::LATEST);
        let pinned = planned(None, r#"{"extraArgs": {"kube-apiserver": ["--emulated-version=1.36"]}}"#);
        assert_eq!(pinned.map(|cluster| cluster.kubernetes_version()), Ok(Version::V1_36));
        for (version, other) in [(Version::V1_36, Version::V1_37), (Version::V1_37, Version::V1_36)] {
            let first = plan(None, Some(version))?;
            assert_eq!(first.kubernetes_version(), version);
            assert_eq!([&plan(Some(&first), None)?, &plan(Some(&first), Some(version))?], [&first; 2]);
            assert!(plan(Some(&first), Some(other)).is_err_and(|error| error.to_string().contains("coxswain upgrade")));
        }
        Ok(())
    }

    #[test]
    fn changes_that_would_lose_data_are_refused() {
        let first = planned(None, r#"{"nodes": 2}"#).expect("valid");
        for (json, message) in [
            (r#"{"nodes": 1}"#, "coxswain node remove NODE --name dev"),
            (r#"{"store": "etcd"}"#, "cannot change --store"),
            (r#"{"controlPlaneOnly": true}"#, "cannot change --control-plane-only"),
            (r#"{"podSubnet": "10.1.0.0/16"}"#, "cannot change --pod-subnet"),
            (r#"{"dualStack": true}"#, "cannot change --dual-stack"),
            (r#"{"ports": ["80@node-3"]}"#, "no node \"node-3\""),
        ] {
            assert!(planned(Some(&first), json).is_err_and(|error| error.contains(message)), "{json}");
        }
    }
}

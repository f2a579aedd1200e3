//! The preflight checks and those of `kubeadm doctor`, each with its fix. One check is one row. All calls block.
//!
//! - [`runner`] runs checks in parallel within a time limit, and prints their [`finding`]s.
//! - [`probe`] starts pods, and tests DNS, a Service and the pod network from one of them.
//! - [`cluster`] reports the faults that `coxswain why` finds in the cluster itself.

mod backups;
mod cluster;
mod cni;
mod credentials;
mod disk;
pub mod dns;
mod finding;
pub mod kernel;
mod manifests;
mod network;
mod peers;
mod probe;
mod proxies;
mod runner;
mod server_flags;
mod tcp;

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use host_setup::rest::{Api, has_condition};
use host_setup::{files, system};

use self::finding::Finding;
pub use self::peers::check_store;
use self::runner::OutputFilter;
use crate::config::Host;
use crate::health::HealthEndpoint;
use crate::release::state::UpgradeState;
use crate::runtime;
use crate::{daemons, paths, release};

const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(300);
/// Leaves time for a check to explain a failure before the whole run ends.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Administrator's kubeconfig for the cluster and pod checks, which a worker skips without one [default: this node's]
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// Namespace of the probe pods
    #[arg(long, short, default_value = "kube-system", value_parser = parse_namespace)]
    namespace: String,
    /// Create no probe pods, and skip the checks that need them
    #[arg(long)]
    no_pods: bool,
    /// Time limit of the whole run, from 15s to 1h
    #[arg(long, default_value = "18s", value_parser = parse_timeout)]
    timeout: Duration,
}

fn parse_namespace(text: &str) -> Result<String, String> {
    api::names::dns_1123_label(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

fn parse_timeout(text: &str) -> anyhow::Result<Duration> {
    let timeout = gosyntax::duration::parse(text)?;
    ensure!((15..=3600).contains(&timeout.as_secs()), "must be from 15s to 1h");
    Ok(timeout)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum When {
    BeforeSetup,
    Always,
    Running,
}

#[derive(Clone, Copy)]
struct Check {
    name: &'static str,
    when: When,
    /// See [`Finding::of`] for the meaning of its result.
    run: fn(&Host) -> anyhow::Result<String>,
    fix: &'static str,
}

const fn check(name: &'static str, when: When, run: fn(&Host) -> anyhow::Result<String>, fix: &'static str) -> Check {
    Check { name, when, run, fix }
}

const CHECKS: &[Check] = &[
    check("IsPrivilegedUser", When::Always, check_root, "run kubeadm as root, for example with sudo"),
    check("Systemd", When::Always, check_systemd, "boot the host with systemd and install the coxswain package"),
    check(
        "Programs",
        When::Always,
        check_programs,
        "apt install iptables nftables containernetworking-plugins, or the same with dnf",
    ),
    check(
        "CRI",
        When::Always,
        check_runtime,
        "install containerd (Docker's containerd.io works too), enable its CRI plugin, and run `systemctl start containerd`; \
         for another runtime, start it and set --cri-socket",
    ),
    check("Swap", When::Always, check_swap, "run `swapoff -a`, or set failSwapOn: false in the KubeletConfiguration"),
    check(
        "Address",
        When::Always,
        check_address,
        "set --apiserver-advertise-address or --node-ip to an IP address of this host; on a node of a cluster, run \
         `kubeadm change-address`",
    ),
    check("KernelFeatures", When::Always, kernel::features, "see \"Kernel modules\" in the manual's reference.md"),
    check("Kernel", When::Always, check_kernel, "cp /usr/share/coxswain/cis.conf /etc/sysctl.d/ && sysctl --system"),
    check(
        "VirtualIPSubnet",
        When::BeforeSetup,
        |host| crate::virtual_ip::check_subnet(host).map(|()| String::new()),
        "put the virtual IP and all control-plane nodes on one link; `init` and `restore` accept --virtual-ip",
    ),
    check("Configuration", When::BeforeSetup, component_configs, "correct the field in the kubeadm configuration"),
    check("Ports", When::BeforeSetup, free_ports, "find the process that uses the port with `ss -ltnp` and stop it"),
    check(
        "DirAvailable",
        When::BeforeSetup,
        check_no_existing_data,
        "if the data is no longer needed, delete it with `kubeadm reset`",
    ),
    check(
        "Recovery",
        When::Running,
        crate::fence::check,
        "rerun an interrupted `kubeadm recover quorum`; on a node that it left out, run `kubeadm reset` and join again",
    ),
    check(
        "Files",
        When::Running,
        check_flag_files,
        "kube-certs recreates certificates and kubeconfigs if admin.conf or kubelet.conf exists (otherwise run \
         `kubeadm reset` and join again); copy other files from a control-plane node or a backup",
    ),
    check(
        "Daemons",
        When::Running,
        check_units,
        "check `journalctl -u UNIT`, then run `systemctl reset-failed UNIT` and `systemctl restart UNIT`",
    ),
    check("Release", When::Running, check_release, "rerun `kubeadm upgrade apply` or `kubeadm upgrade rollback`"),
    check("Enabled", When::Running, check_units_enabled, "run `systemctl enable UNIT`"),
    check("Listening", When::Running, check_listening, "check `journalctl -u UNIT`"),
    check(
        "Health",
        When::Running,
        check_health,
        "check `journalctl -u UNIT`; to undo an upgrade: kubeadm upgrade rollback",
    ),
    check(
        "Certificates",
        When::Running,
        credentials::check_certificates,
        "check `journalctl -u kube-certs`; a worker whose Node was deleted must join again; to replace `ca`, run \
         `kubeadm certs rotate-ca`",
    ),
    check(
        "Keys",
        When::Running,
        credentials::check_keys,
        "copy CA files, sa.key, sa.pub or encryption.yaml from another control-plane node or a backup; for other \
         keys, run `kubeadm certs renew all`",
    ),
    check(
        "FileModes",
        When::Running,
        credentials::check_file_modes,
        "run `chown root:` on the listed paths, `chmod go-rwx` on the readable ones and `chmod go-w` on the others",
    ),
    check(
        "DiskSpace",
        When::Running,
        |_| disk::check_free_space(&[paths::STORE, paths::KUBELET, "/var/lib/containerd", "/var/log", paths::ETC]),
        "find what fills it with `du -xh --max-depth=3 / | sort -h | tail`, or enlarge it; delete nothing in \
         /var/lib/kube-store or /var/lib/coxswain-volumes",
    ),
    check("Store", When::Running, check_store, "start the etcd members that are down, or repair the network"),
    check("StoreQuota", When::Running, peers::store_quota, "run `kubeadm recover quota`"),
    check(
        "LeaseStore",
        When::Running,
        crate::lease_store::check,
        "start it; if its data is lost, start an empty store there and run `kubeadm recover leases`",
    ),
    check(
        "APIServers",
        When::Running,
        peers::check_api_servers,
        "run `kubeadm doctor` on the listed node; if it has moved, run `kubeadm recover worker ADDRESS` on workers; if it \
         is permanently lost, run `kubeadm remove-node NAME` on another control-plane node",
    ),
    check(
        "API",
        When::Running,
        peers::check_api,
        "fix Store and APIServers first; if they pass, check the load balancer or virtual IP in front of the API servers",
    ),
    check(
        "KubernetesVersion",
        When::Running,
        |host| version_move::diagnose(host, &peers::api(host)?),
        "run `kubeadm upgrade node` on each node, and then again on the control-plane nodes",
    ),
    check(
        "APIServerFlags",
        When::Running,
        server_flags::check,
        "run `kubeadm upgrade apply` on each control-plane node, and compare their /etc/default/kube-apiserver",
    ),
    check(
        "Rollout",
        When::Running,
        |host| peers::api(host).and_then(|_| fleet::check(host)),
        "see `kubeadm fleet status`, then run `kubeadm fleet` with `apply`, `rollback` or `cancel`",
    ),
    check(
        "Reach",
        When::Running,
        peers::check_peer_ports,
        "start the listed node, run `kubeadm doctor` on it, and open the port in any firewall between the nodes",
    ),
    check(
        "Backups",
        When::Running,
        crate::backup::schedule::check,
        "check `journalctl -u kube-backup`, then run `systemctl start kube-backup.timer kube-backup.service`",
    ),
    check("BackupCopies", When::Running, backups::check_copies, "check `journalctl -u kube-backup`"),
    check("BackupKey", When::Running, backups::check_key, "check `journalctl -u kube-backup`"),
    check(
        "VirtualIP",
        When::Running,
        crate::virtual_ip::check_serving,
        "check `journalctl -u kube-virtual-ip` on the control-plane nodes",
    ),
    check(
        "Admission",
        When::Running,
        crate::deferred::check,
        "start the webhook, or exempt these objects from it or the policy; kube-certs retries at least every 30 s",
    ),
    check(
        "Registries",
        When::Running,
        |host| crate::registries::cluster::check(Ok(peers::api(host)?), host.name()),
        "run `kubeadm registries sync` here, or `kubeadm registries apply FILE` on a control-plane node",
    ),
    check("Manifests", When::Running, manifests::check, "correct the file; nothing is pruned until then"),
    check(
        "Clock",
        When::Running,
        peers::check_clock,
        "run `timedatectl set-ntp true` on every host; if the time is right and certificates are still not valid, run \
         `kubeadm certs renew all` on each control-plane node",
    ),
    check("Node", When::Running, node_conditions, "check `kubectl describe node` and `journalctl -u kubelet`"),
    check(
        "Volumes",
        When::Running,
        |host| peers::api(host).and_then(|_| crate::volumes::check(host)),
        "follow the advice above; `kubeadm volumes list` shows all volumes",
    ),
    check("Disk", When::Running, disk_latency, "put /var/lib/kube-store on a faster or dedicated disk"),
    check(
        "Sysctls",
        When::Running,
        network::check_sysctls,
        "run `modprobe br_netfilter; sysctl -w NAME=1`, and check /etc/sysctl.d for conflicting values",
    ),
    check(
        "Rules",
        When::Running,
        network::check_rules,
        "run `systemctl restart kube-proxy kube-podnet`, and check whether a firewall service flushes their rules",
    ),
    check("CNI", When::Running, network::check_cni, "remove that file, or disable podnet to use another CNI plugin"),
    check(
        "CNIPlugins",
        When::Running,
        network::check_cni_plugins,
        "install a CNI plugin, set cniBinDir in the ClusterConfiguration to its directory (usually /opt/cni/bin), and \
         run `kubeadm upgrade apply`",
    ),
    check(
        "DNSPod",
        When::Running,
        network::check_dns_pod,
        "check `kubectl -n kube-system describe pods -l k8s-app=kube-dns`; `kubeadm upgrade apply` loads a missing image",
    ),
    check(
        "Firewall",
        When::Running,
        network::check_firewall,
        "allow forwarding to and from the pod subnet in the host firewall",
    ),
];

fn host_checks(host: &Arc<Host>, when: When) -> Vec<runner::Check> {
    let bind = |check: &Check| {
        let (host, Check { name, run, fix, .. }) = (host.clone(), *check);
        runner::Check::new(name, fix, move || {
            let finding = Finding::of(run(&host));
            let unit = finding.first_mentioned_name(&daemons::all()).filter(|_| fix.contains("UNIT"));
            vec![unit.into_iter().fold(finding, |finding, unit| finding.with_fix(fix.replace("UNIT", unit)))]
        })
    };
    CHECKS.iter().filter(|check| check.when == when || check.when == When::Always).map(bind).collect()
}

/// Runs the preflight checks, and prints those that fail. Those named in `ignored`, or all of them with `all`, only
/// warn.
pub fn preflight(host: &Host, when: When, ignored: &[String]) -> anyhow::Result<()> {
    let is_ignored = |check: &str| ignored.iter().any(|name| matches_check_name(check, name));
    let checks = host_checks(&Arc::new(host.clone()), when);
    runner::run(checks, PREFLIGHT_TIMEOUT, OutputFilter::Problems, is_ignored, &mut std::io::stdout())
}

/// Runs `kubeadm doctor`.
pub fn run(host: Host, args: Args) -> anyhow::Result<()> {
    let Args { kubeconfig, namespace, no_pods, timeout } = args;
    let given = kubeconfig
        .map(|path| Api::from_file(&path).with_context(|| format!("cannot use {}", path.display())))
        .transpose()?;
    let settings = probe::Settings {
        namespace,
        node: host.name().to_owned(),
        cri_socket: host.local.node_registration.cri_socket.clone(),
        dns_domain: host.cluster.networking.dns_domain.clone(),
        api_service: host.service_address(1),
        has_built_in_dns: !host.cluster.dns.is_off(),
    };

    let has_proxies =
        !host.cluster.proxy.is_off() && host.proxy["healthzBindAddress"].as_str().is_none_or(str::is_empty);
    let host = Arc::new(host);
    let mut checks = host_checks(&host, When::Running);
    let admin = Arc::new(move || match &given {
        Some(api) => Ok(api.with_timeout(REQUEST_TIMEOUT)),
        None if host.is_control_plane => peers::api(&host),
        None => bail!("a worker has no permission: run this on a control-plane node, or pass --kubeconfig"),
    });
    let connect = admin.clone();
    checks.extend(cluster::checks(timeout, has_proxies, move || connect()));
    checks.extend(probe::checks(settings, timeout, move || if no_pods { bail!("--no-pods is set") } else { admin() }));
    runner::run(checks, timeout, OutputFilter::All, |_| false, &mut std::io::stdout())
}

/// Whether a value of `--ignore-preflight-errors` names a check. Upstream's names have a suffix, as in `Port-6443`.
fn matches_check_name(check: &str, given: &str) -> bool {
    let given = given.split('-').next().unwrap_or_default().to_lowercase();
    let is_alias = matches!((&*given, check), ("port", "Ports") | ("systemverification", "KernelFeatures"));
    given == "all" || given == check.to_lowercase() || is_alias
}

/// Fails with the list of faults, or returns `good` if there are none.
fn fail_on_any(faults: impl IntoIterator<Item = String>, good: impl Into<String>) -> anyhow::Result<String> {
    let faults = Vec::from_iter(faults);
    if faults.is_empty() { Ok(good.into()) } else { bail!(faults.join("; ")) }
}

fn check_root(_: &Host) -> anyhow::Result<String> {
    fail_on_any(
        (!nix::unistd::geteuid().is_root()).then(|| "user is not running as root".to_owned()),
        "running as root",
    )
}

fn check_systemd(_: &Host) -> anyhow::Result<String> {
    ensure!(Path::new("/run/systemd/system").exists(), "systemd is not running");
    system::systemctl("cat", &daemons::all()).map(|_| "all units are installed".to_owned())
}

fn check_programs(host: &Host) -> anyhow::Result<String> {
    let missing = ["iptables-restore", "nft"].into_iter().filter(|name| system::run(name, &["--version"]).is_err());
    // Another network add-on installs its own plugins.
    let socket = (!host.cluster.podnet.is_off()).then_some(host.local.node_registration.cri_socket.as_str());
    let plugins = cni::find_plugin_problem(&socket.map(runtime::cni_dirs).unwrap_or_default());
    fail_on_any(missing.map(|name| format!("{name} is missing")).chain(plugins), "all required programs are installed")
}

fn check_runtime(host: &Host) -> anyhow::Result<String> {
    let socket = &host.local.node_registration.cri_socket;
    let version = runtime::version(socket).map_err(runtime::explain_disabled_cri)?;
    let configuration = system::run("containerd", &["config", "dump"]).unwrap_or_default();
    if version.starts_with("containerd") && configuration.contains("SystemdCgroup = true") {
        ping_systemd()
            .context("containerd uses the systemd cgroup driver, which requires D-Bus: run `apt install dbus`")?;
    }
    let missing = runtime::missing_programs(socket)?;
    fail_on_any(missing.iter().map(|program| format!("containerd cannot find {program}")), version)
}

/// Checks that systemd answers on the system D-Bus.
fn ping_systemd() -> anyhow::Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(25);
    let ping = Box::pin(async {
        let bus = Box::pin(zbus::Connection::system()).await?;
        bus.call_method(Some("org.freedesktop.systemd1"), "/", Some("org.freedesktop.DBus.Peer"), "Ping", &()).await
    });
    system::RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, ping).await })??;
    Ok(())
}

fn component_configs(host: &Host) -> anyhow::Result<String> {
    crate::component_configs::check(host).map(|_| String::new())
}

fn check_swap(host: &Host) -> anyhow::Result<String> {
    let is_on = files::text("/proc/swaps").is_ok_and(|table| table.lines().count() > 1);
    fail_on_any(
        (is_on && host.kubelet["failSwapOn"] != false).then(|| "swap is enabled".to_owned()),
        if is_on { "enabled, allowed by failSwapOn: false" } else { "disabled" },
    )
}

/// Checks the kernel settings without which the kubelet would not start.
fn check_kernel(host: &Host) -> anyhow::Result<String> {
    if host.kubelet["protectKernelDefaults"] != true {
        return Ok("skipped: protectKernelDefaults is not enabled".to_owned());
    }
    let expected =
        include_str!("../../../../deploy/kubeadm/cis.conf").lines().filter_map(|line| line.split_once(" = "));
    let mismatched = expected.filter(|(key, value)| sysctl(key).is_some_and(|found| found != *value));
    fail_on_any(
        mismatched.map(|(key, value)| format!("sysctl {key} must be {value}")),
        "sysctls match protectKernelDefaults",
    )
}

fn sysctl(key: &str) -> Option<String> {
    files::text(format!("/proc/sys/{}", key.replace('.', "/"))).ok().map(|value| value.trim().to_owned())
}

/// Checks that the files that the daemons' flags name exist, because a running daemon needs them at its next start.
fn check_flag_files(host: &Host) -> anyhow::Result<String> {
    let args = daemons::of(host).map(|daemon| daemon.args(host)).collect::<anyhow::Result<Vec<_>>>()?.concat();
    let is_read = |path: &&str| path.starts_with(paths::ETC) || path.starts_with(paths::CURRENT);
    let named = args.iter().filter_map(|arg| Some(arg.split_once('=')?.1)).flat_map(|value| value.split(','));
    let all = BTreeSet::from_iter(named.filter(is_read));
    let missing = all.iter().filter(|path| !Path::new(path).exists());
    fail_on_any(missing.map(|path| format!("{path} is missing")), format!("all {} required files exist", all.len()))
}

fn check_address(host: &Host) -> anyhow::Result<String> {
    let is_foreign = |ip: &std::net::IpAddr| ip.is_loopback() || TcpListener::bind((*ip, 0)).is_err();
    let foreign =
        host.addresses().filter(is_foreign).map(|ip| format!("{ip} is not a non-loopback address of this host"));
    fail_on_any(foreign, Vec::from_iter(host.addresses().map(|ip| ip.to_string())).join(", "))
}

/// Returns each daemon's name with the addresses at which it listens.
fn ports(host: &Host) -> Vec<(&'static str, [SocketAddr; 2])> {
    let at = |port| [(host.address().ip(), port).into(), ([127, 0, 0, 1], port).into()];
    let peers = host.has_store().then(|| ("kube-store", at(2380)));
    let reached = |daemon: &daemons::Daemon| {
        let port = daemon.port(host);
        let Some(health) = HealthEndpoint::of(daemon, host).filter(|health| health.default_address.port() == port)
        else {
            return Some((daemon.name, at(port)));
        };
        let moved = health.address(&system::arguments(daemon.name).or_else(|| daemon.args(host).ok())?)?;
        Some((daemon.name, [(host.address().ip(), moved.port()).into(), moved]))
    };
    daemons::of(host).filter_map(reached).chain(peers).collect()
}

fn free_ports(host: &Host) -> anyhow::Result<String> {
    // kube-dns does not listen on loopback, which is left to the host's own resolver.
    let is_taken = |at: &[SocketAddr; 2]| at[..if at[0].port() == 53 { 1 } else { 2 }].iter().any(is_port_in_use);
    let taken = ports(host).into_iter().filter(|(_, at)| is_taken(at));
    fail_on_any(taken.map(|(name, at)| format!("port {}, required by {name}, is in use", at[0].port())), "")
}

fn is_port_in_use(address: &SocketAddr) -> bool {
    TcpStream::connect_timeout(address, Duration::from_secs(1)).is_ok()
}

fn check_no_existing_data(_: &Host) -> anyhow::Result<String> {
    fail_on_any((!files::is_empty(paths::STORE)).then(|| format!("{} is not empty", paths::STORE)), "")
}

pub fn check_units(host: &Host) -> anyhow::Result<String> {
    let state = |name| {
        system::systemctl("is-active", &[name])
            .err()
            .map(|output| format!("{name} is{}", output.to_string().replace("systemctl:", "")))
    };
    fail_on_any(
        daemons::of(host).filter_map(|daemon| state(daemon.name)),
        format!("{} active", daemons::of(host).count()),
    )
}

fn check_release(host: &Host) -> anyhow::Result<String> {
    match release::state(host)? {
        UpgradeState::Settled { current, .. } => Ok(current),
        UpgradeState::Stale { current, running, .. } => {
            bail!("the upgrade to {current} is not applied: daemons run {running}")
        }
        UpgradeState::Upgrading { from, to } | UpgradeState::RollingBack { from, to } => {
            bail!("the upgrade or rollback from {from} to {to} was interrupted")
        }
    }
}

pub fn check_units_enabled(host: &Host) -> anyhow::Result<String> {
    let off = daemons::of(host).filter(|daemon| system::systemctl("is-enabled", &[daemon.name]).is_err());
    fail_on_any(off.map(|daemon| format!("{} is not enabled at boot", daemon.name)), "all units are enabled")
}

/// Asks the health endpoint of each running daemon that has one.
pub fn check_health(host: &Host) -> anyhow::Result<String> {
    let fault = |daemon: &daemons::Daemon| {
        let health = HealthEndpoint::of(daemon, host)?;
        let url = health.url(health.address(&system::arguments(daemon.name)?)?);
        let error =
            Api::anonymous(&url).and_then(|server| server.with_timeout(REQUEST_TIMEOUT).get(health.path)).err()?;
        Some(format!("{}: {}", daemon.name, summarize_failed_checks(&format!("{error:#}"))))
    };
    fail_on_any(system::in_parallel(daemons::of(host), fault).into_iter().flatten(), "the daemons that run are healthy")
}

/// Reduces the output of a health endpoint to the checks that failed.
fn summarize_failed_checks(output: &str) -> String {
    let failed = output.lines().filter_map(|line| line.strip_prefix("[-]")).collect::<Vec<_>>().join(", ");
    if failed.is_empty() { output.replace('\n', " ") } else { failed }
}

fn check_listening(host: &Host) -> anyhow::Result<String> {
    let missing = ports(host).into_iter().filter(|(_, at)| !at.iter().any(is_port_in_use));
    fail_on_any(
        missing.map(|(name, at)| format!("{name} is not listening on port {}", at[0].port())),
        "all components are listening",
    )
}

pub fn check_node(host: &Host) -> anyhow::Result<String> {
    let node = host.api()?.get(&format!("/api/v1/nodes/{}", host.name()))?;
    fail_on_any((!has_condition(&node, "Ready")).then(|| format!("{} is not Ready", host.name())), "Ready")
}

/// Also fails on resource pressure, which does not keep a node from being Ready.
fn node_conditions(host: &Host) -> anyhow::Result<String> {
    let (name, api) = (host.name(), peers::api(host)?);
    let node = api.get(&format!("/api/v1/nodes/{name}"))?;
    let pressures = ["DiskPressure", "MemoryPressure", "PIDPressure"].into_iter().filter(|it| has_condition(&node, it));
    let unready = (!has_condition(&node, "Ready")).then(|| format!("{name} is not Ready"));
    fail_on_any(unready.into_iter().chain(pressures.map(|it| format!("{name} has {it}, and evicts pods"))), "Ready")
}

fn disk_latency(host: &Host) -> anyhow::Result<String> {
    if host.has_store() { disk::check_latency(paths::STORE.as_ref()) } else { Ok(peers::NO_STORE_MESSAGE.to_owned()) }
}

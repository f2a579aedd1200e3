//! What can be wrong with a host, each with its mend: before it is set up, and while it runs. One check is one row.

mod credentials;
pub mod kernel;
mod network;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use host_setup::rest::{Api, has_condition};
use host_setup::{files, system};
use jiff::Timestamp;
use serde_json::Value;

use crate::config::Host;
use crate::health::Health;
use crate::keeper::readiness;
use crate::members::Members;
use crate::shared::Shared;
use crate::{daemons, paths, release};

/// Certificates are dated back by five minutes, tokens forgive ten seconds.
const MAX_SKEW_SECONDS: i64 = 5;
/// Half of the time between two heartbeats of the store.
const MAX_SYNC: Duration = Duration::from_millis(50);

const FOREIGN: &str = "belongs to a different cluster, possibly after a restore: run `kubeadm reset` on the \
    control-plane nodes of the obsolete cluster";
const BEHIND: &str = "the cluster was restored and this node has not resynced: run `systemctl restart kube-certs` here";
const UNLISTED: &str = "this host is not a registered API server: run `kubeadm reset` if it was removed, or rerun \
    `kubeadm join` if the join was interrupted";
/// Connections, of which each may take a second to fail.
const AT_ONCE: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum When {
    Before,
    Always,
    Running,
}

struct Check {
    name: &'static str,
    when: When,
    /// What it has found.
    run: fn(&Host) -> anyhow::Result<String>,
    mend: &'static str,
}

const fn check(name: &'static str, when: When, run: fn(&Host) -> anyhow::Result<String>, mend: &'static str) -> Check {
    Check { name, when, run, mend }
}

const CHECKS: &[Check] = &[
    check("IsPrivilegedUser", When::Always, root, "run kubeadm as root, for example with sudo"),
    check("Systemd", When::Always, systemd, "boot the host with systemd and install the coxswain package"),
    check(
        "Programs",
        When::Always,
        programs,
        "apt install iptables nftables containernetworking-plugins, or the same with dnf",
    ),
    check(
        "CRI",
        When::Always,
        runtime,
        "install containerd (Docker's containerd.io works too), enable its CRI plugin, and run `systemctl start containerd`; \
         for another runtime, start it and set --cri-socket",
    ),
    check("Swap", When::Always, swap, "run `swapoff -a`, or set failSwapOn: false in the KubeletConfiguration"),
    check(
        "Address",
        When::Always,
        address,
        "set --apiserver-advertise-address or --node-ip to an IP address of this host; on a node of a cluster, run \
         `kubeadm change-address`",
    ),
    check("KernelFeatures", When::Always, kernel::features, "see \"Kernel modules\" in the manual's reference.md"),
    check("Kernel", When::Always, kernel, "cp /usr/share/coxswain/cis.conf /etc/sysctl.d/ && sysctl --system"),
    check(
        "VirtualIPSubnet",
        When::Before,
        |host| crate::virtual_ip::check_subnet(host).map(|()| String::new()),
        "put the virtual IP and all control-plane nodes on one link; `init` and `restore` accept --virtual-ip",
    ),
    check("Configuration", When::Before, component_configs, "correct the field in the kubeadm configuration"),
    check("Ports", When::Before, free_ports, "find the process that uses the port with `ss -ltnp` and stop it"),
    check("DirAvailable", When::Before, no_data, "if the data is no longer needed, delete it with `kubeadm reset`"),
    check(
        "Recovery",
        When::Running,
        crate::fence::check,
        "rerun an interrupted `kubeadm recover quorum`; on a node that it left out, run `kubeadm reset` and join again",
    ),
    check(
        "Files",
        When::Running,
        named_files,
        "kube-certs recreates certificates and kubeconfigs if admin.conf or kubelet.conf exists (otherwise run \
         `kubeadm reset` and join again); copy other files from a control-plane node or a backup",
    ),
    check(
        "Daemons",
        When::Running,
        units,
        "check `journalctl -u UNIT`, then run `systemctl reset-failed UNIT` and `systemctl restart UNIT`",
    ),
    check("Release", When::Running, release, "rerun `kubeadm upgrade apply` or `kubeadm upgrade rollback`"),
    check("Enabled", When::Running, enabled, "run `systemctl enable UNIT`"),
    check("Listening", When::Running, listening, "check `journalctl -u UNIT`"),
    check("Health", When::Running, health, "check `journalctl -u UNIT`; to undo an upgrade: kubeadm upgrade rollback"),
    check(
        "Certificates",
        When::Running,
        credentials::certificates,
        "check `journalctl -u kube-certs`; a worker whose Node was deleted must join again; to replace `ca`, run \
         `kubeadm certs rotate-ca`",
    ),
    check(
        "Keys",
        When::Running,
        credentials::keys,
        "copy CA files, sa.key, sa.pub or encryption.yaml from another control-plane node or a backup; for other \
         keys, run `kubeadm certs renew all`",
    ),
    check(
        "FileModes",
        When::Running,
        credentials::modes,
        "run `chown root:` on the listed paths, `chmod go-rwx` on the readable ones and `chmod go-w` on the others",
    ),
    check(
        "Store",
        When::Running,
        store,
        "start the failed member, or run `kubeadm remove-node NAME` if it is lost; if the majority is lost, run \
         `kubeadm recover quorum`",
    ),
    check("StoreQuota", When::Running, store_quota, "run `kubeadm recover quota`"),
    check(
        "LeaseStore",
        When::Running,
        crate::lease_store::check,
        "start it; if its data is lost, start an empty store there and run `kubeadm recover leases`",
    ),
    check(
        "APIServers",
        When::Running,
        servers,
        "run `kubeadm doctor` on the listed node; if it has moved, run `kubeadm recover worker ADDRESS` on workers; if it \
         is permanently lost, run `kubeadm remove-node NAME` on another control-plane node",
    ),
    check(
        "Reach",
        When::Running,
        reach,
        "run `kubeadm doctor` on the listed node, and open the port in any firewall between the nodes",
    ),
    check(
        "Backups",
        When::Running,
        crate::backup::schedule::check,
        "check `journalctl -u kube-backup`, then run `systemctl start kube-backup.timer kube-backup.service`",
    ),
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
        |host| host_setup::registries::cluster::check(host.api(), host.name()),
        "run `kubeadm registries sync` here, or `kubeadm registries apply FILE` on a control-plane node",
    ),
    check("Clock", When::Running, clock, "run `timedatectl set-ntp true` on both hosts"),
    check("Node", When::Running, node, "check `kubectl describe node` and `journalctl -u kubelet`"),
    check(
        "Volumes",
        When::Running,
        crate::host_volumes::check,
        "run `kubeadm volumes adopt` or `kubeadm volumes remove` for an orphan; mount or restore a missing directory",
    ),
    check("Disk", When::Running, disk, "put /var/lib/kube-store on a faster or dedicated disk"),
    check(
        "Sysctls",
        When::Running,
        network::sysctls,
        "run `modprobe br_netfilter; sysctl -w NAME=1`, and check /etc/sysctl.d for conflicting values",
    ),
    check(
        "Rules",
        When::Running,
        network::rules,
        "run `systemctl restart kube-proxy kube-podnet`, and check whether a firewall service flushes their rules",
    ),
    check("CNI", When::Running, network::cni, "remove that file, or disable podnet to use another CNI plugin"),
    check(
        "CNIPlugins",
        When::Running,
        network::cni_plugins,
        "install a CNI plugin, set cniBinDir in the ClusterConfiguration to its directory (usually /opt/cni/bin), and \
         run `kubeadm upgrade apply`",
    ),
    check(
        "DNSPod",
        When::Running,
        network::dns_pod,
        "check `kubectl -n kube-system describe pods -l k8s-app=kube-dns`; `kubeadm upgrade apply` loads a missing image",
    ),
    check(
        "Firewall",
        When::Running,
        network::firewall,
        "allow forwarding to and from the pod subnet in the host firewall",
    ),
];

/// Prints a line for each check. Those that are `ignored`, or all by `all`, may fail.
pub fn run(host: &Host, when: When, ignored: &[String]) -> anyhow::Result<()> {
    let mut failed = Vec::new();
    for check in CHECKS.iter().filter(|check| check.when == when || check.when == When::Always) {
        let is_ignored = ignored.iter().any(|name| is_named(check.name, name));
        match (check.run)(host) {
            Ok(found) if when == When::Running => println!("ok    {:<17} {found}", check.name),
            Ok(_) => {}
            Err(error) => {
                println!(
                    "{}  {:<17} {error:#}\n{:24}fix: {}",
                    if is_ignored { "warn" } else { "FAIL" },
                    check.name,
                    "",
                    check.mend
                );
                failed.extend((!is_ignored).then_some(check.name));
            }
        }
    }
    ensure!(failed.is_empty(), "checks failed: {}", failed.join(", "));
    Ok(())
}

/// Upstream has a check for each port and directory: `Port-6443`, `DirAvailable--var-lib-etcd`.
fn is_named(check: &str, given: &str) -> bool {
    let given = given.split('-').next().unwrap_or_default().to_lowercase();
    let is_alias = matches!((&*given, check), ("port", "Ports") | ("systemverification", "KernelFeatures"));
    given == "all" || given == check.to_lowercase() || is_alias
}

/// `good`, unless there are faults.
fn none_of(faults: impl IntoIterator<Item = String>, good: impl Into<String>) -> anyhow::Result<String> {
    let faults = Vec::from_iter(faults);
    if faults.is_empty() { Ok(good.into()) } else { bail!(faults.join("; ")) }
}

fn root(_: &Host) -> anyhow::Result<String> {
    none_of((!nix::unistd::geteuid().is_root()).then(|| "user is not running as root".to_owned()), "running as root")
}

fn systemd(_: &Host) -> anyhow::Result<String> {
    ensure!(Path::new("/run/systemd/system").exists(), "systemd is not running");
    system::systemctl("cat", &daemons::all()).map(|_| "all units are installed".to_owned())
}

fn programs(host: &Host) -> anyhow::Result<String> {
    let missing = ["iptables-restore", "nft"].into_iter().filter(|name| system::run(name, &["--version"]).is_err());
    // Another network add-on installs its own plugins.
    let socket = (!host.cluster.podnet.is_off()).then_some(host.local.node_registration.cri_socket.as_str());
    let plugins = host_setup::cni::problem(&socket.map(host_setup::runtime::cni_dirs).unwrap_or_default());
    none_of(missing.map(|name| format!("{name} is missing")).chain(plugins), "all required programs are installed")
}

fn runtime(host: &Host) -> anyhow::Result<String> {
    let socket = &host.local.node_registration.cri_socket;
    let version = system::runtime_version(socket).map_err(host_setup::runtime::explain_disabled_cri)?;
    let configuration = system::run("containerd", &["config", "dump"]).unwrap_or_default();
    if version.starts_with("containerd") && configuration.contains("SystemdCgroup = true") {
        ping_systemd()
            .context("containerd uses the systemd cgroup driver, which requires D-Bus: run `apt install dbus`")?;
    }
    let missing = host_setup::runtime::missing_programs(socket)?;
    none_of(missing.iter().map(|program| format!("containerd cannot find {program}")), version)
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

fn swap(host: &Host) -> anyhow::Result<String> {
    let is_on = files::text("/proc/swaps").is_ok_and(|table| table.lines().count() > 1);
    none_of(
        (is_on && host.kubelet["failSwapOn"] != false).then(|| "swap is enabled".to_owned()),
        if is_on { "enabled, allowed by failSwapOn: false" } else { "disabled" },
    )
}

/// The kubelet would not start.
fn kernel(host: &Host) -> anyhow::Result<String> {
    if host.kubelet["protectKernelDefaults"] != true {
        return Ok("skipped: protectKernelDefaults is not enabled".to_owned());
    }
    let expected =
        include_str!("../../../../deploy/kubeadm/cis.conf").lines().filter_map(|line| line.split_once(" = "));
    let amiss = expected.filter(|(key, value)| sysctl(key).is_some_and(|found| found != *value));
    none_of(amiss.map(|(key, value)| format!("sysctl {key} must be {value}")), "sysctls match protectKernelDefaults")
}

fn sysctl(key: &str) -> Option<String> {
    files::text(format!("/proc/sys/{}", key.replace('.', "/"))).ok().map(|value| value.trim().to_owned())
}

/// What runs would miss them at its next start.
fn named_files(host: &Host) -> anyhow::Result<String> {
    let args = daemons::of(host).map(|daemon| daemon.args(host)).collect::<anyhow::Result<Vec<_>>>()?.concat();
    let is_read = |path: &&str| path.starts_with(paths::ETC) || path.starts_with(paths::CURRENT);
    let named = args.iter().filter_map(|arg| Some(arg.split_once('=')?.1)).flat_map(|value| value.split(','));
    let all = BTreeSet::from_iter(named.filter(is_read));
    let missing = all.iter().filter(|path| !Path::new(path).exists());
    none_of(missing.map(|path| format!("{path} is missing")), format!("all {} required files exist", all.len()))
}

fn address(host: &Host) -> anyhow::Result<String> {
    let is_foreign = |ip: &std::net::IpAddr| ip.is_loopback() || TcpListener::bind((*ip, 0)).is_err();
    let foreign =
        host.addresses().filter(is_foreign).map(|ip| format!("{ip} is not a non-loopback address of this host"));
    none_of(foreign, Vec::from_iter(host.addresses().map(|ip| ip.to_string())).join(", "))
}

/// Each with the address at which it is reached.
fn ports(host: &Host) -> Vec<(&'static str, [SocketAddr; 2])> {
    let at = |port| [(host.address().ip(), port).into(), ([127, 0, 0, 1], port).into()];
    let peers = host.has_store().then(|| ("kube-store", at(2380)));
    let reached = |daemon: &daemons::Daemon| {
        let port = daemon.port(host);
        let Some(health) = Health::of(daemon, host).filter(|health| health.usual.port() == port) else {
            return Some((daemon.name, at(port)));
        };
        let moved = health.address(&system::arguments(daemon.name).or_else(|| daemon.args(host).ok())?)?;
        Some((daemon.name, [(host.address().ip(), moved.port()).into(), moved]))
    };
    daemons::of(host).filter_map(reached).chain(peers).collect()
}

fn free_ports(host: &Host) -> anyhow::Result<String> {
    // DNS leaves the loopback to the host's own resolver.
    let is_taken = |at: &[SocketAddr; 2]| at[..if at[0].port() == 53 { 1 } else { 2 }].iter().any(is_served);
    let taken = ports(host).into_iter().filter(|(_, at)| is_taken(at));
    none_of(taken.map(|(name, at)| format!("port {}, required by {name}, is in use", at[0].port())), "")
}

fn is_served(address: &SocketAddr) -> bool {
    TcpStream::connect_timeout(address, Duration::from_secs(1)).is_ok()
}

fn no_data(_: &Host) -> anyhow::Result<String> {
    none_of((!files::is_empty(paths::STORE)).then(|| format!("{} is not empty", paths::STORE)), "")
}

pub fn units(host: &Host) -> anyhow::Result<String> {
    let state = |name| {
        system::systemctl("is-active", &[name])
            .err()
            .map(|said| format!("{name} is{}", said.to_string().replace("systemctl:", "")))
    };
    none_of(daemons::of(host).filter_map(|daemon| state(daemon.name)), format!("{} active", daemons::of(host).count()))
}

fn release(host: &Host) -> anyhow::Result<String> {
    let current = release::behind(paths::CURRENT).unwrap_or_default();
    let left = release::left().map(|left| format!("the upgrade or rollback from {left} to {current} was interrupted"));
    let stale =
        || release::stale(host).map(|old| format!("the upgrade to {current} is not applied: daemons run {old}"));
    none_of(left.or_else(stale), current.clone())
}

fn enabled(host: &Host) -> anyhow::Result<String> {
    let off = daemons::of(host).filter(|daemon| system::systemctl("is-enabled", &[daemon.name]).is_err());
    none_of(off.map(|daemon| format!("{} is not enabled at boot", daemon.name)), "all units are enabled")
}

/// Of those that run, and have not been told to keep it to themselves.
pub fn health(host: &Host) -> anyhow::Result<String> {
    let fault = |daemon: &daemons::Daemon| {
        let health = Health::of(daemon, host)?;
        let url = health.url(health.address(&system::arguments(daemon.name)?)?);
        let error = Api::stranger(&url).and_then(|server| server.get(health.path)).err()?;
        Some(format!("{}: {}", daemon.name, one_line(&format!("{error:#}"))))
    };
    none_of(daemons::of(host).filter_map(fault), "all health checks pass")
}

/// Of a page of health checks, those that have failed.
fn one_line(said: &str) -> String {
    let failed = said.lines().filter_map(|line| line.strip_prefix("[-]")).collect::<Vec<_>>().join(", ");
    if failed.is_empty() { said.replace('\n', " ") } else { failed }
}

fn listening(host: &Host) -> anyhow::Result<String> {
    let silent = ports(host).into_iter().filter(|(_, at)| !at.iter().any(is_served));
    none_of(
        silent.map(|(name, at)| format!("{name} is not listening on port {}", at[0].port())),
        "all components are listening",
    )
}

pub fn store(host: &Host) -> anyhow::Result<String> {
    if !host.is_control_plane {
        return Ok("skipped: not a control-plane node".to_owned());
    }
    if let Some(external) = &host.cluster.etcd.external {
        let check = |url| Members::connect(url, external)?.check();
        let faults =
            external.endpoints.iter().filter_map(|url| check(url).err().map(|error| format!("{url}: {error:#}")));
        return none_of(faults, "all external etcd endpoints are healthy");
    }
    let mut own = Members::at(host.address().ip())?;
    let (all, cluster) = (own.list()?, own.cluster().ok());
    let check = |url: &str| {
        let theirs = Members::at(url.trim_start_matches("https://").parse::<SocketAddr>()?.ip())?.cluster()?;
        ensure!(cluster.is_none_or(|own| own == theirs), FOREIGN);
        Ok(())
    };
    let name = |member: &etcd_client::Member| match member.name() {
        "" => format!("unstarted member at {}", member.peer_urls().concat()),
        name => name.to_owned(),
    };
    let faults = all.iter().filter_map(|member| {
        check(&member.peer_urls().concat()).err().map(|error| format!("{}: {error}", name(member)))
    });
    none_of(faults, format!("{} members, failure tolerance {}", all.len(), all.len().saturating_sub(1) / 2))
}

fn store_quota(host: &Host) -> anyhow::Result<String> {
    if !host.has_store() {
        return Ok("skipped: no store member on this node".to_owned());
    }
    store_recovery::quota::check(host.address().ip())
}

fn servers(host: &Host) -> anyhow::Result<String> {
    let known = Shared::known()?;
    let is_listed = known.servers.get(host.name()) == Some(&host.address());
    ensure!(is_listed || !host.is_control_plane, UNLISTED);
    let check = |at| {
        let api = host.api_at(at)?;
        api.get("/readyz")?;
        let said = Shared::fetch(&api)?;
        ensure!(host.is_control_plane || !said.is_restored_since(&known), BEHIND);
        ensure!(said.epoch == known.epoch, FOREIGN);
        Ok(())
    };
    let fault = |(name, at): (&String, &_)| {
        check(*at).err().map(|error| format!("{name}: {}", one_line(&error.root_cause().to_string())))
    };
    none_of(known.servers.iter().filter_map(fault), format!("{} ready", known.servers.len()))
}

/// The ports of other hosts that this one needs, besides those of the API and of the store's clients.
fn reach(host: &Host) -> anyhow::Result<String> {
    let mut all = Vec::new();
    for (name, server) in Shared::known()?.servers.into_iter().filter(|(name, _)| name != host.name()) {
        let has_metrics = host.is_control_plane && !host.cluster.metrics.is_off();
        let used = [(53, !host.cluster.dns.is_off()), (2380, host.has_store()), (4443, has_metrics)];
        all.extend(used.iter().filter(|(_, is)| *is).map(|(port, _)| (name.clone(), (server.ip(), *port).into())));
    }
    if host.is_control_plane {
        // That the API does not answer is another check's to say.
        all.extend(host.api()?.list("/api/v1/nodes").unwrap_or_default().iter().filter_map(kubelet_of));
    }
    let fault = |(name, at): &(String, SocketAddr)| {
        let ask = |_| readiness::ask(host.address().ip(), *at, &host.cluster.networking.dns_domain).is_ok();
        let by_udp = || {
            (at.port() == 53 && !(0..2).any(ask)).then(|| format!("{name} does not answer DNS queries at {at} (UDP)"))
        };
        if is_served(at) { by_udp() } else { Some(format!("{name} is unreachable at {at}")) }
    };
    let faults = all.chunks(AT_ONCE).flat_map(|some| {
        std::thread::scope(|scope| {
            let asked = Vec::from_iter(some.iter().map(|one| scope.spawn(|| fault(one))));
            Vec::from_iter(asked.into_iter().filter_map(|thread| thread.join().ok().flatten()))
        })
    });
    none_of(faults, format!("{} ports on other nodes are reachable", all.len()))
}

/// Of a node that says it is Ready.
fn kubelet_of(node: &Value) -> Option<(String, SocketAddr)> {
    let status = Some(&node["status"]).filter(|_| has_condition(node, "Ready"))?;
    let address = crate::node_addresses::preferred(node, crate::node_addresses::PREFERRED_TYPES)?;
    let port = status["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64()?.try_into().ok()?;
    Some((node["metadata"]["name"].as_str()?.to_owned(), SocketAddr::new(address, port)))
}

fn clock(host: &Host) -> anyhow::Result<String> {
    let skew = |(name, at): (String, _)| {
        let (before, theirs, after) = (Timestamp::now(), host.api_at(at).ok()?.time().ok()?, Timestamp::now());
        Some((name, (theirs.as_second() - after.as_second()).max(before.as_second() - theirs.as_second()).max(0)))
    };
    let (name, most) = Shared::known()?
        .servers
        .into_iter()
        .filter_map(skew)
        .max_by_key(|(_, skew)| *skew)
        .context("cannot measure clock skew because no API server is reachable: fix the APIServers check first")?;
    none_of(
        (most > MAX_SKEW_SECONDS).then(|| format!("clock differs from {name} by {most} s")),
        format!("within {} s of the API servers", most + 1),
    )
}

pub fn node(host: &Host) -> anyhow::Result<String> {
    let node = host.api()?.get(&format!("/api/v1/nodes/{}", host.name()))?;
    none_of((!has_condition(&node, "Ready")).then(|| format!("{} is not Ready", host.name())), "Ready")
}

fn disk(host: &Host) -> anyhow::Result<String> {
    if !host.has_store() {
        return Ok("skipped: no store member on this node".to_owned());
    }
    let path = Path::new(paths::STORE).join(".doctor");
    let mut file = std::fs::File::create(&path).with_context(|| path.display().to_string())?;
    files::remove(&path)?;
    let sync = |_| {
        let begun = Instant::now();
        file.write_all(&[0; 4096]).and_then(|()| file.sync_data()).map(|()| begun.elapsed())
    };
    let mut times = (0..21).map(sync).collect::<Result<Vec<_>, _>>()?;
    times.sort();
    let said = format!("fdatasync latency: median {:.1?}, maximum {:.1?}", times[10], times[20]);
    none_of((times[10] > MAX_SYNC).then(|| said.clone()), said)
}

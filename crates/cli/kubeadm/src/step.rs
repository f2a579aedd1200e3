//! The steps that change a host or its cluster. Every step is idempotent.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use client::kubeconfig::Kubeconfig;
use host_setup::certs::{self, RenewalPolicy};
use host_setup::rest::{Api, NodeAdmissionProbe, Refused};
use host_setup::system::{self, retry, systemctl};
use host_setup::{dns_pods, files, monitoring, security};
use jiff::Timestamp;

use crate::certs_daemon::renew;
use crate::cluster_state::{self, ClusterState};
use crate::config::{self, Host, Timeouts};
use crate::deferred::DeferredWrite;
use crate::doctor::{self, When};
use crate::firewall::{self, remove_kubelet_chains};
use crate::members::{self, StoreMembership};
use crate::paths;
use crate::release::{self, Release};
use crate::token::{self, ValidatedToken};
use crate::{
    addons, address_change, backup, cleanup, cni_setup, daemons, fence, images, registries, removal, runtime,
    shared_keys, virtual_ip,
};

/// The time limit for a daemon's restart, and for a change of the store's membership.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const CSR_RETRY: Duration = Duration::from_secs(3);

const CANNOT_LEAVE: &str = "cannot remove this node from the cluster, so its data was kept and its components start again \
    at the next boot; to reset it anyway, add --skip-phases remove-etcd-member";
const CANNOT_SAVE_STORE: &str = "cannot save the store, so it was not deleted; to delete it anyway, run `kubeadm reset \
    --skip-phases cleanup-node/save-store`";

pub enum Step {
    Preflight(When, Vec<String>),
    CreateCas,
    CreateEncryptionKey,
    WriteSharedKeys(shared_keys::Files),
    TrustCa(ClusterState),
    Certificates(Option<Box<Kubeconfig>>),
    Install(Release),
    Link(&'static str, String),
    Prune,
    CheckExternalEtcd,
    BootstrapStore,
    ForbidBootstrap,
    BeginRestore(PathBuf),
    RestoreFiles(PathBuf),
    RestoreManifests(PathBuf),
    RestoreStore(PathBuf),
    Revoke(Vec<backup::revoked::Change>),
    CheckOldCluster(PathBuf),
    FenceOldCluster,
    AddMember,
    PromoteMember,
    Start(Vec<&'static str>),
    Restart(&'static str),
    Stop(Vec<&'static str>),
    Disable(Vec<&'static str>),
    AwaitApi,
    CheckMembers,
    AwaitNode,
    /// Uploads the configuration of a new cluster. Holds whether to replace an existing one, as a restore does.
    InitCluster(bool),
    UploadConfig,
    UpgradeConfigFormat,
    /// Reverts the configuration change of the named release.
    RevertConfig(String),
    /// Applies the add-ons. Holds whether the cluster is new.
    Addons(bool),
    RegisterApiServer,
    MarkNode,
    CreateToken(ValidatedToken),
    UploadCerts(String),
    Backup(PathBuf),
    VerifiedBackup(PathBuf),
    ScheduleBackups,
    FirstBackup,
    DeleteLeaderLeases,
    StopBackups,
    RemoveConfiguration,
    SaveKeys(PathBuf),
    SaveStore(PathBuf),
    MoveBackups,
    RemoveNode(String),
    RemovePods,
    RemoveRules,
    OpenFirewall(Vec<ipnet::IpNet>),
    UpdateFirewall,
    CloseFirewall,
    EnableForwarding,
    UseCniDir(String),
    UndoCniSetup,
    UploadRegistries(registries::settings::Settings),
    ApplyRegistries,
    RemoveRegistries,
    LoadDnsImage,
    LoadMonitoringImage,
    ImportImages,
    EnsureSandboxImage,
    CheckVirtualIp,
    /// Removes what a disabled network daemon left on the host.
    CleanUpAfter(&'static str),
    /// Removes the load balancer's addresses from the host. Holds the flags that name its pool.
    WithdrawPool(Vec<String>),
    RemoveWireguard,
    Remove(Vec<&'static str>),
    /// Runs a step whose failure is reported, but does not stop the plan.
    BestEffort(Box<Step>),
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Preflight(..) => write!(f, "run preflight checks"),
            Self::CreateCas => write!(f, "generate missing CAs and ServiceAccount keys in {}", paths::ETC),
            Self::CreateEncryptionKey => {
                write!(f, "generate the Secret encryption key in {} if missing", paths::ENCRYPTION)
            }
            Self::CheckExternalEtcd => write!(f, "check the external etcd cluster"),
            Self::WriteSharedKeys(_) => write!(f, "write the cluster's CAs and keys to {}", paths::ETC),
            Self::TrustCa(shared) => {
                write!(f, "trust the cluster CA {}", cluster_state::pins(&shared.bundle).join(","))
            }
            Self::Certificates(None) => write!(f, "generate this node's certificates and kubeconfigs"),
            Self::Certificates(Some(_)) => write!(f, "request this node's certificates from the cluster"),
            Self::Install(release) => write!(f, "install binaries and configuration in {}", release.path().display()),
            Self::Link(link, release) => write!(f, "set symlink {link} to {release}"),
            Self::Prune => write!(f, "remove old releases and upgrade backups"),
            Self::BootstrapStore => write!(f, "configure this node as the first store member"),
            Self::ForbidBootstrap => write!(f, "prevent the store from bootstrapping an empty cluster after data loss"),
            Self::Stop(units) => write!(f, "stop {}", units.join(", ")),
            Self::BeginRestore(_) => write!(f, "record the backup's checksum in {}", paths::RESTORE_MARKER),
            Self::RestoreFiles(_) => write!(f, "restore missing user-provided files from the backup"),
            Self::RestoreStore(backup) => write!(f, "restore {} from {}", paths::STORE, backup.display()),
            Self::RestoreManifests(_) => write!(f, "restore missing static pod manifests from the backup"),
            Self::Revoke(_) => write!(f, "repeat the revocations that later backups on this host record"),
            Self::CheckOldCluster(_) => write!(f, "check that this host is not a member of a running cluster"),
            Self::FenceOldCluster => write!(f, "fence the other control-plane nodes, unless they have a quorum"),
            Self::AddMember => write!(f, "add this node to the store as a learner"),
            Self::PromoteMember => write!(f, "promote the learner to a voting member once it is in sync"),
            Self::Start(units) => write!(f, "enable and start {}", units.join(", ")),
            Self::Restart(unit) => write!(f, "restart {unit}"),
            Self::Disable(units) => write!(f, "disable and stop {}", units.join(", ")),
            Self::AwaitApi => write!(f, "wait for the store and this node's API server to be ready"),
            Self::CheckMembers => write!(f, "check the health of all store members"),
            Self::AwaitNode => write!(f, "wait for the components to be healthy and the node to be Ready"),
            Self::InitCluster(_) | Self::UploadConfig => {
                write!(f, "upload the configuration to ConfigMap kube-system/kubeadm-config")
            }
            Self::UpgradeConfigFormat => write!(f, "update the format of ConfigMap kube-system/kubeadm-config"),
            Self::CleanUpAfter(daemon) => write!(f, "remove the network configuration of {daemon}, which is disabled"),
            Self::WithdrawPool(_) => write!(f, "remove the addresses of LoadBalancer Services from this node"),
            Self::RemoveWireguard => write!(f, "remove the WireGuard interface: pod traffic is no longer encrypted"),
            Self::RevertConfig(_) => write!(f, "revert the configuration in kubeadm-config if this node uploaded it"),
            Self::Addons(_) => write!(f, "apply RBAC rules, cluster-info, and the DNS and metrics Services"),
            Self::RegisterApiServer => write!(f, "register this API server in ConfigMap kube-system/kubeadm-config"),
            Self::MarkNode => write!(f, "label the node as a control-plane node"),
            Self::CreateToken(grant) => write!(f, "create bootstrap token {}", grant.token.id),
            Self::UploadCerts(_) => {
                write!(f, "upload the encrypted CAs and keys to Secret kube-system/kubeadm-certs for two hours")
            }
            Self::ScheduleBackups => write!(f, "enable kube-backup.timer if the cluster has scheduled backups"),
            Self::FirstBackup => write!(f, "take the first scheduled backup, if they are enabled"),
            Self::DeleteLeaderLeases => write!(f, "delete the restored Leases of the controller manager and scheduler"),
            Self::StopBackups => write!(f, "disable kube-backup.timer"),
            Self::RemoveConfiguration => {
                write!(f, "remove the keys, kubeconfigs and static pod manifests in {}", paths::ETC)
            }
            Self::SaveKeys(path) => {
                write!(f, "back up the keys for the data left in external etcd to {}", path.display())
            }
            Self::SaveStore(path) => {
                write!(f, "back up the store to {}, unless the cluster goes on with its data", path.display())
            }
            Self::MoveBackups => write!(f, "move the cluster's backups to a remaining control-plane node, if any"),
            Self::Backup(path) | Self::VerifiedBackup(path) => write!(f, "back up the cluster to {}", path.display()),
            Self::RemoveNode(name) => {
                write!(f, "remove {name} from the store members and the API server list, and delete its Node")
            }
            Self::RemovePods => write!(f, "stop and remove all pods on this node"),
            Self::RemoveRules => write!(f, "remove the firewall rules, routes and interfaces for Services and pods"),
            Self::Remove(paths) => write!(f, "remove {}", paths.join(", ")),
            Self::OpenFirewall(_) => write!(f, "allow nodes and pods in ufw and firewalld"),
            Self::UpdateFirewall => write!(f, "update any rules that --open-firewall added"),
            Self::CloseFirewall => write!(f, "remove any rules that --open-firewall added"),
            Self::EnableForwarding => write!(f, "enable IPv4 forwarding, now and in {}", cni_setup::SYSCTL_FILE),
            Self::UseCniDir(dir) => {
                write!(f, "copy the standard CNI plugins into {dir}, and make containerd search it")
            }
            Self::UndoCniSetup => write!(f, "undo any sysctl and containerd settings for another CNI plugin"),
            Self::UploadRegistries(_) => {
                write!(f, "upload the registry settings to Secret kube-system/kubeadm-registries")
            }
            Self::ApplyRegistries => write!(f, "configure containerd with the cluster's registry settings, if any"),
            Self::RemoveRegistries => write!(f, "remove the cluster's registry settings from containerd, if any"),
            Self::LoadDnsImage => write!(f, "load the image {}", dns_pods::image::NAME),
            Self::LoadMonitoringImage => write!(f, "load the image {}", monitoring::IMAGE),
            Self::ImportImages => write!(f, "import any image archives in {}", paths::IMAGES),
            Self::EnsureSandboxImage => write!(f, "pull or build the sandbox image if it is missing"),
            Self::CheckVirtualIp => write!(f, "check that the virtual IP is unused"),
            Self::BestEffort(step) => step.fmt(f),
        }
    }
}

impl Step {
    /// Makes a failure of this step a warning.
    pub fn best_effort(self) -> Self {
        Self::BestEffort(Box::new(self))
    }

    pub fn run(&self, host: &Host, timeouts: &Timeouts) -> anyhow::Result<()> {
        let (timeout, socket) = (timeouts.api_call.unsigned_abs(), &host.local.node_registration.cri_socket);
        let with_api = |work: &dyn Fn(&Api) -> anyhow::Result<()>| retry(timeout, || work(&host.api()?));
        // Phases can be skipped or run alone, so any of these steps can be the first that needs the link.
        if matches!(
            self,
            Self::CreateCas
                | Self::BeginRestore(_)
                | Self::WriteSharedKeys(_)
                | Self::TrustCa(_)
                | Self::Certificates(_)
                | Self::Install(_)
        ) {
            crate::cert_dir::link(host)?;
        }
        match self {
            Self::Preflight(when, ignored) => doctor::preflight(host, *when, ignored),
            Self::CreateCas => create_cas(host),
            Self::CreateEncryptionKey => create_encryption_key(),
            Self::CheckExternalEtcd => check_external_etcd(host),
            Self::WriteSharedKeys(all) => {
                backup::keep_replaced_keys(host, all).and_then(|()| shared_keys::write(host, all))
            }
            Self::TrustCa(shared) => files::write_if_changed(paths::CA.as_ref(), &shared.bundle, files::PUBLIC_MODE)
                .and_then(|_| shared.save_cache()),
            Self::Certificates(token) => ensure_certificates(host, token.as_deref(), timeout),
            Self::Install(release) => release.install().and_then(|()| address_change::save_pinned_addresses(host)),
            Self::Link(paths::CURRENT, name) => release::activate(name, host),
            Self::Link(link, release) => release::set_link(link, release),
            Self::Prune => release::prune().and(backup::prune()),
            Self::BootstrapStore if std::path::Path::new(paths::STORE_MEMBERS).exists() => Ok(()),
            Self::BootstrapStore => bootstrap_store(host),
            Self::ForbidBootstrap => members::forbid_bootstrap(),
            Self::Stop(units) => systemctl("stop", units).map(drop),
            Self::BeginRestore(from) => backup::begin_restore(from),
            Self::RestoreFiles(from) => backup::restore_files(from, false),
            Self::RestoreManifests(from) => restore_manifests(host, from),
            Self::Revoke(changes) => retry(STEP_TIMEOUT, || backup::revoked::apply(host, changes)),
            Self::RestoreStore(from) => backup::restore_store(host, from),
            Self::CheckOldCluster(from) => {
                fence::before_restore(host, &backup::open(from)?.0, &backup::cluster(host, from)?.unwrap_or_default())
            }
            Self::FenceOldCluster => {
                let map = retry(timeout, || host.api()?.find(cluster_state::PATH))?;
                // A backup whose `kubeadm-config` is missing or damaged can be restored too.
                fence::fence_old_members(host, &map.and_then(|map| ClusterState::of(&map).ok()).unwrap_or_default())
            }
            Self::AddMember => add_member(host),
            Self::PromoteMember => {
                retry(timeouts.store_call.unsigned_abs(), || members::others(host.name())?.promote(host))
            }
            Self::Start(units) => start(units),
            Self::Restart(unit) => restart(unit),
            Self::Disable(units) => systemctl("disable --now", units).map(drop),
            Self::AwaitApi => {
                retry(timeouts.control_plane_component_health_check.unsigned_abs(), || check_serving(host)).context(
                    "the store or API server is not ready (check `journalctl -u kube-store -u kube-apiserver`)",
                )
            }
            Self::CheckMembers => retry(STEP_TIMEOUT / 12, || doctor::check_store(host)).map(drop).context(
                "a store member is unhealthy: recover it, remove it with `kubeadm remove-node NAME`, or skip this \
                 check with --skip-phases preflight",
            ),
            Self::AwaitNode => await_node(host, timeouts.kubelet_health_check.unsigned_abs()),
            Self::InitCluster(true) => {
                let backup_epoch = retry(timeout, || cluster_state::epoch(&host.api()?))?;
                DeferredWrite::RestoredConfig { backup_epoch }.write_or_defer(host, timeout)
            }
            Self::InitCluster(false) => with_api(&|api| init_cluster(api, host)),
            Self::UploadConfig => {
                DeferredWrite::Config.defer_if_refused(host, timeout, &|api| cluster_state::upload(api, host))
            }
            Self::UpgradeConfigFormat => DeferredWrite::ConfigFormat.write_or_defer(host, timeout),
            Self::CleanUpAfter(daemon) => clean_up(daemon),
            Self::WithdrawPool(pool) => {
                clean_up_with_flags("kube-podnet", &[&["--load-balancer-only".into()], &pool[..]].concat())
            }
            Self::RemoveWireguard => clean_up_with_flags("kube-podnet", &["--wireguard-only".into()]),
            Self::RevertConfig(release) => {
                DeferredWrite::Config.defer_if_refused(host, timeout, &|api| cluster_state::revert(api, release))
            }
            Self::Addons(is_new) => {
                let options = retry(timeout, || addons::Options::for_host(&host.api()?, host, *is_new))?;
                DeferredWrite::Addons(options).write_or_defer(host, timeout)
            }
            Self::RegisterApiServer => DeferredWrite::ServerAddress.write_or_defer(host, timeout),
            Self::MarkNode => DeferredWrite::NodeLabels.write_or_defer(host, timeout),
            Self::CreateToken(grant) => with_api(&|api| api.apply(&grant.secret()).map(drop)),
            Self::UploadCerts(key) => with_api(&|api| token::upload_certs(api, host, key)),
            Self::ScheduleBackups => with_api(&backup::schedule::apply_cluster_default),
            Self::FirstBackup => backup::schedule::take_first_backup(host),
            Self::DeleteLeaderLeases => delete_leader_leases(host),
            Self::StopBackups => backup::schedule::disable(),
            Self::RemoveConfiguration => crate::cert_dir::clear(host).and_then(|()| cleanup::remove_configuration()),
            Self::SaveKeys(to) => backup::write_archive(host, to, &[]),
            Self::SaveStore(to) => backup::stopped::save(host, to).context(CANNOT_SAVE_STORE),
            Self::MoveBackups => backup::handover::send(host),
            Self::Backup(to) => backup::save(host, to),
            Self::VerifiedBackup(to) => backup::save_verified(host, to),
            Self::RemoveNode(name) if name == host.name() => removal::leave(host).context(CANNOT_LEAVE),
            Self::RemoveNode(name) => removal::remove(host, name),
            Self::RemovePods => runtime::remove_pods(socket),
            Self::RemoveRules => clean_up("kube-proxy").and(clean_up("kube-podnet")).and(remove_kubelet_chains()),
            Self::Remove(all) => {
                all.iter().try_for_each(|path| system::unmount_below(path.as_ref()).and_then(|()| files::remove(path)))
            }
            Self::OpenFirewall(networks) => firewall::open(&firewall::required_traffic(host), networks),
            Self::UpdateFirewall => firewall::update(&firewall::required_traffic(host)),
            Self::CloseFirewall => firewall::close(),
            Self::EnableForwarding => cni_setup::enable_forwarding(),
            Self::UseCniDir(dir) => cni_setup::use_plugin_dir(socket, dir),
            Self::UndoCniSetup => cni_setup::undo(),
            Self::UploadRegistries(settings) => with_api(&|api| registries::cluster::upload(api, settings)),
            Self::ApplyRegistries => registries::cluster::apply_before_start(host, timeout),
            Self::RemoveRegistries => registries::node::remove(socket),
            Self::LoadDnsImage => images::load_dns(socket),
            Self::LoadMonitoringImage => images::load_pause(socket, monitoring::IMAGE),
            Self::ImportImages => images::import(socket, paths::IMAGES.as_ref()),
            Self::EnsureSandboxImage => images::ensure_sandbox(socket),
            // A repeated `init` would find its own cluster there.
            Self::CheckVirtualIp if Host::installed()?.is_some() => Ok(()),
            Self::CheckVirtualIp => virtual_ip::check_unused(host),
            Self::BestEffort(step) => {
                step.run(host, timeouts).unwrap_or_else(|error| eprintln!("warning: {error:#}"));
                Ok(())
            }
        }
    }
}

/// Skipped in a copy of a running cluster, because a static pod such as kube-vip would claim that cluster's address.
fn restore_manifests(host: &Host, from: &std::path::Path) -> anyhow::Result<()> {
    if host.has_store() && fence::is_old_cluster_running(host, &backup::cluster(host, from)?.unwrap_or_default()) {
        println!("[kubelet-start] skipped, because the backed-up cluster is still running");
        return Ok(());
    }
    backup::restore_files(from, true)
}

fn bootstrap_store(host: &Host) -> anyhow::Result<()> {
    ensure!(
        !ClusterState::is_cached() || !files::is_empty(paths::STORE),
        "this host belongs to a cluster, but {} is empty: mount its disk, or run `kubeadm reset` first",
        paths::STORE
    );
    members::write_initial_cluster(&format!("{}={}", host.name(), daemons::peer_url(host)), "new")
}

/// Uploads the configuration and the defaults of a new cluster. An existing cluster keeps its own.
fn init_cluster(api: &Api, host: &Host) -> anyhow::Result<()> {
    if api.find(cluster_state::PATH)?.is_some() {
        return Ok(());
    }
    backup::schedule::set_cluster_default(api, true)?;
    cluster_state::initialize(api, host)
}

fn create_cas(host: &Host) -> anyhow::Result<()> {
    let mut written = certs::ensure_cas(
        &config::dirs(),
        &host.authorities(),
        host.key_algorithm(),
        host.authority_validity(),
        Timestamp::now(),
    )?;
    certs::service_account_keys(&config::dirs(), host.key_algorithm(), &mut written)
}

fn create_encryption_key() -> anyhow::Result<()> {
    if files::read(paths::ENCRYPTION.as_ref())?.is_some() {
        return Ok(());
    }
    // A running API server would load the new key and forget the one that decrypts its Secrets.
    ensure!(
        !ClusterState::is_cached(),
        "{} is missing, and a new key would not decrypt this cluster's Secrets: copy it from another control-plane \
         node or a backup",
        paths::ENCRYPTION
    );
    security::create_encryption_config(paths::ENCRYPTION.as_ref())
}

/// Checks that external etcd is reachable, and holds no cluster whose data new encryption keys could not decrypt.
fn check_external_etcd(host: &Host) -> anyhow::Result<()> {
    let prefix = crate::lease_store::key_prefix(host);
    let is_used = StoreMembership::of(host)?.value(&format!("{prefix}/namespaces/kube-system"))?.is_some();
    ensure!(
        !is_used || std::path::Path::new(paths::ENCRYPTION).exists(),
        "external etcd already contains a cluster under {prefix}: recover it with `kubeadm restore`, or delete that \
         prefix from etcd"
    );
    Ok(())
}

fn add_member(host: &Host) -> anyhow::Result<()> {
    if files::read(paths::STORE_MEMBERS.as_ref())?.is_some() && !files::is_empty(paths::STORE) {
        return Ok(());
    }
    // The store refuses a new member while another one joins, and shortly afterwards.
    members::write_initial_cluster(&retry(STEP_TIMEOUT, || members::others(host.name())?.add(host))?, "existing")
}

fn start(units: &[&str]) -> anyhow::Result<()> {
    // kube-podnet is not allowed to load this module, and reports if it is missing.
    let _ = system::run("modprobe", &["br_netfilter"]);
    std::fs::create_dir_all(paths::etc("manifests"))?;
    system::reset_start_limit(units);
    systemctl("enable --now --no-block", units).map(drop)
}

/// Restarts a unit with a time limit, because systemd would wait forever for a store without a quorum.
fn restart(unit: &str) -> anyhow::Result<()> {
    system::reset_start_limit(&[unit]);
    let restarted =
        system::run("timeout", &[STEP_TIMEOUT.as_secs().to_string().as_str(), "systemctl", "restart", unit]);
    let log = || system::run("journalctl", &["--lines=8", "--output=cat", "--unit", unit]).unwrap_or_default();
    restarted.map(drop).map_err(|_| anyhow::anyhow!("{unit} failed to start:\n{}", log().trim_end()))
}

fn check_serving(host: &Host) -> anyhow::Result<()> {
    StoreMembership::of(host)?.require_quorum()?;
    host.api_at(host.address())?.get("/readyz").map(drop)
}

/// Issues or requests the host's certificates. A node cannot start without them, so a refused request is repeated here.
fn ensure_certificates(host: &Host, token: Option<&Kubeconfig>, timeout: Duration) -> anyhow::Result<()> {
    let ensure = || renew::ensure(host, &ClusterState::cached()?.servers, RenewalPolicy::Due, token, &mut Vec::new());
    let Some(refused) = Refused::from_result(ensure())? else { return Ok(()) };
    eprintln!(
        "warning: {refused}\nThis node cannot start without its certificates; retrying for {} s.",
        timeout.as_secs()
    );
    retry(timeout, || {
        std::thread::sleep(CSR_RETRY);
        ensure()
    })
}

/// Waits for a healthy node. If admission refuses the kubelet's writes, that is a warning: the kubelet retries them.
fn await_node(host: &Host, timeout: Duration) -> anyhow::Result<()> {
    let mut probe = NodeAdmissionProbe::start();
    let refused = retry(timeout, || {
        let as_kubelet = || Api::from_file(&paths::etc("kubelet.conf"));
        check_node_health(host)
            .map(|()| None)
            .or_else(|error| probe.poll(host.name(), as_kubelet).map(Some).ok_or(error))
    });
    if let Some(refused) = refused.context("the node did not become healthy (run `kubeadm doctor` for details)")? {
        eprintln!("warning: the node cannot become Ready until admission accepts the kubelet's writes: {refused}");
    }
    Ok(())
}

/// A restored Lease's holder is gone. Waiting for it to expire would stop the controllers, and so joins, for a minute.
fn delete_leader_leases(host: &Host) -> anyhow::Result<()> {
    let api = host.api()?.with_write_limit(Duration::from_secs(10));
    ["kube-controller-manager", "kube-scheduler"].into_iter().try_for_each(|name| {
        api.delete(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}")).map(drop)
    })
}

/// Checks the node and its daemons. A Node stays Ready for a while after its kubelet stops, so the Lease must be fresh.
fn check_node_health(host: &Host) -> anyhow::Result<()> {
    let started = system::start_time("kubelet")?;
    let lease =
        host.api()?.get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}", host.name()))?;
    let renewed: Timestamp = lease["spec"]["renewTime"].as_str().unwrap_or_default().parse()?;
    ensure!(renewed >= started, "the kubelet has not renewed its node Lease since it started");
    // Another CNI plugin can only be installed afterwards.
    if !host.cluster.podnet.is_off() {
        doctor::check_node(host)?;
    }
    doctor::check_units(host).and_then(|_| doctor::check_health(host)).map(drop)
}

fn clean_up(daemon: &str) -> anyhow::Result<()> {
    clean_up_with_flags(daemon, &[])
}

/// Runs the package's program, because the current release lacks that of a disabled daemon.
fn clean_up_with_flags(daemon: &str, flags: &[String]) -> anyhow::Result<()> {
    let args = [&["--cleanup".to_owned()], flags].concat();
    system::run(&std::env::current_exe()?.with_file_name(daemon).to_string_lossy(), &args).map(drop)
}

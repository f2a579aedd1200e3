//! `init` and `restore`, which set up the first control-plane node of a cluster.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use host_setup::files;
use jiff::{SignedDuration, Timestamp};
use version_move::{Versions, choice};

use super::certs::{self, DirArgs};
use super::{ImageArgs, NodeArgs, PhaseArgs, duration, parse_phase, run_phases, set};
use crate::config::{self, ConfigCommand, Host, RunOptions};
use crate::plan::Plan;
use crate::registries::settings::Settings;
use crate::release::Release;
use crate::setup_record::{self, SetupCommand};
use crate::step::Step;
use crate::subnets::Subnets;
use crate::token::{Token, ValidatedToken};
use crate::{backup, daemons, paths, shared_keys};

const WITHHELD: &str = "<value withheld>";

#[derive(Debug, Args)]
pub struct Init {
    /// Run only the named phase; --dry-run lists the phases
    #[arg(value_name = "phase NAME [PART]")]
    words: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Bootstrap token that nodes use to join the cluster [default: randomly generated]
    #[arg(long)]
    token: Option<Token>,
    /// Lifetime of the bootstrap token; 0 means that it never expires [default: 24h]
    #[arg(long, value_parser = duration)]
    token_ttl: Option<SignedDuration>,
    /// Do not print the bootstrap token
    #[arg(long)]
    skip_token_print: bool,
    /// Upload the CAs and keys, encrypted, to the kubeadm-certs Secret for two hours, for joining control-plane nodes
    #[arg(long)]
    upload_certs: bool,
    /// Key that encrypts the kubeadm-certs Secret, as 64 hex digits [default: randomly generated]
    #[arg(long, requires = "upload_certs")]
    certificate_key: Option<String>,
    /// Do not print the key that encrypts the uploaded certificates
    #[arg(long)]
    skip_certificate_key_print: bool,
    /// YAML file with registry mirrors, CAs and credentials for all nodes; `kubeadm registries apply` changes them
    #[arg(long, value_name = "FILE")]
    registries: Option<PathBuf>,
    #[command(flatten)]
    dirs: DirArgs,
    #[command(flatten)]
    source: ImageArgs,
    #[command(flatten)]
    steps: PhaseArgs,
}

#[derive(Debug, Args)]
struct ClusterArgs {
    /// Configuration file with any of InitConfiguration, ClusterConfiguration (kubeadm.k8s.io/v1beta4),
    /// KubeletConfiguration and KubeProxyConfiguration
    #[arg(long)]
    config: Option<PathBuf>,
    #[command(flatten)]
    local: NodeArgs,
    /// Address (HOST[:PORT]) of a load balancer in front of the API servers; optional, even for high availability
    #[arg(long)]
    control_plane_endpoint: Option<String>,
    /// Unused address in the control-plane nodes' subnet, at which one of them always serves the API
    #[arg(long)]
    virtual_ip: Option<std::net::IpAddr>,
    /// Serve Ingress and Gateway API with Traefik, on ports 80 and 443 of the control-plane nodes
    #[arg(long)]
    ingress: bool,
    /// Traefik image for --ingress, for example from a private registry [default: the one that this release pins]
    #[arg(long, value_name = "IMAGE", value_parser = host_setup::ingress::parse_image)]
    ingress_image: Option<String>,
    /// Let Prometheus find and scrape all daemons. The store and kube-proxy then serve metrics on the node's address,
    /// without authentication
    #[arg(long)]
    monitoring: bool,
    /// Encrypt pod traffic between nodes with WireGuard, which every node's kernel must have
    #[arg(long)]
    encrypt_pod_traffic: bool,
    /// Extra Subject Alternative Names (DNS names or IP addresses) for the API server's serving certificate
    #[arg(long, value_delimiter = ',')]
    apiserver_cert_extra_sans: Vec<String>,
    /// CIDR for Service cluster IPs, or two comma-separated CIDRs for dual-stack [default: 10.96.0.0/12]
    #[arg(long)]
    service_cidr: Option<Subnets>,
    /// CIDR for pod IPs, with the same IP families as --service-cidr [default: 10.244.0.0/16]
    #[arg(long)]
    pod_network_cidr: Option<Subnets>,
    /// The cluster's DNS domain [default: cluster.local]
    #[arg(long)]
    service_dns_domain: Option<String>,
}

impl ClusterArgs {
    fn apply_to(&self, host: &mut Host) -> anyhow::Result<()> {
        set(&mut host.cluster.control_plane_endpoint, &self.control_plane_endpoint);
        set(&mut host.cluster.virtual_ip, &self.virtual_ip.map(|ip| Some(ip.to_string())));
        set(&mut host.cluster.ingress, &self.ingress.then_some(Some(true)));
        set(&mut host.cluster.ingress_image, &self.ingress_image.clone().map(Some));
        host.cluster.ingress_image.take_if(|image| image == host_setup::ingress::DEFAULT_IMAGE);
        set(&mut host.cluster.monitoring, &self.monitoring.then_some(Some(true)));
        set(&mut host.cluster.podnet.mode, &self.encrypt_pod_traffic.then_some(Some(config::PodnetMode::Wireguard)));
        ensure!(
            host.cluster.podnet.is_encrypted() || host.cluster.podnet.mode != Some(config::PodnetMode::Wireguard),
            "pod traffic cannot be encrypted while kube-podnet is disabled: use your CNI plugin's encryption"
        );
        set(&mut host.cluster.networking.service_subnet, &self.service_cidr);
        set(&mut host.cluster.networking.pod_subnet, &self.pod_network_cidr);
        set(&mut host.cluster.networking.dns_domain, &self.service_dns_domain);
        let names = &mut host.cluster.api_server.cert_sans;
        names.retain(|name| !self.apiserver_cert_extra_sans.contains(name));
        names.extend_from_slice(&self.apiserver_cert_extra_sans);
        self.local.apply_to(host, None)?;
        host.add_endpoint_port();
        Ok(())
    }
}

/// Disables the add-on of a skipped phase in the whole cluster, as upstream does. Returns whether the phase belongs to
/// an add-on.
pub fn disable_addon(cluster: &mut config::Cluster, phase: &str) -> bool {
    let disabled = match phase {
        "addon/kube-proxy" => &mut cluster.proxy.disabled,
        "addon/coredns" | "addon/kube-dns" => &mut cluster.dns.disabled,
        "addon/kube-podnet" => &mut cluster.podnet.disabled,
        "addon/kube-metrics" => &mut cluster.metrics.disabled,
        _ => return false,
    };
    *disabled = Some(true);
    true
}

/// Sets the defaults of a new cluster with another CNI plugin. A repeated `init` keeps the `installed` values.
fn default_for_other_cni(cluster: &mut config::Cluster, installed: Option<config::Cluster>) {
    let (pods, dir) = match installed {
        Some(installed) => (installed.dns.pods, installed.cni_bin_dir),
        None if cluster.podnet.is_off() => {
            ((!cluster.dns.is_off()).then_some(true), Some(crate::cni_setup::DEFAULT_DIR.to_owned()))
        }
        None => return,
    };
    cluster.dns.pods = cluster.dns.pods.or(pods);
    cluster.cni_bin_dir = cluster.cni_bin_dir.take().or(dir);
}

/// Whether Nodes get no pod CIDRs, which kube-podnet needs. Installers set this for plugins with their own IPAM.
fn lacks_pod_cidrs(host: &Host) -> bool {
    let flag = host.cluster.controller_manager.extra_args.iter().rfind(|arg| arg.name == "allocate-node-cidrs");
    flag.is_some_and(|arg| gosyntax::boolean(&arg.value) == Some(false))
}

/// Data without an installed release keeps the oldest version, until `upgrade node` reads the cluster's.
fn existing_versions(host: &Host) -> Option<Versions> {
    let has_data =
        if host.has_store() { !files::is_empty(paths::STORE) } else { Path::new(paths::ENCRYPTION).exists() };
    Host::installed().ok().flatten().map(|installed| installed.kubernetes_versions).or(has_data.then(Versions::default))
}

impl Init {
    pub fn run(mut self) -> anyhow::Result<()> {
        let (version, phase) = (self.source.check()?, parse_phase(&self.words)?);
        let command =
            SetupCommand::with_files(self.cluster.config.as_deref().into_iter().chain(self.registries.as_deref()));
        if let (Ok(Some(true)), Ok(Some(installed))) = (command.is_recorded(), Host::installed())
            && setup_record::keep_running(&installed)?
        {
            return Ok(());
        }
        // kube-proxy is a systemd unit, so the rest of its phase is part of `addon`.
        let phase = phase.map(|name| if name == "addon/kube-proxy" { "addon".to_owned() } else { name });
        let (mut host, run) = self.read_config(phase.is_some())?;
        let (version, settings) = (version.or(run.kubernetes_version), daemons::version_sensitive_settings(&host));
        host.kubernetes_versions = choice::versions_for_init(version, existing_versions(&host), &settings)?;
        let (key, tokens) = (self.resolve_certificate_key(&run)?, self.tokens(&run)?);
        let named = phase.as_deref().map(|phase| phase.split_once('/').unwrap_or((phase, "all")));
        if let Some((phase @ ("certs" | "kubeconfig"), name)) = named {
            let dirs = host_setup::certs::Dirs { certs: host.cert_dir().to_owned(), ..self.dirs.dirs() };
            return certs::run_phase(&host, dirs, phase, name, run.dry_run);
        }
        ensure!(
            self.dirs.dirs().kubeconfigs == Path::new(paths::ETC),
            "--kubeconfig-dir applies only to the certs and kubeconfig phases: the systemd units always use {}",
            paths::ETC
        );
        if let Some(("upload-certs", _)) = named {
            let key = key.context("the upload-certs phase requires --upload-certs")?;
            Plan::default()
                .then("upload-certs", [Step::UploadCerts(key.clone())])
                .run(&Host::control_plane()?, run.dry_run)?;
            println!(
                "[upload-certs] Using certificate key:\n{}",
                if self.skip_certificate_key_print { WITHHELD } else { &key }
            );
            return Ok(());
        }
        let registries = self.registries.as_deref().map(Settings::read).transpose()?;
        let plan = self.cluster.local.preflight(&host, &run)?;
        let plan = plan.init(&host, Release::of(&host)?, tokens.clone(), key.clone());
        run_phases(
            plan.add_to("upload-config", registries.map(Step::UploadRegistries)),
            phase.as_deref(),
            &run,
            &host,
        )?;
        if !run.dry_run && phase.is_none() && Host::installed()?.is_some() {
            command.record()?;
        }
        // A token that this run has only generated does not exist in the cluster.
        let is_given = self.token.is_some() || run.bootstrap_tokens.first().is_some_and(|first| first.token.is_some());
        self.skip_token_print |= !is_given && phase.as_deref() == Some("show-join-command");
        match phase.as_deref() {
            _ if run.dry_run => Ok(()),
            None if run.skip_phases.iter().any(|phase| phase == "show-join-command") => Ok(()),
            None | Some("show-join-command" | "bootstrap-token") => {
                self.show_join_command(&host, &tokens[0].token, key)
            }
            Some(_) => Ok(()),
        }
    }

    /// Reads the configuration. If a single phase is run (`is_single`), that of the installed host is used.
    fn read_config(&self, is_single: bool) -> anyhow::Result<(Host, RunOptions)> {
        let installed = if is_single && self.dirs.are_default() { Host::installed()? } else { None };
        let mut host = installed.unwrap_or_else(|| Host { is_control_plane: true, ..Host::default() });
        ensure!(host.is_control_plane, "`kubeadm init` phases cannot run on a worker node");
        // A repeated `init` keeps the mode of the existing cluster.
        host.cluster.podnet.mode = Host::installed()
            .ok()
            .flatten()
            .map_or(Some(config::PodnetMode::Vxlan), |installed| installed.cluster.podnet.mode);
        let mut run = self.steps.apply_to(host.load_config_file(self.cluster.config.as_deref(), ConfigCommand::Init)?);
        if self.dirs.dirs().certs != Path::new(paths::PKI) {
            host.cluster.certificates_dir = Some(std::path::absolute(self.dirs.dirs().certs)?);
        }
        let runs_podnet = Host::installed().ok().flatten().is_some_and(|installed| !installed.cluster.podnet.is_off());
        if !run.configures_podnet && !runs_podnet && lacks_pod_cidrs(&host) {
            eprintln!("warning: allocate-node-cidrs is false, so kube-podnet is disabled: install a CNI plugin");
            host.cluster.podnet.disabled = Some(true);
        }
        run.skip_phases.retain(|phase| !disable_addon(&mut host.cluster, phase));
        default_for_other_cni(&mut host.cluster, Host::installed().ok().flatten().map(|installed| installed.cluster));
        self.cluster.apply_to(&mut host).map(|()| (host, run))
    }

    fn resolve_certificate_key(&self, run: &RunOptions) -> anyhow::Result<Option<String>> {
        let given = self.certificate_key.clone().or(run.certificate_key.clone()).filter(|key| !key.is_empty());
        let key = given.unwrap_or_else(shared_keys::new_key);
        ensure!(
            key.len() == 64 && key.bytes().all(|c| c.is_ascii_hexdigit()),
            "--certificate-key must be 64 hex digits: generate one with `kubeadm certs certificate-key`"
        );
        Ok(self.upload_certs.then_some(key))
    }

    /// Returns at least one token. The flags apply to the first.
    fn tokens(&self, run: &RunOptions) -> anyhow::Result<Vec<ValidatedToken>> {
        let mut all = run.bootstrap_tokens.clone();
        if all.is_empty() {
            all.push(config::BootstrapToken { description: "Created by kubeadm init".into(), ..Default::default() });
        }
        set(&mut all[0].token, &self.token.as_ref().map(|token| Some(token.text())));
        set(&mut all[0].ttl, &self.token_ttl);
        all.iter().map(|spec| ValidatedToken::new(spec, Timestamp::now())).collect()
    }

    fn show_join_command(&self, host: &Host, token: &Token, key: Option<String>) -> anyhow::Result<()> {
        let join = token.join_command(&host.public_endpoint(), &files::text(paths::CA)?);
        let join = if self.skip_token_print { join.replace(&token.text(), WITHHELD) } else { join };
        println!("\nYour Kubernetes control-plane has initialized successfully!\n");
        println!(
            "To use the cluster, run the following. This kubeconfig is renewed automatically; copies of it are \
             not.\n\n  export KUBECONFIG=/etc/kubernetes/admin.conf\n"
        );
        if backup::schedule::enabled_since().is_some() {
            println!(
                "Scheduled backups will be copied to other nodes, encrypted. While this is the only control-plane node, \
                 recovering from its loss needs their key: {}.\n",
                backup::copies::EXPORT_ADVICE
            );
        }
        if let Some(key) = key.as_deref().map(|key| if self.skip_certificate_key_print { WITHHELD } else { key }) {
            println!(
                "To join more control-plane nodes, run the following on each as root:\n\n  {join} --control-plane \
                 --certificate-key {key}\n"
            );
        }
        println!("To join worker nodes, run the following on each as root:\n\n  {join}");
        Ok(())
    }
}

#[derive(Debug, Args)]
pub struct Restore {
    /// Backup archive created by `kubeadm backup` or `kubeadm upgrade apply`
    file: PathBuf,
    /// Virtual IP to use in place of the backup's, or `none`
    #[arg(long, value_name = "ADDRESS")]
    virtual_ip: Option<String>,
    /// Load balancer address (HOST[:PORT]) to use in place of the backup's, or `none`
    #[arg(long, value_name = "ADDRESS")]
    control_plane_endpoint: Option<String>,
    #[command(flatten)]
    local: NodeArgs,
    #[command(flatten)]
    steps: PhaseArgs,
}

impl Restore {
    pub fn run(self) -> anyhow::Result<()> {
        let (mut host, mut secrets) = backup::open(&self.file)?;
        let is_new = files::is_empty(paths::STORE) && !paths::etc("cluster.json").exists();
        ensure!(
            is_new || backup::is_half_restored(&self.file)?,
            "this host already belongs to a cluster or has a partial restore of another backup: run `kubeadm reset` \
             on every control-plane node that is running"
        );
        if host.has_store() {
            backup::check_snapshot(&self.file)?;
        }
        host.kubernetes_versions = Versions::all(host.kubernetes_versions.api_server);
        // The node's identity comes from this host, and all other settings from the backup.
        host.local.node_registration.name.clear();
        host.local.node_registration.kubelet_extra_args.retain(|arg| arg.name != "node-ip");
        host.local.endpoint.advertise_address = [0; 4].into();
        let unless_none = |given: &String| (given != "none").then(|| given.clone());
        set(&mut host.cluster.virtual_ip, &self.virtual_ip.as_ref().map(unless_none));
        let endpoint = self.control_plane_endpoint.as_ref().map(|given| unless_none(given).unwrap_or_default());
        set(&mut host.cluster.control_plane_endpoint, &endpoint);
        self.local.apply_to(&mut host, None)?;
        host.add_endpoint_port();
        let mut run = self.steps.apply_to(RunOptions::default());
        // In a trial restore, static pods such as kube-vip could take the address of the running cluster.
        if run.skip_phases.iter().any(|phase| phase == "upload-config/fence") {
            run.skip_phases.push("kubelet-start/static-pods".to_owned());
        }
        ensure!(
            host.has_store() || run.skip_phases.iter().any(|phase| phase == "etcd"),
            "the backed-up cluster uses external etcd: restore snapshot.db from the archive with etcd's tools, and \
             leases.db if a separate Lease store was lost, then rerun with --skip-phases etcd"
        );
        let revokes = run.skip_phases.iter().all(|phase| phase != backup::revoked::PHASE);
        let revoked =
            if revokes { backup::revoked::revocations_since(&host, &self.file, &mut secrets)? } else { Vec::new() };
        run_phases(
            self.local.preflight(&host, &run)?.restore(&host, Release::of(&host)?, secrets, &self.file, revoked),
            None,
            &run,
            &host,
        )?;
        if !run.dry_run {
            println!("\nThe cluster was restored.\nOn each worker that does not reconnect by itself, run:\n");
            println!("  kubeadm recover worker {}", host.address());
            fleet::resume_after_restore(&host).unwrap_or_else(|error| eprintln!("warning: {error:#}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_clusters_without_podnet_get_dns_pods_and_a_plugin_directory() {
        for (skipped, is_new, expected) in [
            ("addon/kube-podnet", true, (true, Some("/opt/cni/bin"))),
            ("addon/kube-podnet", false, (false, None)),
            ("addon/kube-proxy", true, (false, None)),
        ] {
            let mut cluster = config::Cluster::default();
            disable_addon(&mut cluster, skipped);
            let installed = (!is_new).then(|| cluster.clone());
            default_for_other_cni(&mut cluster, installed);
            assert_eq!((cluster.dns.has_pods(), cluster.cni_bin_dir.as_deref()), expected, "{skipped} {is_new}");
        }
    }
}

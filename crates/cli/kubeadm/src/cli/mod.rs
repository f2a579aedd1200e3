//! The command line, with upstream's commands and flags wherever they exist.

mod address;
mod backups;
mod certs;
mod config;
mod init;
mod join;
mod migrate;
mod output;
mod recover;
mod reset;
mod token;
mod upgrade;
mod users;

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use gosyntax::duration::parse_signed as duration;
use host_setup::system;
use host_volumes::Volumes;

use crate::config::{Host, RunOptions};
use crate::doctor::{self, When};
use crate::plan::Plan;
use crate::step::Step;
use crate::{explain, firewall, volumes};

#[derive(Debug, Parser)]
#[command(name = "kubeadm", about = "Create, join, upgrade and reset Kubernetes clusters", version = daemon::build_info::version())]
#[command(mut_arg("verbosity", |arg| arg.global(true)), mut_arg("logging_format", |arg| arg.global(true).hide(true)))]
pub struct Cli {
    #[command(flatten)]
    log: daemon::LogArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a cluster with this host as its first control-plane node
    Init(Box<init::Init>),
    /// Join this host to an existing cluster as a worker or control-plane node
    Join(Box<join::Join>),
    /// Remove this host from its cluster and delete its pods, configuration and data
    Reset(reset::Reset),
    /// Remove a node from the cluster, including its store member, and revoke its certificates
    RemoveNode {
        /// Name of the node to remove
        #[arg(value_parser = node_name)]
        name: String,
        /// Remove the node even if it is reachable and has the only copy of PersistentVolumes; their data stays on its disk
        #[arg(long)]
        abandon_volumes: bool,
        /// Print the steps without running them
        #[arg(long)]
        dry_run: bool,
    },
    /// Move this worker, or the only control-plane node, to the host's new IP address, keeping its data
    ChangeAddress(address::ChangeAddress),
    /// Manage bootstrap tokens
    Token(token::Tokens),
    /// Check and renew certificates, and rotate the cluster CA or the ServiceAccount key
    #[command(subcommand)]
    Certs(certs::Certs),
    /// Generate kubeconfig files
    #[command(subcommand)]
    Kubeconfig(certs::Kubeconfig),
    /// Add, list and revoke users with client certificates
    #[command(subcommand)]
    Users(users::Users),
    /// Upgrade this node to the installed package, or apply a new configuration
    #[command(subcommand)]
    Upgrade(upgrade::Upgrade),
    /// Upgrade, reconfigure, reboot or roll back all hosts with one command
    Fleet(fleet::Fleet),
    /// Set registry mirrors, CAs and credentials for all nodes
    #[command(subcommand)]
    Registries(crate::registries::command::Registries),
    /// Back up the cluster's store, CAs, keys and configuration to a tar archive
    Backup {
        /// Path of the backup archive to write; it contains the cluster's private keys
        file: PathBuf,
        /// Print the steps without running them
        #[arg(long)]
        dry_run: bool,
    },
    /// Manage scheduled backups and their encrypted copies in S3
    #[command(subcommand)]
    ScheduledBackups(backups::ScheduledBackups),
    /// Restore a cluster from a backup, with this host as its only control-plane node
    Restore(init::Restore),
    /// Restore a namespace or a PVC into the running cluster, with its volumes. Existing objects are not changed
    RestoreNamespace(backups::RestoreNamespace),
    /// Recover the cluster from a disaster
    #[command(subcommand)]
    Recover(recover::Recover),
    /// Move Leases to a separate store for --etcd-servers-overrides, or back to the main store
    MoveLeases(Box<crate::lease_move::MoveLeases>),
    /// List this host's built-in volumes, adopt or erase orphaned and deleted ones, and move PVCs to another node or class
    #[command(mut_arg("output", |arg| arg.global(true)))]
    Volumes {
        #[command(flatten)]
        command: Volumes,
        /// Kubeconfig that may list PersistentVolumes; `remove` and `move` need one on a worker [default: this node's]
        #[arg(long, global = true)]
        kubeconfig: Option<PathBuf>,
        #[command(flatten)]
        output: output::Output,
    },
    /// Print, validate and migrate kubeadm configuration
    #[command(subcommand)]
    Config(config::Config),
    /// Check this node and the cluster, test them with short-lived pods, and suggest a fix for each failure
    Doctor(doctor::Args),
    /// Allow nodes and pods in this node's ufw or firewalld, like --open-firewall of `init` and `join`
    OpenFirewall {
        /// Networks that contain all nodes [default: this node's subnet]
        #[arg(value_name = "CIDR", value_delimiter = ',', value_parser = firewall::parse_network)]
        networks: Vec<ipnet::IpNet>,
    },
    /// Prepare a cluster made by upstream's kubeadm for Coxswain
    #[command(subcommand)]
    Migrate(migrate::Migrate),
    /// Explain scheduling decisions
    #[command(subcommand)]
    Explain(Explain),
    /// Hold the virtual IP while this node is elected; the kube-virtual-ip unit runs this
    #[command(hide = true)]
    VirtualIp,
    /// Print the version
    Version {
        /// Output format
        #[arg(long, short, value_parser = ["short", "json", "yaml"])]
        output: Option<String>,
    },
    /// Print a shell completion script
    Completion {
        /// Shell to generate the completion script for
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Subcommand)]
enum Explain {
    /// Show why a pod can or cannot be scheduled on each node, with each scheduler plugin's result
    Pod(explain::PodArgs),
    /// Replay a recorded scheduling decision and show each scheduler plugin's result for each node
    Decision(explain::DecisionArgs),
}

#[derive(Debug, Args)]
struct PhaseArgs {
    /// Print the steps without running them
    #[arg(long)]
    dry_run: bool,
    /// Comma-separated list of phases to skip; --dry-run lists the phases
    #[arg(long, value_delimiter = ',')]
    skip_phases: Vec<String>,
}

impl PhaseArgs {
    /// Applies the flags to the options from the configuration file. Flags take precedence.
    fn apply_to(&self, mut run: RunOptions) -> RunOptions {
        run.dry_run |= self.dry_run;
        if !self.skip_phases.is_empty() {
            run.skip_phases.clone_from(&self.skip_phases);
        }
        run
    }
}

/// Converts the arguments `phase NAME [PART]` to `NAME/PART`.
fn parse_phase(words: &[String]) -> anyhow::Result<Option<String>> {
    match words {
        [] => Ok(None),
        [first, names @ ..] if first == "phase" && !names.is_empty() => Ok(Some(names.join("/"))),
        _ => anyhow::bail!("expected `phase NAME [PART]`, not `{}`; --dry-run shows the phases", words.join(" ")),
    }
}

fn run_phases(plan: Plan, phase: Option<&str>, run: &RunOptions, host: &Host) -> anyhow::Result<()> {
    let plan = match phase {
        Some(phase) => plan.only_phase(phase)?,
        None => plan.without(&run.skip_phases)?,
    };
    plan.release().map_or(Ok(()), crate::release::check_unchanged)?;
    plan.run_with_timeouts(&run.timeouts, host, run.dry_run)
}

/// The name, addresses and container runtime of this node.
#[derive(Debug, Args)]
struct NodeArgs {
    /// Name of this node [default: the hostname]
    #[arg(long)]
    node_name: Option<String>,
    /// IP address that this node advertises to other nodes [default: detected from the routing table]
    #[arg(long)]
    apiserver_advertise_address: Option<IpAddr>,
    /// IP addresses of this node, one per IP family of the cluster [default: detected from the routing table]
    #[arg(long, value_delimiter = ',')]
    node_ip: Vec<IpAddr>,
    /// Port that the API server on this node listens on [default: 6443]
    #[arg(long)]
    apiserver_bind_port: Option<u16>,
    /// CRI socket of the container runtime [default: the first found of containerd, CRI-O and cri-dockerd]
    #[arg(long)]
    cri_socket: Option<String>,
    /// Allow pods, and nodes in these networks, in ufw or firewalld, which is reloaded [default: this node's subnet]
    #[arg(long, value_name = "CIDR", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    #[arg(value_parser = firewall::parse_network)]
    open_firewall: Option<Vec<ipnet::IpNet>>,
    /// Preflight checks whose errors are shown as warnings, such as `Swap,Ports`, or `all`
    #[arg(long, value_delimiter = ',')]
    ignore_preflight_errors: Vec<String>,
}

impl NodeArgs {
    /// Applies the flags, which override the configuration file, and detects what neither sets. The address is taken
    /// from the route to `towards`.
    fn apply_to(&self, host: &mut Host, towards: Option<&str>) -> anyhow::Result<()> {
        let families = host.cluster.networking.service_subnet.families();
        let (node, endpoint) = (&mut host.local.node_registration, &mut host.local.endpoint);
        set(&mut node.name, &self.node_name);
        set(&mut node.cri_socket, &self.cri_socket);
        set(&mut endpoint.advertise_address, &self.apiserver_advertise_address);
        set(&mut endpoint.bind_port, &self.apiserver_bind_port);
        if node.name.is_empty() {
            node.name = system::hostname()?;
        }
        node.name.make_ascii_lowercase();
        // The certificates must cover the kubelet's `node-ip`, so kubeadm takes over that argument.
        let named = node.kubelet_extra_args.extract_if(.., |arg| arg.name == "node-ip").last();
        let mut own: Vec<IpAddr> = match named.filter(|_| self.node_ip.is_empty()) {
            Some(arg) => arg
                .value
                .split(',')
                .map(str::parse)
                .collect::<Result<_, _>>()
                .context("invalid node-ip in kubeletExtraArgs")?,
            None => self.node_ip.clone(),
        };
        own.retain(|own| !own.is_unspecified());
        let given = Some(endpoint.advertise_address).filter(|ip| !ip.is_unspecified() && !own.contains(ip));
        host.pinned_addresses = Some(own.iter().copied().chain(given).collect());
        let address = |is_ipv6: bool, towards| match own.iter().find(|own| own.is_ipv6() == is_ipv6) {
            Some(own) => Ok(*own),
            None => {
                daemon::flags::own_address(is_ipv6, towards).context("cannot detect the node IP address: set --node-ip")
            }
        };
        if endpoint.advertise_address.is_unspecified() {
            endpoint.advertise_address = address(families[0], towards)?;
        }
        host.second_address = families.get(1).map(|is_ipv6| address(*is_ipv6, None)).transpose()?;
        ensure!(
            own.iter().all(|own| host.addresses().any(|known| known == *own)),
            "node-ip may contain only the advertise address and, in a dual-stack cluster, one address of the second \
             IP family"
        );
        host.has_resolved = std::path::Path::new(crate::paths::SYSTEMD_RESOLV_CONF).exists();
        host.validate()
    }

    /// Plans the preflight checks. When a failed run is repeated, those that its own daemons and data would fail are
    /// left out.
    fn preflight(&self, host: &Host, run: &RunOptions) -> anyhow::Result<Plan> {
        let before = Host::installed()?;
        ensure!(
            before.as_ref().is_none_or(|before| *before == Host { pinned_addresses: None, ..host.clone() }),
            "this host is already set up with a different configuration: change it with `kubeadm upgrade apply \
             --config` or `kubeadm change-address`, or run `kubeadm reset` first"
        );
        let when = if before.is_some() { When::Always } else { When::BeforeSetup };
        let ignored = [&self.ignore_preflight_errors[..], &run.node_registration.ignore_preflight_errors].concat();
        if self.open_firewall.is_none() {
            firewall::warn_if_blocking();
        }
        let open = self.open_firewall.clone().map(Step::OpenFirewall);
        Ok(Plan::default().then("preflight", [Step::Preflight(when, ignored)]).then("firewall", open))
    }
}

/// Validates a node name. It is appended to an API path, where an empty name would select all Nodes.
fn node_name(text: &str) -> Result<String, &'static str> {
    if api::names::dns_1123_subdomain(text).is_empty() {
        Ok(text.to_owned())
    } else {
        Err("a node name must be a lowercase RFC 1123 subdomain")
    }
}

/// Upstream's flags that select the control plane's images.
#[derive(Debug, Args)]
struct ImageArgs {
    /// Kubernetes version of a new cluster: v1.36 or v1.37, with any patch version [default: v1.37]
    #[arg(long)]
    kubernetes_version: Option<String>,
    /// Ignored; accepted for compatibility with upstream kubeadm
    #[arg(long, hide = true)]
    image_repository: Option<String>,
}

impl ImageArgs {
    fn check(&self) -> anyhow::Result<Option<features::Version>> {
        if self.image_repository.is_some() {
            eprintln!("warning: --image-repository has no effect: components run from the package's binaries");
        }
        version_move::choice::requested(self.kubernetes_version.as_deref())
    }
}

fn set<T: Clone>(field: &mut T, given: &Option<T>) {
    if let Some(given) = given {
        field.clone_from(given);
    }
}

impl Cli {
    pub fn read<T: Into<std::ffi::OsString> + Clone>(words: impl IntoIterator<Item = T>) -> Result<Self, clap::Error> {
        let mut words = Vec::<std::ffi::OsString>::from_iter(words.into_iter().map(Into::into));
        move_kubeconfig_flag(&mut words);
        clap::FromArgMatches::from_arg_matches(&with_pflag_rules(Self::command()).try_get_matches_from(words)?)
    }
}

/// Moves a leading `--kubeconfig` behind the subcommand that it belongs to. Upstream accepts either order.
fn move_kubeconfig_flag(words: &mut [std::ffi::OsString]) {
    let command = match words.get(1).and_then(|word| word.to_str()) {
        Some("--kubeconfig") => 3,
        Some(word) if word.starts_with("--kubeconfig=") => 2,
        _ => return,
    };
    if let Some(words) = words.get_mut(1..=command) {
        words.rotate_right(1);
    }
}

/// Applies the rules of Go's pflag: a boolean flag accepts a value, and the last of a repeated flag wins.
fn with_pflag_rules(command: clap::Command) -> clap::Command {
    let valued = |arg: clap::Arg| match arg.get_action() {
        clap::ArgAction::SetTrue => daemon::flags::optional_value(arg)
            .value_parser(clap::builder::BoolishValueParser::new())
            .value_name("BOOL")
            .default_value("false")
            .hide_default_value(true)
            .hide_possible_values(true),
        _ => arg,
    };
    command.args_override_self(true).mut_args(valued).mut_subcommands(with_pflag_rules)
}

pub fn run(cli: Cli) -> anyhow::Result<()> {
    let level =
        if matches!(cli.command, Command::Certs(certs::Certs::Keep) | Command::VirtualIp) { "info" } else { "off" };
    let level = if matches!(&cli.command, Command::Fleet(fleet) if fleet.is_agent()) { "info" } else { level };
    daemon::telemetry::init_to(&cli.log, level, Default::default());
    match cli.command {
        Command::Init(args) => args.run(),
        Command::Join(args) => args.run(),
        Command::Reset(args) => args.run(),
        Command::RemoveNode { name, abandon_volumes, dry_run } => {
            let host = Host::control_plane()?;
            ensure!(name != host.name(), "cannot remove the local node with remove-node: run `kubeadm reset` instead");
            host_volumes::check_stranded(host.api(), &name, "kubeadm", abandon_volumes)?;
            Plan::default().then("remove-node", [Step::RemoveNode(name)]).run(&host, dry_run)
        }
        Command::ChangeAddress(args) => args.run(),
        Command::Token(args) => args.run(),
        Command::Certs(args) => args.run(),
        Command::Kubeconfig(args) => args.run(),
        Command::Users(args) => args.run(),
        Command::Upgrade(args) => args.run(),
        Command::Fleet(args) => args.run(std::sync::Arc::new(Host::current()?)),
        Command::Registries(args) => args.run(),
        Command::Backup { file, dry_run } => {
            Plan::default().then("backup", [Step::VerifiedBackup(file)]).run(&Host::control_plane()?, dry_run)
        }
        Command::ScheduledBackups(args) => args.run(),
        Command::Restore(args) => args.run(),
        Command::RestoreNamespace(args) => args.run(),
        Command::Recover(args) => args.run(),
        Command::MoveLeases(args) => system::RUNTIME.block_on(Box::pin(args.run())),
        Command::Migrate(args) => args.run(),
        Command::Config(args) => args.run(),
        Command::Volumes { command, kubeconfig, output } => command
            .run(&volumes::volume_host(&Host::current()?, kubeconfig.as_deref())?)
            .map(|(json, text)| output.print(&[json], || text)),
        Command::VirtualIp => crate::virtual_ip::run(&Host::control_plane()?),
        Command::OpenFirewall { networks } => firewall::open(&firewall::required_traffic(&Host::current()?), &networks),
        Command::Doctor(args) => doctor::run(Host::current()?, args),
        Command::Explain(Explain::Pod(args)) => explain::explain_pod(&args),
        Command::Explain(Explain::Decision(args)) => explain::explain_decision(&args),
        Command::Version { output } => {
            print!("{}", version(output.as_deref()));
            Ok(())
        }
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "kubeadm", &mut script);
            print!("{}", String::from_utf8_lossy(&script));
            Ok(())
        }
    }
}

fn version(output: Option<&str>) -> String {
    let (version, mut numbers) = (daemon::VERSION, daemon::VERSION[1..].split('.'));
    let all =
        serde_json::json!({"clientVersion": {"major": numbers.next(), "minor": numbers.next(), "gitVersion": version}});
    match output {
        None => format!("kubeadm version: {version}\n"),
        Some("short") => format!("{version}\n"),
        Some("json") => format!("{all:#}\n"),
        Some(_) => host_setup::yaml::render(&all),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstreams_command_lines_are_accepted() {
        for line in [
            "init --kubernetes-version v1.36.1 --skip-phases=addon/kube-proxy --upload-certs=True --token-ttl 0 --v=5",
            "init phase certs apiserver --apiserver-cert-extra-sans a --cert-dir /x",
            "join --discovery-file f --tls-bootstrap-token abcdef.0123456789abcdef",
            "join phase kubelet-start a:1 --discovery-token abcdef.0123456789abcdef",
            "join --open-firewall a:1 --open-firewall=10.0.0.0/8,fd00::/8",
            "reset -f --cri-socket unix:///x --cleanup-tmp-dir",
            "token create --ttl 0 --groups system:bootstrappers:a --usages authentication --dry-run",
            "--kubeconfig /k token create",
            "--kubeconfig=/k token delete abcdef",
            "reset -f --cert-dir /etc/kubernetes/ssl",
            "upgrade node --config=/c --etcd-upgrade=false",
            "certs check-expiration -o json",
            "certs keep -v 2 --logging-format json",
            "kubeconfig user --client-name a --org b --org c",
            "upgrade apply v1.36.1 -y --certificate-renewal=false",
            "upgrade apply v1.36.1 --certificate-renewal=False",
            "config images pull --kubernetes-version stable-1",
        ] {
            Cli::read(["kubeadm"].into_iter().chain(line.split(' '))).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn commands_that_change_certificates_have_a_dry_run() {
        for [command, what] in [["renew", "all"], ["rotate-ca", "trust"]] {
            assert!(Cli::read(["kubeadm", "certs", command, what, "--dry-run"]).is_ok(), "{command}");
        }
    }

    #[test]
    fn no_name_removes_all_nodes() {
        for (name, expected) in [("a.b", true), ("", false), ("/", false), ("?a", false)] {
            assert_eq!(Cli::read(["kubeadm", "remove-node", name]).is_ok(), expected, "{name:?}");
        }
    }
}

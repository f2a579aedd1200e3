//! The command line, with upstream's words and flags where it has them.

mod certs;
mod init;
mod join;
mod token;
mod upgrade;

use std::io::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::{Args, Parser, Subcommand};

use crate::config::Host;
use crate::doctor::{self, When};
use crate::plan::Plan;
use crate::shared::Shared;
use crate::step::Step;
use crate::{explain, system};

#[derive(Debug, Parser)]
#[command(name = "kubeadm", about = "Founds, joins, upgrades and leaves clusters", version = daemon::VERSION)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Make this host the first control plane of a cluster
    Init(Box<init::Init>),
    /// Make this host a worker or a control plane of a cluster
    Join(join::Join),
    /// Take this host out of its cluster, and remove what it has of it
    Reset {
        /// Do not ask
        #[arg(long, short)]
        force: bool,
        #[command(flatten)]
        steps: Steps,
    },
    /// Take a host that is gone out of the cluster
    RemoveNode { name: String },
    /// Handle bootstrap tokens
    Token(token::Tokens),
    /// Handle certificates
    #[command(subcommand)]
    Certs(certs::Certs),
    /// Make kubeconfigs
    #[command(subcommand)]
    Kubeconfig(certs::Kubeconfig),
    /// Run the programs of the installed package, or another configuration
    #[command(subcommand)]
    Upgrade(upgrade::Upgrade),
    /// Save the whole cluster, with its keys, in one file
    Backup { file: PathBuf },
    /// Make this host the one control plane of the cluster in a backup
    Restore(init::Restore),
    /// Print and check configuration
    #[command(subcommand)]
    Config(init::Config),
    /// Check this host and what it sees of the cluster, and say how to mend what is wrong
    Doctor,
    /// Tell why something is as it is
    #[command(subcommand)]
    Explain(Explain),
    /// Print the version
    Version,
}

#[derive(Debug, Subcommand)]
enum Explain {
    /// What each of the scheduler's plugins thinks of each node for a pod
    Pod(explain::PodArgs),
    /// The same at the time of a recorded decision, which is made again
    Decision(explain::DecisionArgs),
}

#[derive(Debug, Args)]
struct Steps {
    /// Print the steps, and do none
    #[arg(long)]
    dry_run: bool,
    /// Phases to leave out
    #[arg(long, value_delimiter = ',')]
    skip_phases: Vec<String>,
}

impl Steps {
    fn run(&self, plan: Plan, host: &Host) -> anyhow::Result<()> {
        plan.without(&self.skip_phases)?.run(host, self.dry_run)
    }
}

/// What says which host this is.
#[derive(Debug, Args)]
struct Local {
    /// This node's name [default: the host's]
    #[arg(long)]
    node_name: Option<String>,
    /// The address that other hosts reach this one at [default: by its routes]
    #[arg(long)]
    apiserver_advertise_address: Option<IpAddr>,
    /// This node's addresses, one of each of the cluster's IP families [default: by its routes]
    #[arg(long, value_delimiter = ',')]
    node_ip: Vec<IpAddr>,
    /// The port of its API server [default: 6443]
    #[arg(long)]
    apiserver_bind_port: Option<u16>,
    /// The runtime's socket [default: containerd's]
    #[arg(long)]
    cri_socket: Option<String>,
    /// Checks that may fail, or `all`
    #[arg(long, value_delimiter = ',')]
    ignore_preflight_errors: Vec<String>,
}

impl Local {
    /// Flags count more than a file; what neither says is found out, the address by the way to `towards`.
    fn fill(&self, host: &mut Host, towards: Option<&str>) -> anyhow::Result<()> {
        let families = host.cluster.networking.service_subnet.families();
        let (node, endpoint) = (&mut host.local.node_registration, &mut host.local.endpoint);
        set(&mut node.name, &self.node_name);
        set(&mut node.cri_socket, &self.cri_socket);
        set(&mut endpoint.advertise_address, &self.apiserver_advertise_address);
        set(&mut endpoint.bind_port, &self.apiserver_bind_port);
        if node.name.is_empty() {
            node.name = system::hostname()?;
        }
        // Certificates are made for these, so kubeadm must know what the kubelet is told.
        let named = node.kubelet_extra_args.extract_if(.., |arg| arg.name == "node-ip").last();
        let mut own: Vec<IpAddr> = match named.filter(|_| self.node_ip.is_empty()) {
            Some(arg) => arg.value.split(',').map(str::parse).collect::<Result<_, _>>().context("node-ip")?,
            None => self.node_ip.clone(),
        };
        own.retain(|own| !own.is_unspecified());
        let address = |is_ipv6: bool, towards| match own.iter().find(|own| own.is_ipv6() == is_ipv6) {
            Some(own) => Ok(*own),
            None => daemon::flags::own_address(is_ipv6, towards).context("give --node-ip"),
        };
        if endpoint.advertise_address.is_unspecified() {
            endpoint.advertise_address = address(families[0], towards)?;
        }
        host.second_address = families.get(1).map(|is_ipv6| address(*is_ipv6, None)).transpose()?;
        ensure!(
            own.iter().all(|own| host.addresses().any(|known| known == *own)),
            "node-ip must be the advertised address, and one of the cluster's second IP family if there is one"
        );
        host.has_resolved = std::path::Path::new(crate::paths::RESOLVED).exists();
        host.validate()
    }

    /// A run that has failed may be repeated; its own daemons are not in the way then.
    fn preflight(&self, host: &Host) -> anyhow::Result<Plan> {
        let before = Host::installed()?;
        ensure!(
            before.as_ref().is_none_or(|before| before == host),
            "this host is set up otherwise: see `kubeadm upgrade` and `kubeadm reset`"
        );
        let when = if before.is_some() { When::Always } else { When::Before };
        Ok(Plan::default().then("preflight", [Step::Check(when, self.ignore_preflight_errors.clone())]))
    }
}

fn set<T: Clone>(field: &mut T, given: &Option<T>) {
    if let Some(given) = given {
        field.clone_from(given);
    }
}

pub fn run(cli: Cli) -> anyhow::Result<()> {
    match cli.command {
        Command::Init(args) => args.run(),
        Command::Join(args) => args.run(),
        Command::Reset { force, steps } => reset(force, &steps),
        Command::RemoveNode { name } => {
            let host = Host::control_plane()?;
            ensure!(name != host.name(), "that is this host: `kubeadm reset` takes it out");
            Plan::default().then("remove-node", [Step::RemoveNode(name)]).run(&host, false)
        }
        Command::Token(args) => args.run(),
        Command::Certs(args) => args.run(),
        Command::Kubeconfig(args) => args.run(),
        Command::Upgrade(args) => args.run(),
        Command::Backup { file } => {
            Plan::default().then("backup", [Step::Backup(file)]).run(&Host::control_plane()?, false)
        }
        Command::Restore(args) => args.run(),
        Command::Config(args) => args.run(),
        Command::Doctor => doctor::run(&Host::current()?, When::Running, &[]),
        Command::Explain(Explain::Pod(args)) => explain::pod(&args),
        Command::Explain(Explain::Decision(args)) => explain::decision(&args),
        Command::Version => {
            println!("kubeadm version: {}", daemon::VERSION);
            Ok(())
        }
    }
}

fn reset(force: bool, steps: &Steps) -> anyhow::Result<()> {
    let host = Host::installed().ok().flatten().unwrap_or_default();
    let is_last = Shared::known().unwrap_or_default().servers.keys().all(|name| name == host.name());
    if !force && !steps.dry_run {
        let loss = if host.is_control_plane && is_last {
            "The whole cluster"
        } else {
            "All that this host has of its cluster"
        };
        print!("{loss} will be gone. Are you sure you want to proceed? [y/N]: ");
        std::io::stdout().flush()?;
        let answer = std::io::stdin().lines().next().transpose()?.unwrap_or_default();
        ensure!(matches!(&*answer.trim().to_lowercase(), "y" | "yes"), "aborted reset operation");
    }
    steps.run(Plan::reset(&host, is_last), &host)?;
    if is_last && !crate::files::is_empty(crate::paths::SNAPSHOTS) {
        println!("The backups of upgrades, with all keys, are still in {}", crate::paths::SNAPSHOTS);
    }
    if !host.is_control_plane && !host.name().is_empty() && !steps.dry_run {
        println!("A node may not delete itself: kubectl delete node {}", host.name());
    }
    Ok(())
}

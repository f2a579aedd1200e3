//! The command line and its dispatch.

use std::ffi::OsString;
use std::io::{ErrorKind, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser, Subcommand, ValueEnum};
use features::Version;
use inspect::{Verdict, history};
use serde_json::{Value, json};

use crate::catalog::{Catalog, Selector};
use crate::cluster::Cluster;
use crate::status::{self, State, Status};
use crate::{
    api_commands, config, down, forward, host, image_cache, image_list, images, kubeconfig, log_export, node_root,
    nodes, publish, snapshot_commands, supervisor, up, upgrade,
};

/// The exit code of `status` for a cluster that is not fully running. `systemctl status` uses the same.
const EXIT_NOT_RUNNING: u8 = 3;
/// The exit code of `why` when it finds a cause.
const EXIT_CAUSE_FOUND: u8 = 3;
/// The exit code of `why` when it finds no cause and cannot confirm that the object is healthy.
const EXIT_INCONCLUSIVE: u8 = 4;
const WHY_EXIT_CODES: &str = "Exit codes: 0 healthy, 1 error, 2 invalid usage, 3 cause found, 4 inconclusive.";
/// Under this file name, the program is the kubectl plugin, which runs only `why`.
const PLUGIN: &str = "kubectl-why";

/// Run local Kubernetes clusters, and inspect any cluster
#[derive(Debug, Parser)]
#[command(name = "coxswain", version = daemon::build_info::version())]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten, next_help_heading = "Global options")]
    selector: Selector,
    /// Output format. Progress and errors always go to standard error as text
    #[arg(short, long, global = true, value_enum, default_value = "text")]
    output: Format,
}

/// Explain why an object is broken, or scan a namespace or cluster for problems
#[derive(Debug, Parser)]
#[command(name = PLUGIN, bin_name = "kubectl why", version = daemon::build_info::version(), after_help = WHY_EXIT_CODES)]
struct Plugin {
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: Format,
    #[command(flatten)]
    why: api_commands::Why,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Text,
    Json,
    Yaml,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a cluster, or resume an existing one with its data and settings
    #[command(visible_alias = "start")]
    Up(Box<config::UpArgs>),
    /// Stop a cluster and its pods gracefully, and keep its data
    #[command(visible_alias = "stop")]
    Down {
        /// Also delete the cluster's data, its snapshots and its merged kubeconfig context. Mounted host directories are
        /// never deleted. Pods are not waited for, unless --grace-period is set
        #[arg(long)]
        wipe: bool,
        #[command(flatten)]
        grace: down::Grace,
    },
    /// Move a running cluster to another Kubernetes version, or back, without restarting its pods
    ///
    /// It first lists the workloads that the move could break. A move that would lose objects or fields is refused.
    Upgrade(upgrade::Args),
    /// List the current user's clusters
    #[command(visible_alias = "ls")]
    List,
    /// Show a cluster's nodes and components. Exits with 3 if the cluster is stopped or degraded
    Status,
    /// Print the log of a component, or export all logs
    Logs {
        /// Component as `status` lists it, for example kube-apiserver or node-1.kubelet
        #[arg(required_unless_present = "export")]
        component: Option<String>,
        /// Write the logs of all components and containers, the cluster's state and its events to a new directory. Keys,
        /// tokens and the values of Secrets are masked
        #[arg(long, value_name = "DIR", conflicts_with_all = ["component", "follow", "tail"])]
        export: Option<PathBuf>,
        /// Keep printing new lines
        #[arg(short, long)]
        follow: bool,
        /// Print only the last N lines
        #[arg(long, value_name = "N")]
        tail: Option<u64>,
    },
    /// Print the cluster administrator's kubeconfig
    Kubeconfig {
        /// Add the context coxswain-NAME to $KUBECONFIG or ~/.kube/config and switch to it. Under sudo, this changes
        /// the calling user's file
        #[arg(long)]
        merge: bool,
        #[command(flatten)]
        access: kubeconfig::Access,
    },
    /// Add, remove, stop, start or enter nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Publish node ports on the host, also while the cluster is running
    #[command(subcommand)]
    Port(PortCommand),
    /// Load and list the nodes' container images, or prune the shared image cache
    #[command(subcommand)]
    Image(ImageCommand),
    /// Save the cluster's objects, volumes and images, and reset it to them later
    #[command(subcommand)]
    Snapshot(snapshot_commands::Command),
    /// List the built-in volumes, adopt or erase orphaned and deleted ones, and move PVCs to another node or class
    Volumes(host_volumes::Volumes),
    /// Restore a deleted namespace or PVC from the object history, with its volumes but without Secrets
    RestoreNamespace(namespace_restore::Options),
    /// Explain why an object is broken, or scan a namespace or cluster for problems
    #[command(after_help = WHY_EXIT_CODES)]
    Why(Box<api_commands::Why>),
    /// List recent changes, show earlier versions of an object as diffs, or print one version as a manifest
    History(Box<api_commands::History>),
    /// Serve the web dashboard on loopback with your kubeconfig, and print a one-time link
    Dashboard(api_commands::Dashboard),
    /// Run a cluster as the main process of a container, until SIGTERM. This is the entry point of the image
    Container {
        #[command(flatten)]
        up: Box<config::UpArgs>,
        #[command(flatten)]
        grace: down::Grace,
    },
    /// Print the release and commit of this program, and the Kubernetes versions that it can run
    Version,
    /// Print a shell completion script
    Completion {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
    #[command(hide = true)]
    InternalSupervise,
    #[command(hide = true)]
    InternalInit { node: String },
    #[command(hide = true)]
    InternalForward { node: String },
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// Add a node to a running cluster
    Add,
    /// Stop a node gracefully, and delete it with its pods, images and files. The data of PersistentVolumes is kept
    Remove {
        /// Node name, for example node-2
        node: String,
        /// Remove the node even if it is running and has the only copy of PersistentVolumes; their data stays on disk
        #[arg(long)]
        abandon_volumes: bool,
        #[command(flatten)]
        grace: down::Grace,
    },
    /// Stop a node and its pods gracefully, and keep its data
    Stop {
        /// Node name, for example node-2
        node: String,
        #[command(flatten)]
        grace: down::Grace,
    },
    /// Start a stopped node
    Start {
        /// Node name, for example node-2
        node: String,
    },
    /// Run a command inside a node
    Exec {
        /// Node name, for example node-2
        node: String,
        /// Command and its arguments
        #[arg(trailing_var_arg = true, default_value = "sh")]
        command: Vec<OsString>,
    },
}

#[derive(Debug, Subcommand)]
enum PortCommand {
    /// Forward host ports to NodePorts or hostPorts
    Add {
        /// [ADDRESS:]HOST_PORT:NODE_PORT[/udp][@NODE]. The defaults are 127.0.0.1, TCP and node-1
        #[arg(required = true, value_name = "PORT")]
        ports: Vec<config::Port>,
    },
    /// Stop forwarding host ports
    Remove {
        /// Port number on the host. It is removed for every address and protocol
        #[arg(required = true, value_name = "HOST_PORT", value_parser = host_port)]
        ports: Vec<u16>,
    },
    /// List the published ports
    #[command(visible_alias = "ls")]
    List,
}

#[derive(Debug, Subcommand)]
enum ImageCommand {
    /// List the loaded and pulled images of the running nodes
    #[command(visible_alias = "ls")]
    List,
    /// Load images into every node, including nodes that are added later
    Load {
        /// OCI or `docker save` archive (plain or gzip), `-` for standard input, or an image in Docker or Podman
        #[arg(required = true, value_name = "SOURCE")]
        sources: Vec<String>,
        /// Name to give the image, for an archive that contains one image
        #[arg(long, value_name = "NAME:TAG")]
        tag: Option<String>,
    },
    /// Delete the cache of pulled images that all clusters share. Nodes keep their images
    Prune,
}

fn host_port(text: &str) -> Result<u16, &'static str> {
    text.parse().ok().ok_or("expected only the host's port number, such as 8080 for 8080:80")
}

impl Cli {
    /// Parses the arguments of this process, or exits with help or an error that names no hidden command.
    pub fn from_args() -> Self {
        if std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with(PLUGIN)) {
            let Plugin { output, why } = Plugin::parse();
            return Self { command: Command::Why(Box::new(why)), selector: Selector::default(), output };
        }
        Self::try_parse().unwrap_or_else(|error| match error.kind() {
            clap::error::ErrorKind::InvalidSubcommand => {
                Self::without_hidden_commands().try_get_matches().err().unwrap_or(error).exit()
            }
            _ => error.exit(),
        })
    }

    /// The command line without hidden commands, which clap would suggest and complete.
    fn without_hidden_commands() -> clap::Command {
        let all = Self::command();
        let command = clap::Command::new("coxswain").version(daemon::build_info::version()).subcommand_required(true);
        command.args(all.get_arguments()).subcommands(all.get_subcommands().filter(|command| !command.is_hide_set()))
    }

    /// Runs the command and returns the exit code of the process.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let Self { command, selector, output } = self;
        host::set_umask();
        match command {
            Command::Up(args) => {
                let cluster = up::run(&selector, &args, None)?;
                output.print(&json!(Status::of(&cluster)), &next_steps_hint(&cluster))?;
            }
            Command::Down { wipe, grace } => {
                let dir = selector.directory()?;
                let (config, warnings) = match Cluster::load(&dir)? {
                    Some(cluster) => (kubeconfig::admin_kubeconfig(&cluster).ok(), down::run(&dir, wipe, grace)?),
                    None => {
                        eprintln!("{}", selector.not_found(&dir));
                        (None, None)
                    }
                };
                let (found, warnings) = (warnings.is_some(), warnings.unwrap_or_default());
                if let Some(config) = config.filter(|_| wipe) {
                    up::warn_on_failure(kubeconfig::remove(&config));
                }
                let result = json!({"dir": dir, "stopped": found, "wiped": found && wipe, "warnings": warnings});
                output.print(&result, "")?;
            }
            Command::Upgrade(args) => {
                let cluster = upgrade::run(&selector, &args)?;
                let text = format!("Cluster {} is at Kubernetes {}.\n", cluster.name, cluster.kubernetes_version());
                output.print(&json!(Status::of(&cluster)), &text)?;
            }
            Command::List => {
                let all: Vec<Status> = Catalog::open()?.clusters().iter().map(Status::of).collect();
                output.print(&json!(all), &status::summary(&all))?;
            }
            Command::Status => {
                let status = Status::of(&selector.load()?);
                output.print(&json!(status), &status.details())?;
                return Ok(if status.state == State::Running { ExitCode::SUCCESS } else { EXIT_NOT_RUNNING.into() });
            }
            Command::Logs { export: Some(dir), .. } => {
                let warnings = log_export::run(&selector.load()?, &dir)?;
                warnings.iter().for_each(|warning| eprintln!("warning: {}", inspect::escape(warning)));
                let result = json!({"dir": dir.to_string_lossy(), "warnings": warnings});
                output.print(&result, &format!("Exported the logs to {}\n", dir.display()))?;
            }
            Command::Logs { component, follow, tail, export: None } => {
                anyhow::ensure!(
                    matches!(output, Format::Text),
                    "logs are printed as they were written; omit -o json or -o yaml"
                );
                let log = status::find_log(&selector.load()?, &component.unwrap_or_default())?;
                let lines = tail.map_or_else(|| "+1".to_owned(), |lines| lines.to_string());
                let mut tail = std::process::Command::new("tail");
                tail.args(["-n", &lines]).args(follow.then_some("-F")).arg(log);
                return Err(tail.exec()).context("failed to run tail");
            }
            Command::Kubeconfig { merge: false, access } => {
                let config = access.kubeconfig(&selector)?;
                output.print(&config, &serde_saphyr::to_string(&config)?)?;
            }
            Command::Kubeconfig { merge: true, access } => {
                let config = access.kubeconfig(&selector)?;
                let (file, context) = (kubeconfig::merge(&config)?, &config["current-context"]);
                let text = format!("Switched to context {context} in {}.\n", file.display());
                output.print(&json!({"context": context, "kubeconfig": file}), &text)?;
            }
            Command::Node(command) => return command.run(&selector, output),
            Command::Port(command) => {
                let ports = command.run(&selector)?.settings.ports;
                output.print(&json!(ports), &status::port_table(&ports))?;
            }
            Command::Image(ImageCommand::List) => {
                let all = image_list::list(&selector.load()?)?;
                output.print(&json!(all), &image_list::table(&all))?;
            }
            Command::Image(ImageCommand::Load { sources, tag }) => {
                let (cluster, _lock) = selector.lock()?;
                let names = images::load(&cluster, &sources, tag.as_deref())?;
                let text = String::from_iter(names.iter().map(|name| format!("Loaded {name}\n")));
                output.print(&json!({"images": names}), &text)?;
            }
            Command::Image(ImageCommand::Prune) => {
                image_cache::prune()?;
                output.print(&json!({"pruned": true}), "Pruned the shared image cache.\n")?;
            }
            Command::Snapshot(command) => {
                let (json, text) = command.run(&selector)?;
                output.print(&json, &text)?;
            }
            Command::Volumes(command) => {
                let (json, text) = command.run(&crate::volumes::volume_host(selector.load()?)?)?;
                output.print(&json, &text)?;
            }
            Command::RestoreNamespace(options) => {
                let (api, backups) = (selector.load()?.api()?, namespace_restore::Backups::None);
                let log: &mut dyn std::io::Write =
                    if matches!(output, Format::Text) { &mut std::io::stdout() } else { &mut std::io::stderr() };
                output.print(&namespace_restore::run(&api, &options, backups, None, log)?, "")?;
            }
            Command::Why(why) => {
                let report = why.run(&selector)?;
                output.print(&json!(report), &report.to_string())?;
                return Ok(match report.verdict {
                    Verdict::Healthy => ExitCode::SUCCESS,
                    Verdict::Problem => EXIT_CAUSE_FOUND.into(),
                    Verdict::Unknown => EXIT_INCONCLUSIVE.into(),
                });
            }
            Command::History(command) => {
                let history::Output { text, warnings } = command.run(&selector, output.for_history())?;
                warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
                write_stdout(text.as_bytes())?;
            }
            // JSON is also valid YAML.
            Command::Dashboard(dashboard) => dashboard.exec(&selector, !matches!(output, Format::Text))?,
            Command::Container { up, grace } => crate::container::run(&selector, *up, grace)?,
            Command::Version => print_version(output)?,
            Command::Completion { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Self::without_hidden_commands(), "coxswain", &mut script);
                write_stdout(&script)?;
            }
            Command::InternalSupervise => supervisor::run(&selector.load()?),
            Command::InternalInit { node } => node_root::run_init(&selector.load()?, &node)?,
            Command::InternalForward { node } => forward::run(&selector.load()?, &node)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl NodeCommand {
    fn run(self, selector: &Selector, output: Format) -> anyhow::Result<ExitCode> {
        let ((node, warnings), result) = match self {
            Self::Exec { node, command } => return nodes::exec(&selector.load()?, &node, &command),
            Self::Add => ((nodes::add(selector)?, Vec::new()), "added"),
            Self::Remove { node, abandon_volumes, grace } => {
                (nodes::remove(selector, &node, grace, abandon_volumes)?, "removed")
            }
            Self::Stop { node, grace } => (nodes::stop(selector, &node, grace)?, "stopped"),
            Self::Start { node } => ((nodes::start(selector, &node)?, Vec::new()), "started"),
        };
        let text = format!("node/{} {result}\n", node.name);
        let result = json!({"name": node.name, "address": node.address, "result": result, "warnings": warnings});
        output.print(&result, &text)?;
        Ok(ExitCode::SUCCESS)
    }
}

impl PortCommand {
    fn run(self, selector: &Selector) -> anyhow::Result<Cluster> {
        match self {
            Self::Add { ports } => selector.lock().and_then(|(cluster, _lock)| publish::add(&cluster, &ports)),
            Self::Remove { ports } => selector.lock().and_then(|(cluster, _lock)| publish::remove(&cluster, &ports)),
            Self::List => selector.load(),
        }
    }
}

impl Format {
    fn print(self, json: &Value, text: &str) -> anyhow::Result<()> {
        match self {
            Self::Text => write_stdout(text.as_bytes()),
            Self::Json => write_stdout(inspect::json_text(json).as_bytes()),
            Self::Yaml => write_stdout(inspect::yaml_text(json).as_bytes()),
        }
    }

    fn for_history(self) -> history::Format {
        match self {
            Self::Text => history::Format::Text,
            Self::Json => history::Format::Json,
            Self::Yaml => history::Format::Yaml,
        }
    }
}

fn print_version(output: Format) -> anyhow::Result<()> {
    use daemon::build_info::{RELEASE, commit, version};
    let served = Vec::from_iter(Version::ALL.iter().map(Version::to_string));
    let json = json!({"version": version(), "release": RELEASE, "commit": commit(), "kubernetesVersions": served});
    let commit = commit().unwrap_or("unknown (not a packaged build)");
    let served = format!("{} (new clusters get {})", served.join(", "), Version::LATEST);
    output
        .print(&json, &format!("coxswain {}\nRelease: {RELEASE}\nCommit: {commit}\nKubernetes: {served}\n", version()))
}

fn write_stdout(bytes: &[u8]) -> anyhow::Result<()> {
    match std::io::stdout().write_all(bytes) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.context("failed to write to standard output"),
    }
}

fn next_steps_hint(cluster: &Cluster) -> String {
    let connect = match host::sudo_user() {
        Some(_) => format!("sudo {} --merge", cluster.command_hint("kubeconfig")),
        None => format!("export KUBECONFIG={}", host::shell_quote(&cluster.kubeconfig().to_string_lossy())),
    };
    let resource = if cluster.has_nodes() { "nodes" } else { "namespaces" };
    let ingress = match cluster.settings.ports.iter().find(|port| port.node_port == 80) {
        _ if !cluster.has_ingress() => String::new(),
        Some(port) => format!("Once its pod is Ready, Traefik serves Ingresses at http://{}\n", port.host),
        None => format!("To reach Ingresses on localhost, run:\n  {}\n", cluster.command_hint("port add 8080:80")),
    };
    format!("To use the cluster, run:\n  {connect}\n  kubectl get {resource}\n{ingress}")
}

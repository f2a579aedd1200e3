//! The command line and its dispatch.

use std::ffi::OsString;
use std::io::{ErrorKind, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser, Subcommand, ValueEnum};
use inspect::{Verdict, history};
use serde_json::{Value, json};

use crate::catalog::{Catalog, Selector};
use crate::cluster::Cluster;
use crate::status::{self, State, Status};
use crate::{api_commands, config, down, forward, host, images, kubeconfig, node_root, nodes, supervisor, up};

/// The exit code of `status` for a cluster that is not fully running. `systemctl status` uses the same.
const NOT_RUNNING: u8 = 3;
/// The exit code of `why` when it finds a cause.
const CAUSE_FOUND: u8 = 3;
/// The exit code of `why` when it finds no cause and cannot confirm that the object is healthy.
const INCONCLUSIVE: u8 = 4;

/// Run local Kubernetes clusters, and inspect any cluster
#[derive(Debug, Parser)]
#[command(name = "coxswain", version = daemon::VERSION)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten, next_help_heading = "Global options")]
    selector: Selector,
    /// Output format. Progress and errors always go to standard error as text
    #[arg(short, long, global = true, value_enum, default_value = "text")]
    output: Format,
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
    Up(Box<config::UpFlags>),
    /// Stop a cluster and its pods gracefully, and keep its data
    Down {
        /// Also delete the cluster's data and its merged kubeconfig context. Mounted host directories are never deleted.
        /// Pods are not waited for, unless --grace-period is set
        #[arg(long)]
        wipe: bool,
        #[command(flatten)]
        grace: down::Grace,
    },
    /// List the current user's clusters
    List,
    /// Show a cluster's nodes and components. Exits with 3 if the cluster is stopped or degraded
    Status,
    /// Print the log of a component
    Logs {
        /// Component as `status` lists it, for example kube-apiserver or node-1.kubelet
        component: String,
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
    },
    /// Add, remove, stop, start or enter nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Load container images into the nodes
    #[command(subcommand)]
    Image(ImageCommand),
    /// List the volumes of the default StorageClass, and adopt or remove orphaned ones
    Volumes(kubeadm::cli::Volumes),
    /// Explain why an object is broken
    #[command(after_help = "Exit codes: 0 healthy, 1 error, 2 invalid usage, 3 cause found, 4 inconclusive.")]
    Why(api_commands::Why),
    /// Show earlier versions of an object as diffs, or print one version as a manifest
    History(api_commands::History),
    /// Serve the web dashboard on loopback with your kubeconfig, and print a one-time link
    Dashboard(api_commands::Dashboard),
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
enum ImageCommand {
    /// Load images into every node, including nodes that are added later
    Load {
        /// OCI or `docker save` archive (plain or gzip), `-` for standard input, or an image in Docker or Podman
        #[arg(required = true, value_name = "SOURCE")]
        sources: Vec<String>,
        /// Name to give the image, for an archive that contains one image
        #[arg(long, value_name = "NAME:TAG")]
        tag: Option<String>,
    },
}

impl Cli {
    /// Runs the command and returns the exit code of the process.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let Self { command, selector, output } = self;
        host::set_umask();
        match command {
            Command::Up(args) => {
                let cluster = up::run_with(&selector, &args.flags, args.switches, None)?;
                output.print(&json!(Status::of(&cluster)), &next_steps(&cluster))?;
            }
            Command::Down { wipe, grace } => {
                let dir = selector.directory()?;
                let config = Cluster::load(&dir)?.and_then(|cluster| kubeconfig::of(&cluster).ok());
                let warnings = down::run_with(&dir, wipe, grace)?;
                let (found, warnings) = (warnings.is_some(), warnings.unwrap_or_default());
                if let Some(config) = config.filter(|_| wipe) {
                    up::undo(kubeconfig::remove(&config));
                }
                let result = json!({"dir": dir, "stopped": found, "wiped": found && wipe, "warnings": warnings});
                output.print(&result, "")?;
            }
            Command::List => {
                let all: Vec<Status> = Catalog::open()?.clusters().iter().map(Status::of).collect();
                output.print(&json!(all), &status::summary(&all))?;
            }
            Command::Status => {
                let status = Status::of(&selector.load()?);
                output.print(&json!(status), &status.details())?;
                return Ok(if status.state == State::Running { ExitCode::SUCCESS } else { NOT_RUNNING.into() });
            }
            Command::Logs { component, follow, tail } => {
                anyhow::ensure!(
                    matches!(output, Format::Text),
                    "logs are printed as they were written; omit -o json or -o yaml"
                );
                let log = status::find_log(&selector.load()?, &component)?;
                let lines = tail.map_or_else(|| "+1".to_owned(), |lines| lines.to_string());
                let mut tail = std::process::Command::new("tail");
                tail.args(["-n", &lines]).args(follow.then_some("-F")).arg(log);
                return Err(tail.exec()).context("failed to run tail");
            }
            Command::Kubeconfig { merge: false } => {
                let config = kubeconfig::of(&selector.load()?)?;
                output.print(&config, &serde_saphyr::to_string(&config)?)?;
            }
            Command::Kubeconfig { merge: true } => {
                let config = kubeconfig::of(&selector.load()?)?;
                let (file, context) = (kubeconfig::merge(&config)?, &config["current-context"]);
                let text = format!("Switched to context {context} in {}.\n", file.display());
                output.print(&json!({"context": context, "kubeconfig": file}), &text)?;
            }
            Command::Node(command) => return command.run(&selector, output),
            Command::Image(ImageCommand::Load { sources, tag }) => {
                let (cluster, _lock) = selector.lock()?;
                let names = images::load(&cluster, &sources, tag.as_deref())?;
                let text = String::from_iter(names.iter().map(|name| format!("Loaded {name}\n")));
                output.print(&json!({"images": names}), &text)?;
            }
            Command::Volumes(command) => {
                let (json, text) = command.run(&crate::volumes::of(selector.load()?)?)?;
                output.print(&json, &text)?;
            }
            Command::Why(why) => {
                let report = why.run(&selector)?;
                output.print(&json!(report), &report.to_string())?;
                return Ok(match report.verdict {
                    Verdict::Healthy => ExitCode::SUCCESS,
                    Verdict::Problem => CAUSE_FOUND.into(),
                    Verdict::Unknown => INCONCLUSIVE.into(),
                });
            }
            Command::History(command) => {
                let history::Output { text, warnings } = command.run(&selector, output.for_history())?;
                warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
                write_stdout(text.as_bytes())?;
            }
            // JSON is also valid YAML.
            Command::Dashboard(dashboard) => dashboard.exec(&selector, !matches!(output, Format::Text))?,
            Command::Completion { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Self::command(), "coxswain", &mut script);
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
            Self::Remove { node, grace } => (nodes::remove(selector, &node, grace)?, "removed"),
            Self::Stop { node, grace } => (nodes::stop(selector, &node, grace)?, "stopped"),
            Self::Start { node } => ((nodes::start(selector, &node)?, Vec::new()), "started"),
        };
        let text = format!("node/{} {result}\n", node.name);
        let result = json!({"name": node.name, "address": node.address, "result": result, "warnings": warnings});
        output.print(&result, &text)?;
        Ok(ExitCode::SUCCESS)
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

fn write_stdout(bytes: &[u8]) -> anyhow::Result<()> {
    match std::io::stdout().write_all(bytes) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.context("failed to write to standard output"),
    }
}

fn next_steps(cluster: &Cluster) -> String {
    let connect = match host::sudo_user() {
        Some(_) => format!("sudo {} --merge", cluster.command("kubeconfig")),
        None => format!("export KUBECONFIG={}", host::shell_quote(&cluster.kubeconfig().to_string_lossy())),
    };
    let resource = if cluster.has_nodes() { "nodes" } else { "namespaces" };
    format!("To use the cluster, run:\n  {connect}\n  kubectl get {resource}\n")
}

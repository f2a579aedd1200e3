//! `kubeadm registries`.

use std::path::PathBuf;

use anyhow::ensure;
use clap::Subcommand;

use super::cluster::{self, SECRET};
use super::settings::Settings;
use crate::rest::Api;

/// The subcommands of `kubeadm registries`.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Registries {
    /// Replace the registry settings of all nodes; changed credentials restart containerd, but no container
    Apply {
        /// YAML file with the settings; `registries: {}` removes them
        file: PathBuf,
        /// Validate the file and print its settings, without credentials
        #[arg(long)]
        dry_run: bool,
    },
    /// Print the settings without credentials, and each node's result; fails while a node is pending or has failed
    Status,
    /// Apply the cluster's settings on this node now; the kube-registries unit runs this
    Sync,
}

/// The node on which a command runs.
pub trait Node {
    /// Connects with the node's credentials. If `as_admin` is set, fails on a worker.
    fn connect(&self, as_admin: bool) -> anyhow::Result<Api>;
    /// Returns the node's name and CRI socket.
    fn name_and_socket(&self) -> anyhow::Result<(String, String)>;
}

impl Registries {
    /// Runs the command.
    pub fn run(self, node: &dyn Node) -> anyhow::Result<()> {
        match self {
            Self::Apply { file, dry_run } => {
                let settings = Settings::read(&file)?;
                print_summary(&settings);
                if !dry_run {
                    cluster::upload(&node.connect(true)?, &settings)?;
                    println!(
                        "Stored in Secret kube-system/{SECRET}. Follow the nodes with `kubeadm registries status`."
                    );
                }
                Ok(())
            }
            Self::Status => print_status(&node.connect(true)?),
            Self::Sync => {
                let (name, socket) = node.name_and_socket()?;
                cluster::sync(&node.connect(false)?, &name, &socket)
            }
        }
    }
}

fn print_summary(settings: &Settings) {
    println!(
        "{}",
        if settings.is_empty() { "No registry settings.".to_owned() } else { settings.summary().join("\n") }
    );
}

fn print_status(api: &Api) -> anyhow::Result<()> {
    let Some(secret) = cluster::fetch(api)? else {
        println!("Secret kube-system/{SECRET} does not exist. Create it with `kubeadm registries apply FILE`.");
        return Ok(());
    };
    print_summary(&cluster::settings(&secret)?);
    let nodes = api.list("/api/v1/nodes")?;
    let rows = Vec::from_iter(
        nodes
            .iter()
            .map(|node| (node["metadata"]["name"].as_str().unwrap_or_default(), cluster::status(&secret, node))),
    );
    let width = rows.iter().map(|(name, _)| name.len()).fold("NODE".len(), usize::max);
    println!("\n{:width$}   STATUS", "NODE");
    for (name, status) in &rows {
        println!("{name:width$}   {}", status.replace(char::is_control, " "));
    }
    ensure!(
        rows.iter().all(|(_, status)| cluster::is_done(status)),
        "not all nodes have the settings: if that lasts, check `journalctl -u kube-certs -u kube-registries` there"
    );
    Ok(())
}

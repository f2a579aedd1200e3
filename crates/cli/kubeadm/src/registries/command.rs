//! `kubeadm registries`.

use std::path::PathBuf;

use anyhow::ensure;
use api::meta;
use clap::Subcommand;
use host_setup::rest::Api;
use host_setup::table;

use super::cluster::{self, SECRET};
use super::settings::Settings;
use crate::config::Host;

#[derive(Debug, Subcommand)]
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

impl Registries {
    /// Reads the host's configuration only when it is needed, so that `--dry-run` works anywhere.
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Apply { file, dry_run } => {
                let settings = Settings::read(&file)?;
                print_summary(&settings);
                if !dry_run {
                    cluster::upload(&Host::control_plane()?.api()?, &settings)?;
                    println!(
                        "Stored in Secret kube-system/{SECRET}. Follow the nodes with `kubeadm registries status`."
                    );
                }
                Ok(())
            }
            Self::Status => print_status(&Host::control_plane()?.api()?),
            Self::Sync => {
                let host = Host::current()?;
                cluster::sync(&host.api()?, host.name(), &host.local.node_registration.cri_socket)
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
    let row = |node| [meta::name(node).to_owned(), cluster::status(&secret, node).replace(char::is_control, " ")];
    print!("\n{}", table::render(["NODE", "STATUS"], nodes.iter().map(row)));
    ensure!(
        nodes.iter().all(|node| cluster::is_done(cluster::status(&secret, node))),
        "not all nodes have the settings: if that lasts, check `journalctl -u kube-certs -u kube-registries` there"
    );
    Ok(())
}

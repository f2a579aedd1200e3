//! `config`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;

use super::Source;
use crate::config::{self, Host, Joining, Purpose, Resetting};
use crate::token::Grant;
use crate::{daemons, files, system};

#[derive(Debug, Subcommand)]
pub enum Config {
    /// Print a configuration that --config takes
    Print {
        /// The defaults of a command, or what this host runs with
        #[arg(value_parser = ["init-defaults", "join-defaults", "reset-defaults", "current"])]
        which: String,
        /// Documents to print besides
        #[arg(long, value_delimiter = ',', value_parser = ["KubeletConfiguration", "KubeProxyConfiguration"])]
        component_configs: Vec<String>,
    },
    /// Check a file, but for the configurations of kubelet and proxy
    Validate {
        #[arg(long)]
        config: PathBuf,
    },
    /// Write a file of v1beta3 as v1beta4
    Migrate {
        #[arg(long)]
        old_config: PathBuf,
        /// [default: the standard output]
        #[arg(long)]
        new_config: Option<PathBuf>,
    },
    /// List or pull the one image that a node needs, that of containerd's sandboxes
    Images(Images),
}

#[derive(Debug, Args)]
pub struct Images {
    #[arg(value_parser = ["list", "pull"])]
    verb: String,
    #[arg(long)]
    config: Option<PathBuf>,
    /// The runtime's socket [default: containerd's]
    #[arg(long)]
    cri_socket: Option<String>,
    #[command(flatten)]
    source: Source,
}

impl Config {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Print { which, component_configs } => print!("{}", printed(&which, &component_configs)?),
            Self::Validate { config } => validate(&config).map(|()| println!("ok"))?,
            Self::Migrate { old_config, new_config } => {
                validate(&old_config)?;
                let all = config::migrate(&files::text(old_config)?)?;
                let text = Vec::from_iter(all.iter().map(|document| document.trim_start_matches('\n'))).join("---\n");
                match new_config {
                    Some(path) => files::write(&path, &text, files::PRIVATE)?,
                    None => print!("{text}"),
                }
            }
            Self::Images(images) => images.run()?,
        }
        Ok(())
    }
}

fn printed(which: &str, besides: &[String]) -> anyhow::Result<String> {
    let proxy =
        json!({"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", "mode": "iptables"});
    Ok(match which {
        "current" => Host::current()?.yaml(),
        "join-defaults" => config::yaml(&json!(Joining::default())),
        "reset-defaults" => config::yaml(&json!(Resetting::default())),
        _ if besides.iter().any(|kind| proxy["kind"] == **kind) => Host { proxy, ..Host::default() }.yaml(),
        _ => Host::default().yaml(),
    })
}

fn validate(path: &Path) -> anyhow::Result<()> {
    let mut host = Host { is_control_plane: true, ..Host::default() };
    let run = host.overlay(Some(path), Purpose::Init)?;
    let to_join =
        run.joining.into_iter().flat_map(|it| [it.discovery.bootstrap_token.token, it.discovery.tls_bootstrap_token]);
    for token in to_join.map(|token| config::BootstrapToken { token, ..Default::default() }).chain(run.bootstrap_tokens)
    {
        Grant::new(&token, jiff::Timestamp::now())?;
    }
    if host.name().is_empty() {
        host.local.node_registration.name = "node".to_owned();
    }
    host.validate().and_then(|()| daemons::files(&host)).map(drop)
}

impl Images {
    fn run(self) -> anyhow::Result<()> {
        let mut host = Host::default();
        host.overlay(self.config.as_deref(), Purpose::Init)?;
        let image = self.source.check().and_then(|()| system::sandbox_image())?;
        if self.verb == "pull" {
            system::pull(&self.cri_socket.unwrap_or(host.local.node_registration.cri_socket), &image)?;
            print!("[config/images] Pulled ");
        }
        println!("{image}");
        Ok(())
    }
}

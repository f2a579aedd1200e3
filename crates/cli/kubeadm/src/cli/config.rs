//! `config`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use host_setup::{files, yaml};
use serde_json::json;

use super::ImageArgs;
use crate::config::{self, ConfigCommand, Host, JoinConfiguration, ResetConfiguration};
use crate::runtime;
use crate::token::ValidatedToken;
use crate::{daemons, images, paths};

#[derive(Debug, Subcommand)]
pub enum Config {
    /// Print a kubeadm configuration in the format that --config accepts
    Print {
        /// Configuration to print: the defaults of a command, or this host's current configuration
        #[arg(value_parser = ["init-defaults", "join-defaults", "reset-defaults", "current"])]
        which: String,
        /// Component configurations to include with init-defaults
        #[arg(long, value_delimiter = ',', value_parser = ["KubeletConfiguration", "KubeProxyConfiguration"])]
        component_configs: Vec<String>,
    },
    /// Validate a kubeadm configuration file, including its kubelet and kube-proxy settings
    Validate {
        /// Path of the kubeadm configuration file to validate
        #[arg(long)]
        config: PathBuf,
    },
    /// Convert a kubeadm configuration file from v1beta3 to v1beta4
    Migrate {
        /// Path of the kubeadm configuration file to convert
        #[arg(long)]
        old_config: PathBuf,
        /// File to write the converted configuration to [default: standard output]
        #[arg(long)]
        new_config: Option<PathBuf>,
    },
    /// List or pull the runtime's sandbox (pause) image, the only image that a node requires, or import image archives
    Images(Images),
}

#[derive(Debug, Args)]
pub struct Images {
    /// Print the name of the sandbox image, pull it, or import the archives in /var/lib/kubeadm/images
    #[arg(value_parser = ["list", "pull", "import"])]
    verb: String,
    /// Path of a kubeadm configuration file to read the CRI socket from
    #[arg(long)]
    config: Option<PathBuf>,
    /// CRI socket of the container runtime [default: the first found of containerd, CRI-O and cri-dockerd]
    #[arg(long)]
    cri_socket: Option<String>,
    #[command(flatten)]
    source: ImageArgs,
}

impl Config {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Print { which, component_configs } => print!("{}", render_config(&which, &component_configs)?),
            Self::Validate { config } => {
                let host = validate(&config)?;
                crate::cert_dir::check(&host)?;
                let ignored = crate::component_configs::check(&host)?;
                if !ignored.is_empty() {
                    eprintln!("warning: the kubelet ignores {}", ignored.join(", "));
                }
                println!("ok");
            }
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

fn render_config(which: &str, besides: &[String]) -> anyhow::Result<String> {
    let proxy =
        json!({"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", "mode": "iptables"});
    Ok(match which {
        "current" => Host::current()?.yaml(),
        "join-defaults" => yaml::render(&json!(JoinConfiguration::default())),
        "reset-defaults" => yaml::render(&json!(ResetConfiguration::default())),
        _ if besides.iter().any(|kind| proxy["kind"] == **kind) => Host { proxy, ..Host::default() }.yaml(),
        _ => Host::default().yaml(),
    })
}

fn validate(path: &Path) -> anyhow::Result<Host> {
    let mut host = Host { is_control_plane: true, ..Host::default() };
    let run = host.load_config_file(Some(path), ConfigCommand::Init)?;
    let to_join =
        run.joining.into_iter().flat_map(|it| [it.discovery.bootstrap_token.token, it.discovery.tls_bootstrap_token]);
    for token in to_join.map(|token| config::BootstrapToken { token, ..Default::default() }).chain(run.bootstrap_tokens)
    {
        ValidatedToken::new(&token, jiff::Timestamp::now())?;
    }
    if host.name().is_empty() {
        host.local.node_registration.name = "node".to_owned();
    }
    let existing = Host::installed().ok().flatten().map(|installed| installed.kubernetes_versions);
    host.kubernetes_versions = version_move::choice::versions_for_init(
        run.kubernetes_version,
        existing,
        &daemons::version_sensitive_settings(&host),
    )?;
    host.validate_fields()?;
    host.require_etcd_ca().unwrap_or_else(|error| eprintln!("warning: {error}"));
    daemons::release_files(&host).map(|_| host)
}

impl Images {
    fn run(self) -> anyhow::Result<()> {
        let mut host = Host::installed().ok().flatten().filter(|_| self.verb == "import").unwrap_or_default();
        host.load_config_file(self.config.as_deref(), ConfigCommand::Init)?;
        let socket = self.cri_socket.unwrap_or(host.local.node_registration.cri_socket);
        if self.verb == "import" {
            return images::import(&socket, paths::IMAGES.as_ref()).and(images::ensure_sandbox(&socket));
        }
        let image = self.source.check().and_then(|_| runtime::sandbox_image(&socket))?;
        if self.verb == "pull" {
            runtime::pull(&socket, &image)?;
            print!("[config/images] Pulled ");
        }
        println!("{image}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_etcd_without_files_is_valid_as_upstream() -> anyhow::Result<()> {
        let (file, head) =
            (tempfile::NamedTempFile::new()?, "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration");
        for (fields, is_valid) in [("", true), (", certFile: /c, keyFile: /k", false)] {
            std::fs::write(&file, format!("{head}\netcd: {{external: {{endpoints: ['https://a:1']{fields}}}}}"))?;
            assert_eq!(validate(file.path()).is_ok(), is_valid, "{fields}");
        }
        Ok(())
    }
}

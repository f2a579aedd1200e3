//! Command-line flags. A flag given wins over the configuration file.

use std::path::PathBuf;

use clap::Parser;

#[derive(Debug, Parser)]
#[command(name = "kubelet", version = daemon::VERSION, args_override_self = true, about = "Runs the pods bound to this node")]
pub struct Flags {
    /// Path to a KubeletConfiguration (kubelet.config.k8s.io/v1beta1) in YAML
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// A directory whose files *.conf are laid over that, in the order of their names
    #[arg(long)]
    pub config_dir: Option<PathBuf>,
    /// Path to a kubeconfig; without one the kubelet runs static pods only
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// With which the node asks for its certificate, if --kubeconfig has none that holds; that file is written then
    #[arg(long, requires = "kubeconfig")]
    pub bootstrap_kubeconfig: Option<PathBuf>,
    /// Where the certificates are kept that the kubelet makes or asks for [default: pki in --root-dir]
    #[arg(long)]
    pub cert_dir: Option<PathBuf>,
    /// `external`: a cloud's controller completes the node
    #[arg(long, default_value = "", value_parser = ["", "external"])]
    pub cloud_provider: String,
    /// A CredentialProviderConfig, or a directory of them: programs that know passwords of registries
    #[arg(long, requires = "image_credential_provider_bin_dir")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Where those programs are
    #[arg(long)]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// The node's name, instead of the host's
    #[arg(long)]
    pub hostname_override: Option<String>,
    /// The node's addresses, comma separated: at most one per family
    #[arg(long, value_delimiter = ',')]
    pub node_ip: Vec<String>,
    /// Directory for volumes, pods and other state
    #[arg(long, default_value = "/var/lib/kubelet")]
    pub root_dir: PathBuf,
    /// Labels to register the node with: key=value pairs, comma separated
    #[arg(long, value_delimiter = ',')]
    pub node_labels: Vec<String>,
    /// Taints to register the node with: key=value:effect, comma separated
    #[arg(long, value_delimiter = ',')]
    pub register_with_taints: Vec<String>,
    #[command(flatten)]
    pub fields: crate::config::Overrides,
    #[command(flatten)]
    pub log: daemon::LogArgs,
}

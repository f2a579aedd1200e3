//! Command-line flags. They take precedence over the configuration file.

use std::path::PathBuf;

use clap::Parser;

use crate::overrides::Overrides;

#[derive(Debug, Parser)]
#[command(name = "kubelet", version = daemon::build_info::version(), args_override_self = true)]
// Upstream's kubeadm requires `--version` to print "Kubernetes v...".
#[command(display_name = "Kubernetes")]
#[command(about = "Node agent that runs the pods scheduled to this node")]
#[command(args = crate::unsupported::flags())]
pub struct Flags {
    /// Path to a KubeletConfiguration (kubelet.config.k8s.io/v1beta1) in YAML
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Directory of *.conf drop-in files that override --config, applied in file name order
    #[arg(long)]
    pub config_dir: Option<PathBuf>,
    /// Kubeconfig file for connecting to the API server. Without it the kubelet runs only static pods
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig file used to request a client certificate if --kubeconfig has no valid one. On success, the
    /// --kubeconfig file is written
    #[arg(long, requires = "kubeconfig")]
    pub bootstrap_kubeconfig: Option<PathBuf>,
    /// Directory for the certificates that the kubelet generates or requests [default: pki in --root-dir]
    #[arg(long)]
    pub cert_dir: Option<PathBuf>,
    /// Set to `external` if a cloud controller manager initializes this node
    #[arg(long, default_value = "", value_parser = ["", "external"])]
    pub cloud_provider: String,
    /// CredentialProviderConfig file, or a directory of them, that configures image credential provider plugins
    #[arg(long, requires = "image_credential_provider_bin_dir")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of the image credential provider plugin binaries
    #[arg(long)]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// Node name to use instead of the hostname
    #[arg(long)]
    pub hostname_override: Option<String>,
    /// Comma-separated IP addresses of the node: at most one IPv4 and one IPv6 address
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
    pub fields: Overrides,
    #[command(flatten)]
    pub log: daemon::LogArgs,
}

impl Flags {
    /// Returns the value of `--emulated-version`.
    pub fn emulated_version(&self) -> features::Version {
        let emulation: Result<daemon::emulation::Emulation, _> = clap::FromArgMatches::from_arg_matches(&self.fields.0);
        emulation.unwrap_or_default().version()
    }
}

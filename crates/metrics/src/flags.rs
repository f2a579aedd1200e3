//! Flags, named as metrics-server names them.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Parser;
use daemon::LogArgs;

/// The metrics.k8s.io API: how much processor and memory nodes and pods use
#[derive(Debug, Parser)]
#[command(name = "kube-metrics", version = daemon::VERSION, args_override_self = true)]
pub struct Flags {
    /// Path to a kubeconfig file; its identity is shown to kubelets, too
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// Address on which the API, health and metrics are served
    #[arg(long, default_value = "0.0.0.0")]
    pub bind_address: IpAddr,
    /// HTTPS port
    #[arg(long, default_value_t = 4443)]
    pub secure_port: u16,
    /// Certificate for HTTPS
    #[arg(long)]
    pub tls_cert_file: PathBuf,
    /// Private key matching --tls-cert-file
    #[arg(long)]
    pub tls_private_key_file: PathBuf,
    /// Whose certificates are taken: the authority of the API server's front proxy, which has asked whether the client may
    #[arg(long)]
    pub requestheader_client_ca_file: PathBuf,
    /// The common names that such a certificate may have; any if none is given
    #[arg(long, value_delimiter = ',')]
    pub requestheader_allowed_names: Vec<String>,
    #[command(flatten)]
    pub log: LogArgs,
}

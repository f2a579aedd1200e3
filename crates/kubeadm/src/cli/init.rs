//! `init`, `restore` and `config`: the first control plane of a cluster.

use std::path::PathBuf;

use anyhow::ensure;
use clap::{Args, Subcommand};
use jiff::{SignedDuration, Timestamp};

use super::certs::{DirArgs, report};
use super::{Local, Steps, set};
use crate::certs::{self, Renew};
use crate::config::{Host, Servers};
use crate::release::Release;
use crate::rest::Api;
use crate::subnets::Subnets;
use crate::token::{self, Token};
use crate::{backup, daemons, files, paths, sealed};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Init {
    #[command(subcommand)]
    phase: Option<Part>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The bootstrap token [default: a new one]
    #[arg(long)]
    token: Option<Token>,
    /// For how long it holds; 0s is for ever
    #[arg(long, default_value = "24h")]
    token_ttl: SignedDuration,
    #[command(flatten)]
    upload: Upload,
    #[command(flatten)]
    steps: Steps,
}

#[derive(Debug, Args)]
struct Upload {
    /// Keep authorities and keys in the cluster for two hours, encrypted, for control planes that join
    #[arg(long)]
    upload_certs: bool,
    /// What they are encrypted with: 64 hex digits [default: a new one]
    #[arg(long, requires = "upload_certs")]
    certificate_key: Option<String>,
}

#[derive(Debug, Args)]
struct ClusterArgs {
    /// An InitConfiguration and a ClusterConfiguration of kubeadm.k8s.io/v1beta4, and a KubeletConfiguration; any of them
    #[arg(long)]
    config: Option<PathBuf>,
    #[command(flatten)]
    local: Local,
    /// A balancer in front of all API servers; none is needed
    #[arg(long)]
    control_plane_endpoint: Option<String>,
    /// Further names and addresses of the API server
    #[arg(long, value_delimiter = ',')]
    apiserver_cert_extra_sans: Vec<String>,
    /// The range of Service addresses, or one of each IP family [default: 10.96.0.0/12]
    #[arg(long)]
    service_cidr: Option<Subnets>,
    /// The range of pod addresses, of the same families [default: 10.244.0.0/16]
    #[arg(long)]
    pod_network_cidr: Option<Subnets>,
    /// The cluster's DNS domain [default: cluster.local]
    #[arg(long)]
    service_dns_domain: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// Carry out a single phase
    #[command(subcommand)]
    Phase(Phase),
}

#[derive(Debug, Subcommand)]
enum Phase {
    /// Make the certificates that are missing or due
    #[command(subcommand)]
    Certs(AllOf),
    /// Make the kubeconfigs that are missing or due
    #[command(subcommand)]
    Kubeconfig(AllOf),
    /// Upload authorities and keys again, and print what they are encrypted with
    UploadCerts(Upload),
}

#[derive(Debug, Subcommand)]
enum AllOf {
    /// All of them
    All {
        #[command(flatten)]
        dirs: DirArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

impl ClusterArgs {
    fn host(&self) -> anyhow::Result<Host> {
        let mut host = Host { is_control_plane: true, ..Host::default() };
        self.config.iter().try_for_each(|file| host.overlay(file).map(drop))?;
        set(&mut host.cluster.control_plane_endpoint, &self.control_plane_endpoint);
        set(&mut host.cluster.networking.service_subnet, &self.service_cidr);
        set(&mut host.cluster.networking.pod_subnet, &self.pod_network_cidr);
        set(&mut host.cluster.networking.dns_domain, &self.service_dns_domain);
        host.cluster.api_server.cert_sans.extend(self.apiserver_cert_extra_sans.clone());
        self.local.fill(&mut host, None)?;
        host.complete_endpoint();
        Ok(host)
    }
}

impl Upload {
    fn key(&self) -> anyhow::Result<Option<String>> {
        let key = self.certificate_key.clone().unwrap_or_else(sealed::new_key);
        ensure!(
            key.len() == 64 && key.bytes().all(|c| c.is_ascii_hexdigit()),
            "--certificate-key is 64 hex digits: see `kubeadm certs certificate-key`"
        );
        Ok(self.upload_certs.then_some(key))
    }
}

impl Init {
    pub fn run(self) -> anyhow::Result<()> {
        if let Some(Part::Phase(phase)) = self.phase {
            return phase.run();
        }
        let (host, key, token) = (self.cluster.host()?, self.upload.key()?, self.token.unwrap_or_else(Token::generate));
        let plan = self.cluster.local.preflight(&host)?;
        self.steps.run(plan.init(&host, Release::of(&host)?, (token.clone(), self.token_ttl), key.clone()), &host)?;
        if self.steps.dry_run {
            return Ok(());
        }
        let join = token.join_command(&host.endpoint(&Servers::new()), &files::text(paths::CA)?);
        println!("\nYour Kubernetes control-plane has initialized successfully!\n");
        println!(
            "This kubeconfig is renewed in its place; a copy is not:\n\n  export KUBECONFIG=/etc/kubernetes/admin.conf\n"
        );
        if let Some(key) = key {
            println!("Further control planes join by\n\n  {join} --control-plane --certificate-key {key}\n");
        }
        println!("Workers join by\n\n  {join}");
        Ok(())
    }
}

impl Phase {
    fn run(self) -> anyhow::Result<()> {
        let now = Timestamp::now();
        match self {
            Self::Certs(AllOf::All { dirs, cluster }) => {
                report(&certs::ensure_certificates(&dirs.dirs(), &cluster.host()?.layout(), Renew::Due, now)?);
            }
            Self::Kubeconfig(AllOf::All { dirs, cluster }) => {
                report(&certs::ensure_kubeconfigs(&dirs.dirs(), &cluster.host()?.layout(), Renew::Due, now)?);
            }
            Self::UploadCerts(upload) => {
                let key = upload.key()?.ok_or_else(|| anyhow::anyhow!("give --upload-certs"))?;
                token::upload_certs(&Api::own(&Host::control_plane()?)?, &key)?;
                println!("[upload-certs] Using certificate key:\n{key}");
            }
        }
        Ok(())
    }
}

#[derive(Debug, Args)]
pub struct Restore {
    /// What `kubeadm backup` or an upgrade has saved
    file: PathBuf,
    #[command(flatten)]
    local: Local,
    #[command(flatten)]
    steps: Steps,
}

impl Restore {
    pub fn run(self) -> anyhow::Result<()> {
        let (mut host, secrets) = backup::open(&self.file)?;
        let is_new = files::is_empty(paths::STORE) && !paths::etc("cluster.json").exists();
        ensure!(is_new, "this host belongs to a cluster: `kubeadm reset` every control plane first");
        // Who it is comes from this host, all else from the one that was saved.
        host.local.node_registration.name.clear();
        host.local.node_registration.kubelet_extra_args.retain(|arg| arg.name != "node-ip");
        host.local.endpoint.advertise_address = [0; 4].into();
        self.local.fill(&mut host, None)?;
        self.steps.run(self.local.preflight(&host)?.restore(&host, Release::of(&host)?, secrets, &self.file), &host)
    }
}

#[derive(Debug, Subcommand)]
pub enum Config {
    /// Print a configuration that --config takes
    Print {
        /// The defaults, or what this host runs with
        #[arg(value_parser = ["init-defaults", "current"])]
        which: String,
    },
    /// Check a file, but for its KubeletConfiguration
    Validate {
        #[arg(long)]
        config: PathBuf,
    },
}

impl Config {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Print { which } => {
                print!("{}", if which == "current" { Host::current()? } else { Host::default() }.yaml())
            }
            Self::Validate { config } => {
                let mut host = Host { is_control_plane: true, ..Host::default() };
                host.overlay(&config)?;
                if host.name().is_empty() {
                    host.local.node_registration.name = "node".to_owned();
                }
                host.validate().and_then(|()| daemons::files(&host))?;
                println!("ok");
            }
        }
        Ok(())
    }
}

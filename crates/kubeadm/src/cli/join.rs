//! `join`: what the cluster is, is asked of it; nothing is changed before that is known.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;

use super::{Local, Steps};
use crate::config::{self, Host, Joining};
use crate::release::Release;
use crate::rest::{Api, SECRETS, has_condition};
use crate::shared::{self, Shared};
use crate::token::{CERTS, Token};
use crate::{files, paths, sealed, system};

/// A token that was only just made has not signed `cluster-info` yet.
const DISCOVERY: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
pub struct Join {
    /// host:port of an API server
    endpoint: Option<String>,
    /// A bootstrap token: see `kubeadm token create --print-join-command`
    #[arg(long)]
    token: Option<Token>,
    /// sha256:HEX of the key of the cluster's authority
    #[arg(long, value_delimiter = ',')]
    discovery_token_ca_cert_hash: Vec<String>,
    /// Trust whoever knows the token
    #[arg(long)]
    discovery_token_unsafe_skip_ca_verification: bool,
    /// Become a control plane
    #[arg(long)]
    control_plane: bool,
    /// What the uploaded authorities are encrypted with; without it they must have been copied to this host
    #[arg(long)]
    certificate_key: Option<String>,
    /// A JoinConfiguration of kubeadm.k8s.io/v1beta4; flags count more
    #[arg(long)]
    config: Option<PathBuf>,
    #[command(flatten)]
    local: Local,
    #[command(flatten)]
    steps: Steps,
}

impl Join {
    pub fn run(mut self) -> anyhow::Result<()> {
        let mut host = Host::default();
        if let Some(joining) = self.config.as_deref().map(|file| host.overlay(file)).transpose()?.flatten() {
            self.complete(joining, &mut host)?;
        }
        ensure!(self.control_plane || self.certificate_key.is_none(), "--certificate-key needs --control-plane");
        host.is_control_plane = self.control_plane;
        let endpoint = self.endpoint.as_deref().context("give the host:port of an API server")?;
        let (token, pins) = (self.token.as_ref().context("give --token")?, &self.discovery_token_ca_cert_hash);
        ensure!(
            !pins.is_empty() || self.discovery_token_unsafe_skip_ca_verification,
            "give --discovery-token-ca-cert-hash, or --discovery-token-unsafe-skip-ca-verification"
        );
        let token = system::until(DISCOVERY, || token.discover(endpoint, pins));
        let token = token.context("couldn't validate the identity of the API Server")?;
        let api = Api::of(token.clone())?;
        let map = api.get(shared::PATH)?;
        let (mut host, shared) = (shared::configured(&host, &map)?, Shared::of(&map)?);
        self.local.fill(&mut host, Some(endpoint))?;
        check_place(&api, &host, &shared)?;
        let (plan, release) = (self.local.preflight(&host)?, Release::of(&host)?);
        let plan = match self.control_plane {
            true => plan.join_control_plane(&host, release, shared, self.secrets(&api)?),
            false => plan.join(&host, release, shared, token),
        };
        self.steps.run(plan, &host)?;
        if !self.steps.dry_run {
            println!("\nThis node has joined the cluster.");
        }
        Ok(())
    }

    /// Takes from the file what no flag says.
    fn complete(&mut self, joining: Joining, host: &mut Host) -> anyhow::Result<()> {
        let by = joining.discovery.bootstrap_token;
        let second = joining.discovery.tls_bootstrap_token;
        ensure!(second.is_none() || second == by.token, "tlsBootstrapToken must be the token of bootstrapToken");
        let token = by.token.map(|text| text.parse()).transpose().map_err(anyhow::Error::msg)?;
        (self.endpoint, self.token) = (self.endpoint.take().or(by.api_server_endpoint), self.token.take().or(token));
        if self.discovery_token_ca_cert_hash.is_empty() {
            self.discovery_token_ca_cert_hash = by.ca_cert_hashes;
        }
        self.discovery_token_unsafe_skip_ca_verification |= by.unsafe_skip_ca_verification;
        host.local = config::Local { node_registration: joining.node_registration, ..Default::default() };
        if let Some(own) = joining.control_plane {
            (self.control_plane, host.local.endpoint) = (true, own.endpoint);
            self.certificate_key = self.certificate_key.take().or(own.certificate_key);
        }
        Ok(())
    }

    fn secrets(&self, api: &Api) -> anyhow::Result<sealed::Files> {
        let Some(key) = &self.certificate_key else { return sealed::own().context("give --certificate-key") };
        let secret = api.find(&format!("{SECRETS}/{CERTS}"))?;
        sealed::open(
            &secret.context(
                "nothing is uploaded: run `kubeadm init phase upload-certs --upload-certs` on a control plane",
            )?,
            key,
        )
    }
}

/// Not in the place of another node, and not over what belongs to another cluster.
fn check_place(api: &Api, host: &Host, shared: &Shared) -> anyhow::Result<()> {
    let (name, address) = (host.name(), host.address().ip().to_string());
    let node = api.find(&format!("/api/v1/nodes/{name}"))?.unwrap_or_default();
    let is_here = crate::rest::each(&node["status"]["addresses"]).any(|known| known["address"] == *address);
    ensure!(
        is_here || !has_condition(&node, "Ready"),
        "a Node with name {name:?} and status \"Ready\" already exists in the cluster: give another --node-name"
    );
    ensure!(
        host.is_control_plane || !shared.servers.contains_key(name),
        "{name} is a control plane: `kubeadm remove-node {name}` first"
    );
    let pins = shared::pins(&files::read(paths::CA.as_ref())?.unwrap_or_default());
    let is_known = pins.is_empty() || shared::pins(&shared.bundle).iter().any(|pin| pins.contains(pin));
    ensure!(is_known, "{} is of another cluster: run `kubeadm reset` first", paths::CA);
    Ok(())
}

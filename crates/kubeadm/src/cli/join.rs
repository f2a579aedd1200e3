//! `join`: what the cluster is, is asked of it; nothing is changed before that is known.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use client::kubeconfig::Kubeconfig;

use super::{Local, Steps, carry_out, phase};
use crate::config::{self, Host, Joining, Purpose};
use crate::release::Release;
use crate::rest::{Api, SECRETS, has_condition};
use crate::shared::{self, Shared};
use crate::token::{CERTS, Token};
use crate::{files, paths, sealed, system};

#[derive(Debug, Args)]
pub struct Join {
    /// An API server, after a phase if only that is to be carried out
    #[arg(value_name = "[phase NAME [PART]] HOST:PORT")]
    words: Vec<String>,
    #[arg(skip)]
    endpoint: Option<String>,
    /// A bootstrap token: see `kubeadm token create --print-join-command`
    #[arg(long)]
    token: Option<Token>,
    /// The token that has signed what the cluster says of itself [default: --token]
    #[arg(long)]
    discovery_token: Option<Token>,
    /// Instead: a kubeconfig with the cluster's server and authority, and perhaps a user
    #[arg(long, conflicts_with_all = ["discovery_token", "discovery_token_ca_cert_hash"])]
    discovery_file: Option<PathBuf>,
    /// The token with which the node asks for its certificate [default: that of discovery]
    #[arg(long)]
    tls_bootstrap_token: Option<Token>,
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
        self.endpoint = self.words.pop_if(|word| word.contains([':', '.']));
        let (phase, mut host) = (phase(&self.words).context("an API server is named as HOST:PORT")?, Host::default());
        let mut run = self.steps.complete(host.overlay(self.config.as_deref(), Purpose::Join)?);
        if let Some(joining) = run.joining.take() {
            self.complete(joining, &mut host)?;
        }
        ensure!(self.control_plane || self.certificate_key.is_none(), "--certificate-key needs --control-plane");
        host.is_control_plane = self.control_plane;
        let token = self.discover(run.timeouts.discovery.unsigned_abs())?;
        let endpoint =
            format!("{}:{}", token.server.host().unwrap_or_default(), token.server.port_u16().unwrap_or(443));
        let api = Api::of(token.clone())?;
        let map = api.get(shared::PATH)?;
        let (mut host, shared) = (shared::configured(&host, &map)?, Shared::of(&map)?);
        self.local.fill(&mut host, Some(&endpoint))?;
        check_place(&api, &host, &shared)?;
        let (plan, release) = (self.local.preflight(&host, &run)?, Release::of(&host)?);
        let plan = match self.control_plane {
            true => plan.join_control_plane(&host, release, shared, self.secrets(&api, &host)?),
            false => plan.join(&host, release, shared, token),
        };
        carry_out(plan, phase.as_deref(), &run, &host)?;
        if !run.dry_run && phase.is_none() {
            println!("\nThis node has joined the cluster.");
        }
        Ok(())
    }

    /// The cluster, verified, and who this host is there until it has certificates.
    fn discover(&self, patience: Duration) -> anyhow::Result<Kubeconfig> {
        let mut found = match &self.discovery_file {
            Some(file) => by_file(file)?,
            None => self.by_token(patience)?,
        };
        if let Some(token) = self.tls_bootstrap_token.as_ref().or(self.token.as_ref()) {
            found.token = Some(token.text());
        }
        ensure!(found.token.is_some() || found.identity.is_some(), "the file has no user: give --tls-bootstrap-token");
        Ok(found)
    }

    fn by_token(&self, patience: Duration) -> anyhow::Result<Kubeconfig> {
        let endpoint = self.endpoint.as_deref().context("give the host:port of an API server, or --discovery-file")?;
        let token = self.discovery_token.as_ref().or(self.token.as_ref()).context("give --token")?;
        let pins = &self.discovery_token_ca_cert_hash;
        ensure!(
            !pins.is_empty() || self.discovery_token_unsafe_skip_ca_verification,
            "give --discovery-token-ca-cert-hash, or --discovery-token-unsafe-skip-ca-verification"
        );
        system::until(patience, || token.discover(endpoint, pins))
            .context("couldn't validate the identity of the API Server")
    }

    /// Takes from the file what no flag says.
    fn complete(&mut self, joining: Joining, host: &mut Host) -> anyhow::Result<()> {
        let by = joining.discovery.bootstrap_token;
        for (flag, field) in [
            (&mut self.discovery_token, by.token),
            (&mut self.tls_bootstrap_token, joining.discovery.tls_bootstrap_token),
        ] {
            if flag.is_none() && self.token.is_none() {
                *flag = field
                    .filter(|text| !text.is_empty())
                    .map(|text| text.parse())
                    .transpose()
                    .map_err(anyhow::Error::msg)?;
            }
        }
        self.endpoint = self.endpoint.take().or(by.api_server_endpoint);
        self.discovery_file =
            self.discovery_file.take().or(joining.discovery.file.map(|file| file.kube_config_path.into()));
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

    fn secrets(&self, api: &Api, host: &Host) -> anyhow::Result<sealed::Files> {
        let Some(key) = &self.certificate_key else {
            return sealed::own(host).with_context(|| {
                format!("give --certificate-key, or copy {} to {}", host.secrets().join(", "), paths::ETC)
            });
        };
        let secret = api.find(&format!("{SECRETS}/{CERTS}"))?;
        sealed::open(
            &secret.context(
                "nothing is uploaded: run `kubeadm init phase upload-certs --upload-certs` on a control plane",
            )?,
            key,
        )
    }
}

/// A whole kubeconfig, or one as in `cluster-info`, which has a cluster and nothing else.
fn by_file(path: &Path) -> anyhow::Result<Kubeconfig> {
    ensure!(!path.starts_with("https:"), "fetch {} first, and name the file", path.display());
    let file: serde_json::Value = daemon::config::yaml(&files::text(path)?)
        .map_err(|error| anyhow::anyhow!("{}: {}", path.display(), daemon::config::yaml_fault(&error)))?;
    if file["current-context"].as_str().is_some_and(|name| !name.is_empty()) {
        return Ok(client::kubeconfig::read(path)?);
    }
    let field = |name| {
        file["clusters"][0]["cluster"][name].as_str().with_context(|| format!("{} has no {name}", path.display()))
    };
    let bundle = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, field("certificate-authority-data")?)?;
    ensure!(field("server")?.starts_with("https://"), "the server of {} must be https", path.display());
    Kubeconfig::of(field("server")?.parse()?, Some(&bundle), None)
}

/// Once a host is set up under the name of a control plane elsewhere, its `reset` would take that one out of the cluster.
fn displaces(host: &Host, servers: &config::Servers) -> bool {
    servers.get(host.name()).is_some_and(|at| !host.is_control_plane || at.ip() != host.address().ip())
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
    ensure!(!displaces(host, &shared.servers), "{name} is a control plane: `kubeadm remove-node {name}` first");
    let known = Shared::known()?;
    let pins = shared::pins(&files::read(paths::CA.as_ref())?.unwrap_or_default());
    let is_known = pins.is_empty() || shared::pins(&shared.bundle).iter().any(|pin| pins.contains(pin));
    ensure!(
        known.epoch.is_empty() || known.epoch == shared.epoch || files::is_empty(paths::STORE),
        "{} is from before the cluster was restored: run `kubeadm reset` first",
        paths::STORE
    );
    ensure!(is_known, "{} is of another cluster: run `kubeadm reset` first", paths::CA);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_plane_comes_back_only_as_one_and_at_its_address() {
        for (is_control_plane, last, expected) in [(true, 1_u8, false), (true, 2, true), (false, 1, true)] {
            let servers = config::Servers::from([("a".to_owned(), ([192, 0, 2, last], 6443).into())]);
            assert_eq!(displaces(&config::tests::host(is_control_plane), &servers), expected);
        }
    }
}

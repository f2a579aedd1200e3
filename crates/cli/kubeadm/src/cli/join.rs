//! `join`. It reads the cluster's configuration from the API before it changes anything on the host.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use client::kubeconfig::Kubeconfig;
use host_setup::files;
use host_setup::rest::{Api, SECRETS, has_condition};

use super::{NodeArgs, PhaseArgs, parse_phase, run_phases};
use crate::cluster_state::{self, ClusterState};
use crate::config::{self, ConfigCommand, Host, JoinConfiguration};
use crate::release::Release;
use crate::setup_record::{self, SetupCommand};
use crate::token::{CERTS_SECRET, Token};
use crate::{paths, shared_keys};

const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";

#[derive(Debug, Args)]
pub struct Join {
    /// Address of an API server of the cluster; put `phase NAME` before it to run only that phase
    #[arg(value_name = "[phase NAME [PART]] HOST:PORT")]
    words: Vec<String>,
    #[arg(skip)]
    endpoint: Option<String>,
    /// Bootstrap token for discovery and TLS bootstrap; create one with `kubeadm token create --print-join-command`
    #[arg(long)]
    token: Option<Token>,
    /// Bootstrap token used to verify the cluster-info ConfigMap [default: --token]
    #[arg(long)]
    discovery_token: Option<Token>,
    /// Kubeconfig file with the API server address, the CA and optional credentials; replaces token-based discovery
    #[arg(long, conflicts_with_all = ["discovery_token", "discovery_token_ca_cert_hash"])]
    discovery_file: Option<PathBuf>,
    /// Bootstrap token used to request the node's client certificate [default: the discovery token]
    #[arg(long)]
    tls_bootstrap_token: Option<Token>,
    /// Expected hash of the cluster CA's public key, as sha256:HEX
    #[arg(long, value_delimiter = ',')]
    discovery_token_ca_cert_hash: Vec<String>,
    /// Join without --discovery-token-ca-cert-hash; anyone who has the token can then impersonate the cluster
    #[arg(long)]
    discovery_token_unsafe_skip_ca_verification: bool,
    /// Join as a control-plane node instead of a worker node
    #[arg(long)]
    control_plane: bool,
    /// Key that decrypts the kubeadm-certs Secret; without it, copy the CAs and keys to this host first
    #[arg(long)]
    certificate_key: Option<String>,
    /// Opt in to `kubeadm fleet` with this pin; `kubeadm token create --print-join-command` adds it
    #[arg(long)]
    fleet_pin: Option<fleet::TrustAnchor>,
    /// JoinConfiguration file (kubeadm.k8s.io/v1beta4); flags override its values
    #[arg(long)]
    config: Option<PathBuf>,
    #[command(flatten)]
    local: NodeArgs,
    #[command(flatten)]
    steps: PhaseArgs,
}

impl Join {
    pub fn run(mut self) -> anyhow::Result<()> {
        self.endpoint = self.words.pop_if(|word| word.contains([':', '.']));
        let (phase, mut host) =
            (parse_phase(&self.words).context("the API server address must have the form HOST:PORT")?, Host::default());
        let mut run = self.steps.apply_to(host.load_config_file(self.config.as_deref(), ConfigCommand::Join)?);
        if let Some(joining) = run.joining.take() {
            self.apply_config_file(joining, &mut host)?;
        }
        ensure!(self.control_plane || self.certificate_key.is_none(), "--certificate-key requires --control-plane");
        host.is_control_plane = self.control_plane;
        let (command, is_whole) = (SetupCommand::with_files(self.config.as_deref()), !run.dry_run && phase.is_none());
        if let (true, Ok(Some(installed))) = (is_whole, Host::installed()) {
            let recorded = command.is_recorded()?;
            if recorded.unwrap_or_else(|| self.has_joined(&installed)) && setup_record::keep_running(&installed)? {
                self.fleet_pin.iter().filter(|_| recorded.is_none()).try_for_each(fleet::enable)?;
                return command.record();
            }
        }
        let token = self.discover(run.timeouts.discovery.unsigned_abs())?;
        let endpoint =
            format!("{}:{}", token.server.host().unwrap_or_default(), token.server.port_u16().unwrap_or(443));
        let api = Api::with_static_credentials(token.clone())?;
        let map = api.get(cluster_state::PATH)?;
        let (mut host, shared) = (cluster_state::with_config(&host, &map)?, ClusterState::of(&map)?);
        host.kubernetes_versions = version_move::Versions::all(version_move::stored::configured_version(&map)?);
        self.local.apply_to(&mut host, Some(&endpoint))?;
        run.ca_cert_path.iter().try_for_each(|path| crate::cert_dir::check_ca_path(&host, path))?;
        check_no_conflicts(&api, &host, &shared)?;
        let (plan, release) = (self.local.preflight(&host, &run)?, Release::of(&host)?);
        let plan = match self.control_plane {
            true => plan.join_control_plane(&host, release, shared, self.fetch_shared_keys(&api, &host)?),
            false => plan.join(&host, release, shared, token),
        };
        run_phases(plan, phase.as_deref(), &run, &host)?;
        if is_whole {
            println!("\nThis node has joined the cluster.");
            self.fleet_pin.iter().try_for_each(fleet::enable)?;
            Host::installed()?.map_or(Ok(()), |_| command.record())?;
        }
        Ok(())
    }

    /// Whether a host without a record has finished joining the cluster that this command pins, in the same role.
    fn has_joined(&self, installed: &Host) -> bool {
        let pins = cluster_state::pins(&files::text(paths::CA).unwrap_or_default());
        let node = installed.api().and_then(|api| api.get(&format!("/api/v1/nodes/{}", installed.name())));
        let is_marked = |node: &serde_json::Value| api::meta::label(node, CONTROL_PLANE_LABEL).is_some();
        self.discovery_token_ca_cert_hash.iter().any(|pin| pins.contains(pin))
            && self.local.node_name.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(installed.name()))
            && installed.is_control_plane == self.control_plane
            && node.is_ok_and(|node| !self.control_plane || is_marked(&node))
    }

    /// Verifies the cluster, and returns the bootstrap kubeconfig that this host uses until it has certificates.
    fn discover(&self, timeout: Duration) -> anyhow::Result<Kubeconfig> {
        let mut found = match &self.discovery_file {
            Some(file) => discover_by_file(file)?,
            None => self.discover_by_token(timeout)?,
        };
        if let Some(token) = self.tls_bootstrap_token.as_ref().or(self.token.as_ref()) {
            found = found.with_token(token.text())?;
        }
        ensure!(
            found.token.is_some() || found.identity.is_some(),
            "the discovery file has no credentials: set --tls-bootstrap-token (exec plugins are not run for discovery)"
        );
        Ok(found)
    }

    fn discover_by_token(&self, timeout: Duration) -> anyhow::Result<Kubeconfig> {
        let endpoint =
            self.endpoint.as_deref().context("an API server address (HOST:PORT) or --discovery-file is required")?;
        let token = self
            .discovery_token
            .as_ref()
            .or(self.token.as_ref())
            .context("--token or --discovery-token is required")?;
        let pins = &self.discovery_token_ca_cert_hash;
        ensure!(
            !pins.is_empty() || self.discovery_token_unsafe_skip_ca_verification,
            "token-based discovery requires --discovery-token-ca-cert-hash or \
             --discovery-token-unsafe-skip-ca-verification"
        );
        token.discover(endpoint, pins, timeout).context("couldn't validate the identity of the API Server")
    }

    /// Fills in the settings that no flag gives from the configuration file.
    fn apply_config_file(&mut self, joining: JoinConfiguration, host: &mut Host) -> anyhow::Result<()> {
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

    fn fetch_shared_keys(&self, api: &Api, host: &Host) -> anyhow::Result<shared_keys::Files> {
        let Some(key) = &self.certificate_key else {
            return shared_keys::read(host).with_context(|| {
                format!(
                    "cannot load the cluster's CAs and keys: set --certificate-key, or copy {} from a control-plane \
                     node to {}",
                    host.secrets().join(", "),
                    paths::ETC
                )
            });
        };
        let secret = api.find(&format!("{SECRETS}/{CERTS_SECRET}"))?;
        shared_keys::decrypt(
            &secret.context(
                "Secret kube-system/kubeadm-certs does not exist or has expired: run `kubeadm init phase upload-certs \
                 --upload-certs` on a control-plane node",
            )?,
            key,
        )
    }
}

/// Reads a discovery file: a full kubeconfig, or one with only a cluster, as in `cluster-info`.
fn discover_by_file(path: &Path) -> anyhow::Result<Kubeconfig> {
    ensure!(
        !path.starts_with("https:"),
        "--discovery-file does not accept URLs: download {} and pass the local path",
        path.display()
    );
    let file: serde_json::Value = daemon::config::yaml(&files::text(path)?)
        .map_err(|error| anyhow::anyhow!("{}: {}", path.display(), daemon::config::yaml_error_message(&error)))?;
    if file["current-context"].as_str().is_some_and(|name| !name.is_empty()) {
        let config = client::kubeconfig::read(path)?;
        ensure!(!config.settings.ca.is_empty(), "discovery file {} has no certificate-authority", path.display());
        return Ok(config);
    }
    let field = |name| {
        file["clusters"][0]["cluster"][name]
            .as_str()
            .with_context(|| format!("discovery file {} has no {name} field", path.display()))
    };
    let bundle = gosyntax::base64(field("certificate-authority-data")?)
        .with_context(|| format!("certificate-authority-data in discovery file {} is not base64", path.display()))?;
    ensure!(
        field("server")?.starts_with("https://"),
        "the server in discovery file {} must be an https:// URL",
        path.display()
    );
    Kubeconfig::from_pem(field("server")?.parse()?, Some(&bundle), None)
}

/// Whether this host would take the name of another control-plane node. Its `reset` would then remove that node from
/// the cluster.
fn takes_control_plane_name(host: &Host, servers: &config::Servers) -> bool {
    servers.get(host.name()).is_some_and(|at| !host.is_control_plane || at.ip() != host.address().ip())
}

/// Fails if the host would replace another node, or holds data of another cluster.
fn check_no_conflicts(api: &Api, host: &Host, shared: &ClusterState) -> anyhow::Result<()> {
    let (name, address) = (host.name(), host.address().ip().to_string());
    let node = api.find(&format!("/api/v1/nodes/{name}"))?.unwrap_or_default();
    let is_here = crate::node_addresses::node_has_address(&node, &address);
    ensure!(
        is_here || !has_condition(&node, "Ready"),
        "a Node with name {name:?} and status \"Ready\" already exists in the cluster: set a different --node-name"
    );
    ensure!(
        !takes_control_plane_name(host, &shared.servers),
        "a control-plane node named {name} already exists: set a different --node-name, or run `kubeadm remove-node \
         {name}` on another control-plane node first"
    );
    let has_same_port = shared.servers.values().all(|server| server.port() == host.address().port());
    ensure!(
        has_same_port || !host.is_control_plane || host.virtual_ip().is_none(),
        "with a virtual IP, all API servers need the same port: set --apiserver-bind-port"
    );
    let known = ClusterState::cached()?;
    let pins = cluster_state::pins(&files::read(&host.resolve_pki_path(paths::CA.as_ref()))?.unwrap_or_default());
    let is_known = pins.is_empty() || cluster_state::pins(&shared.bundle).iter().any(|pin| pins.contains(pin));
    ensure!(
        known.epoch.is_empty() || known.epoch == shared.epoch || files::is_empty(paths::STORE),
        "{} contains data from before the cluster was restored: run `kubeadm reset` first",
        paths::STORE
    );
    ensure!(is_known, "{} is the CA of a different cluster: run `kubeadm reset` first", paths::CA);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_plane_name_is_reused_only_with_the_same_role_and_address() {
        for (is_control_plane, last, expected) in [(true, 1_u8, false), (true, 2, true), (false, 1, true)] {
            let servers = config::Servers::from([("a".to_owned(), ([192, 0, 2, last], 6443).into())]);
            assert_eq!(takes_control_plane_name(&config::tests::host(is_control_plane), &servers), expected);
        }
    }
}

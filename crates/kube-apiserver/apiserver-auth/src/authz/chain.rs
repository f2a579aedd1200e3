//! The chain of authorizers, from `--authorization-mode` or an `AuthorizationConfiguration` (KEP-3221). The first that
//! allows or denies a request decides.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use apiserver_model::config_file::{Configuration, Reloadable, VERSIONS};
use apiserver_model::egress::Dialer;
use clap::Args;
use gosyntax::duration::parse as duration;
use prometheus_client::metrics::counter::Counter;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::abac::Policies;
use super::metrics::ChainMetrics;
use super::webhook::{self, Webhook};

const MODES: [&str; 6] = ["Node", "RBAC", "Webhook", "ABAC", "AlwaysAllow", "AlwaysDeny"];

pub(crate) enum AuthorizerType {
    Node,
    Rbac,
    Webhook(Box<Webhook>),
    Abac(Arc<Policies>),
    AlwaysAllow,
    AlwaysDeny,
}

/// An authorizer with its name and metrics.
pub struct Entry {
    pub authorizer: AuthorizerType,
    pub name: String,
    pub allowed: Counter,
    pub denied: Counter,
    pub metrics: Arc<ChainMetrics>,
}

/// The authorizers, in the order in which they are consulted.
pub struct Chain(pub Vec<Entry>);

impl Chain {
    pub(crate) fn has_rbac(&self) -> bool {
        self.0.iter().any(|entry| matches!(entry.authorizer, AuthorizerType::Rbac))
    }

    pub fn allows_all(&self) -> bool {
        self.0.iter().any(|entry| matches!(entry.authorizer, AuthorizerType::AlwaysAllow))
    }
}

impl Configuration for Chain {
    const METRIC_NAME_PART: &str = "authorization";
}

#[derive(Clone, Debug, Args)]
#[group(id = "authorization")]
pub struct Flags {
    /// Ordered list of authorizers: Node, RBAC, Webhook, ABAC, AlwaysAllow, AlwaysDeny
    #[arg(long, default_value = "Node,RBAC", value_delimiter = ',')]
    authorization_mode: Vec<String>,
    /// AuthorizationConfiguration file, used instead of --authorization-mode. Reloaded when it changes
    #[arg(long, conflicts_with_all = ["authorization_mode", "authorization_webhook_config_file"])]
    authorization_config: Option<PathBuf>,
    /// File with one JSON policy per line for the ABAC authorizer. Read once at startup
    #[arg(long)]
    authorization_policy_file: Option<PathBuf>,
    /// Kubeconfig file of the authorization webhook
    #[arg(long)]
    authorization_webhook_config_file: Option<PathBuf>,
    /// API version of the SubjectAccessReviews sent to the authorization webhook
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    authorization_webhook_version: String,
    /// How long to cache 'authorized' responses from the authorization webhook
    #[arg(long, default_value = "5m", value_parser = duration)]
    authorization_webhook_cache_authorized_ttl: Duration,
    /// How long to cache 'unauthorized' responses from the authorization webhook
    #[arg(long, default_value = "30s", value_parser = duration)]
    authorization_webhook_cache_unauthorized_ttl: Duration,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    authorizers: Vec<AuthorizerConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AuthorizerConfig {
    r#type: String,
    name: String,
    webhook: Option<webhook::WebhookConfig>,
}

impl Flags {
    pub fn validate(&self) -> anyhow::Result<()> {
        let has = |mode: &str| self.authorization_mode.iter().any(|given| given == mode);
        if let Some(mode) = self.authorization_mode.iter().find(|mode| !MODES.contains(&mode.as_str())) {
            bail!("--authorization-mode={mode} is not supported: the supported modes are {}", MODES.join(", "));
        }
        ensure!(
            has("Webhook") == self.authorization_webhook_config_file.is_some(),
            "--authorization-mode=Webhook and --authorization-webhook-config-file must be set together"
        );
        ensure!(
            self.authorization_config.is_some() || has("ABAC") == self.authorization_policy_file.is_some(),
            "--authorization-mode=ABAC and --authorization-policy-file must be set together"
        );
        Ok(())
    }

    /// Must be called inside a Tokio runtime.
    pub(super) fn build_chain(
        &self,
        metrics: &daemon::metrics::Metrics,
        dialer: Dialer,
    ) -> anyhow::Result<Reloadable<Chain>> {
        let policies = self.authorization_policy_file.as_deref().map(Policies::load).transpose()?.map(Arc::new);
        let builder = Builder { dialer, policies, metrics: Arc::new(metrics.register(ChainMetrics::register)) };
        if let Some(path) = &self.authorization_config {
            let first = OnceLock::new();
            return Reloadable::file(path, metrics, move |path| {
                let chain = builder.read(path)?;
                let modes = (chain.has_rbac(), chain.allows_all());
                check_reload(*first.get_or_init(|| modes), modes).map(|()| chain)
            });
        }
        let ttls = [self.authorization_webhook_cache_authorized_ttl, self.authorization_webhook_cache_unauthorized_ttl];
        let entry = |mode: &String| match (mode.as_str(), &self.authorization_webhook_config_file) {
            ("Webhook", Some(file)) => {
                let webhook = Webhook::of_flags(file, &self.authorization_webhook_version, ttls, &builder.dialer)?;
                builder.entry(mode, "default".to_owned(), Some(webhook))
            }
            _ => builder.entry(mode, mode.to_lowercase(), None),
        };
        self.authorization_mode.iter().map(entry).collect::<anyhow::Result<_>>().map(Chain).map(Reloadable::fixed)
    }
}

/// Each pair says whether a chain has RBAC and AlwaysAllow.
fn check_reload(first: (bool, bool), next: (bool, bool)) -> anyhow::Result<()> {
    ensure!(next.0 || !first.0, "removing the RBAC authorizer requires a restart");
    ensure!(!next.1 || first.1, "adding the AlwaysAllow authorizer requires a restart");
    Ok(())
}

struct Builder {
    dialer: Dialer,
    policies: Option<Arc<Policies>>,
    metrics: Arc<ChainMetrics>,
}

impl Builder {
    fn read(&self, path: &Path) -> anyhow::Result<Chain> {
        let file: File = daemon::config::load_any(path, VERSIONS, "AuthorizationConfiguration")?;
        ensure!(!file.authorizers.is_empty(), "authorizers: at least one is required");
        let entry = |AuthorizerConfig { r#type, name, webhook }| {
            let webhook = webhook.map(|given| Webhook::new(given, &self.dialer)).transpose().context(name.clone())?;
            self.entry(&r#type, name, webhook)
        };
        file.authorizers.into_iter().map(entry).collect::<anyhow::Result<_>>().map(Chain)
    }

    fn entry(&self, mode: &str, name: String, webhook: Option<Webhook>) -> anyhow::Result<Entry> {
        let authorizer = match (mode, webhook) {
            ("Node", None) => AuthorizerType::Node,
            ("RBAC", None) => AuthorizerType::Rbac,
            ("ABAC", None) => {
                AuthorizerType::Abac(self.policies.clone().context("ABAC requires --authorization-policy-file")?)
            }
            ("AlwaysAllow", None) => AuthorizerType::AlwaysAllow,
            ("AlwaysDeny", None) => AuthorizerType::AlwaysDeny,
            ("Webhook", Some(webhook)) => AuthorizerType::Webhook(Box::new(webhook)),
            _ => bail!("authorizer {name}: type must be one of {MODES:?}, and webhook must be set for Webhook only"),
        };
        let [allowed, denied] = ["allowed", "denied"].map(|decision| self.metrics.decisions(decision, &name, mode));
        Ok(Entry { authorizer, name, allowed, denied, metrics: self.metrics.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_cannot_remove_rbac_or_add_always_allow() {
        let (rbac, neither, both) = ((true, false), (false, false), (true, true));
        let changes = [(rbac, neither), (rbac, both), (neither, rbac), (both, rbac)];
        assert_eq!(changes.map(|(first, next)| check_reload(first, next).is_ok()), [false, false, true, true]);
    }
}

//! The authentication flags, with upstream's names. The `--oidc-*` flags are an alternative to the configuration file.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use apiserver_model::config_file::Reloadable;
use apiserver_model::egress::{Egress, Network};
use apiserver_storage::cache::Caches;
use clap::Args;
use daemon::flags::BooleanArg as _;
use gosyntax::duration::parse as duration;
use serde_json::{Value, json};

use super::Authenticator;
use super::jwks_metrics::JwksCollector;
use super::service_account::Tokens;
use super::structured::{FlagSettings, StructuredConfig};
use super::token_file::TokenFile;
use super::webhook::Webhook;

#[derive(Clone, Debug, Args)]
#[group(id = "authentication")]
pub struct Flags {
    /// Accept requests without credentials as user system:anonymous [default: true]
    #[arg(long, boolean())]
    anonymous_auth: Option<bool>,
    /// AuthenticationConfiguration file with JWT issuers and anonymous access rules. Reloaded when it changes
    #[arg(long)]
    authentication_config: Option<PathBuf>,
    /// Authenticate bootstrap tokens stored as Secrets in kube-system
    #[arg(long, default_value_t = false, boolean())]
    enable_bootstrap_token_auth: bool,
    /// Let a node with an expired client certificate request a new one, as user coxswain:expired-node:NAME
    #[arg(long, default_value_t = false, boolean())]
    pub allow_expired_node_renewal: bool,
    /// CSV file of static bearer tokens: TOKEN,USER,UID,"GROUP,...". Read once at startup. These tokens never expire
    #[arg(long)]
    token_auth_file: Option<PathBuf>,
    /// Kubeconfig file of the token authentication webhook
    #[arg(long)]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// How long to cache responses from the token authentication webhook
    #[arg(long, default_value = "2m", value_parser = duration)]
    authentication_token_webhook_cache_ttl: Duration,
    /// API version of the TokenReviews sent to the token authentication webhook
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    authentication_token_webhook_version: String,
    /// HTTPS URL of the OpenID Connect (OIDC) issuer
    #[arg(long, requires = "oidc_client_id")]
    oidc_issuer_url: Option<String>,
    /// Client ID that OIDC tokens must have as an audience
    #[arg(long, requires = "oidc_issuer_url")]
    oidc_client_id: Option<String>,
    /// CA file used to verify the OIDC issuer's certificate. Defaults to the system CAs
    #[arg(long, requires = "oidc_issuer_url")]
    oidc_ca_file: Option<PathBuf>,
    /// OIDC claim to use as the user name
    #[arg(long, default_value = "sub")]
    oidc_username_claim: String,
    /// Prefix for OIDC user names; `-` for none [default: the issuer URL and `#`, unless the claim is email]
    #[arg(long)]
    oidc_username_prefix: Option<String>,
    /// OIDC claim to use as the user's groups
    #[arg(long)]
    oidc_groups_claim: Option<String>,
    /// Prefix for OIDC group names
    #[arg(long, default_value = "")]
    oidc_groups_prefix: String,
    /// Claim that OIDC tokens must contain, as KEY=VALUE. May be repeated
    #[arg(long)]
    oidc_required_claim: Vec<String>,
    /// Comma-separated list of signing algorithms accepted for OIDC tokens
    #[arg(long, default_value = "RS256", value_delimiter = ',')]
    oidc_signing_algs: Vec<String>,
}

impl Flags {
    /// Builds the authenticator. Must be called inside a Tokio runtime.
    pub fn build(
        &self,
        tokens: Arc<Tokens>,
        caches: &Arc<Caches>,
        metrics: &daemon::metrics::Metrics,
        egress: Egress,
    ) -> anyhow::Result<Authenticator> {
        let dialer = egress.dialer(Network::ControlPlane);
        let (algorithms, own_issuers) = (self.oidc_signing_algs.clone(), tokens.issuers().to_vec());
        let flags =
            FlagSettings { oidc: self.oidc()?, algorithms, anonymous: self.anonymous_auth, own_issuers, egress };
        let structured = match &self.authentication_config {
            Some(path) => Reloadable::file(path, metrics, StructuredConfig::file_reader(flags))?,
            None => Reloadable::fixed(StructuredConfig::of_flags(&flags)?),
        };
        let structured = Arc::new(structured);
        metrics.register(|all| all.register_collector(Box::new(JwksCollector(Arc::downgrade(&structured)))));
        let (version, life) = (&self.authentication_token_webhook_version, self.authentication_token_webhook_cache_ttl);
        let webhook = self
            .authentication_token_webhook_config_file
            .as_ref()
            .map(|file| Webhook::new(file, version, life, &dialer));
        let bootstrap = self.enable_bootstrap_token_auth.then(|| caches.clone());
        let token_file = self.token_auth_file.as_deref().map(TokenFile::load).transpose()?;
        Ok(Authenticator {
            tokens,
            token_file,
            bootstrap,
            structured,
            webhook: webhook.transpose()?,
            allows_all: false,
        })
    }

    fn oidc(&self) -> anyhow::Result<Option<Value>> {
        let Some(url) = &self.oidc_issuer_url else { return Ok(None) };
        let read = |file: &PathBuf| daemon::text::read(file).with_context(|| format!("cannot read {}", file.display()));
        let ca = self.oidc_ca_file.as_ref().map(read).transpose()?.unwrap_or_default();
        let prefix = match self.oidc_username_prefix.as_deref() {
            None | Some("") if self.oidc_username_claim != "email" => format!("{url}#"),
            None | Some("-") => String::new(),
            Some(prefix) => prefix.to_owned(),
        };
        ensure!(
            self.oidc_required_claim.iter().all(|pair| pair.contains('=')),
            "--oidc-required-claim must have the form KEY=VALUE"
        );
        let pairs = self.oidc_required_claim.iter().filter_map(|pair| pair.split_once('='));
        let rules: Vec<Value> = pairs.map(|(claim, value)| json!({"claim": claim, "requiredValue": value})).collect();
        let groups =
            self.oidc_groups_claim.as_ref().map(|claim| json!({"claim": claim, "prefix": self.oidc_groups_prefix}));
        Ok(Some(json!({
            "issuer": {"url": url, "audiences": [self.oidc_client_id], "certificateAuthority": ca},
            "claimValidationRules": rules,
            "claimMappings": {"username": {"claim": self.oidc_username_claim, "prefix": prefix}, "groups": groups},
        })))
    }
}

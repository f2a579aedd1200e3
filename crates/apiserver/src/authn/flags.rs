//! The flags of authentication, with upstream's names. Those of OpenID Connect say what a configuration file could say.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{ArgAction, Args};
use serde_json::{Value, json};

use super::Authenticator;
use super::service_account::Tokens;
use super::structured::{Beside, Structured};
use super::webhook::Webhook;
use crate::cache::Caches;
use crate::config::duration;
use crate::followed::Followed;

#[derive(Clone, Debug, Args)]
#[group(id = "authentication")]
pub struct Flags {
    /// Requests without credentials are those of system:anonymous [default: true]
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    anonymous_auth: Option<bool>,
    /// An AuthenticationConfiguration: issuers of tokens, and what anybody may ask for; read again when it changes
    #[arg(long)]
    authentication_config: Option<PathBuf>,
    /// Take the bootstrap tokens that are in kube-system
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    enable_bootstrap_token_auth: bool,
    /// A node whose certificate has expired while it was away may ask for a new one, as coxswain:expired-node:NAME
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub allow_expired_node_renewal: bool,
    /// A kubeconfig that names whom tokens are shown which nobody here knows
    #[arg(long)]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// For how long its answers count
    #[arg(long, default_value = "2m", value_parser = duration)]
    authentication_token_webhook_cache_ttl: Duration,
    /// Of the TokenReviews that it is sent
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    authentication_token_webhook_version: String,
    /// An issuer of OpenID Connect, by https
    #[arg(long, requires = "oidc_client_id")]
    oidc_issuer_url: Option<String>,
    /// The audience that its tokens must have
    #[arg(long, requires = "oidc_issuer_url")]
    oidc_client_id: Option<String>,
    /// The authority of its certificate; the system's when not given
    #[arg(long, requires = "oidc_issuer_url")]
    oidc_ca_file: Option<PathBuf>,
    #[arg(long, default_value = "sub")]
    oidc_username_claim: String,
    /// `-` for none [default: the issuer and `#`, unless the claim is email]
    #[arg(long)]
    oidc_username_prefix: Option<String>,
    #[arg(long)]
    oidc_groups_claim: Option<String>,
    #[arg(long, default_value = "")]
    oidc_groups_prefix: String,
    /// KEY=VALUE that a token must have; may be repeated
    #[arg(long)]
    oidc_required_claim: Vec<String>,
    #[arg(long, default_value = "RS256", value_delimiter = ',')]
    oidc_signing_algs: Vec<String>,
}

impl Flags {
    /// Needs a runtime.
    pub fn build(
        &self,
        tokens: Arc<Tokens>,
        caches: &Arc<Caches>,
        metrics: &daemon::metrics::Metrics,
    ) -> anyhow::Result<Authenticator> {
        let (algorithms, own) = (self.oidc_signing_algs.clone(), tokens.issuers().to_vec());
        let flags = Beside { oidc: self.oidc()?, algorithms, anonymous: self.anonymous_auth, own };
        let structured = match &self.authentication_config {
            Some(path) => Followed::file(path, metrics, Structured::reader(flags))?,
            None => Followed::fixed(Structured::of_flags(&flags)?),
        };
        let (version, life) = (&self.authentication_token_webhook_version, self.authentication_token_webhook_cache_ttl);
        let webhook =
            self.authentication_token_webhook_config_file.as_ref().map(|file| Webhook::new(file, version, life));
        let bootstrap = self.enable_bootstrap_token_auth.then(|| caches.clone());
        Ok(Authenticator { tokens, bootstrap, structured, webhook: webhook.transpose()? })
    }

    fn oidc(&self) -> anyhow::Result<Option<Value>> {
        let Some(url) = &self.oidc_issuer_url else { return Ok(None) };
        let read =
            |file: &PathBuf| std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()));
        let ca = self.oidc_ca_file.as_ref().map(read).transpose()?.unwrap_or_default();
        let prefix = match self.oidc_username_prefix.as_deref() {
            None | Some("") if self.oidc_username_claim != "email" => format!("{url}#"),
            None | Some("-") => String::new(),
            Some(prefix) => prefix.to_owned(),
        };
        ensure!(
            self.oidc_required_claim.iter().all(|pair| pair.contains('=')),
            "--oidc-required-claim takes KEY=VALUE"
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

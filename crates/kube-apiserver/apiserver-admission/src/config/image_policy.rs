//! The settings of ImagePolicyWebhook, and the client for its backend.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use apiserver_model::egress::Dialer;
use apiserver_model::webhook::{RemoteClient, ResponseCache};
use serde::Deserialize;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_TTL_SECONDS: i64 = 30 * 60;
const MAX_BACKOFF_MILLISECONDS: i64 = 5 * 60 * 1000;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImagePolicyFile {
    kube_config_file: Option<PathBuf>,
    #[serde(rename = "allowTTL")]
    allow_ttl: i64,
    #[serde(rename = "denyTTL")]
    deny_ttl: i64,
    retry_backoff: i64,
    default_allow: bool,
}

pub struct ImagePolicy {
    backend: RemoteClient,
    responses: ResponseCache,
    allow_ttl: Duration,
    deny_ttl: Duration,
    /// Whether pods are admitted when the backend fails.
    pub default_allow: bool,
}

impl std::fmt::Debug for ImagePolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ImagePolicy").field("default_allow", &self.default_allow).finish_non_exhaustive()
    }
}

impl ImagePolicy {
    pub fn new(file: ImagePolicyFile) -> anyhow::Result<Self> {
        let backoff =
            Duration::from_millis(bounded("retryBackoff", file.retry_backoff, 500, MAX_BACKOFF_MILLISECONDS)?);
        let kubeconfig = file.kube_config_file.context("imagePolicy.kubeConfigFile is required")?;
        Ok(Self {
            allow_ttl: Duration::from_secs(bounded("allowTTL", file.allow_ttl, 300, MAX_TTL_SECONDS)?),
            deny_ttl: Duration::from_secs(bounded("denyTTL", file.deny_ttl, 30, MAX_TTL_SECONDS)?),
            backend: RemoteClient::webhook(&kubeconfig, TIMEOUT, &Dialer::default())?.with_backoff(backoff),
            responses: ResponseCache::default(),
            default_allow: file.default_allow,
        })
    }

    /// Returns the status of an ImageReview, from the cache or the backend.
    pub async fn review(&self, review: &Value) -> Result<Value, String> {
        let ttl = |status: &Value| if status["allowed"] == true { self.allow_ttl } else { self.deny_ttl };
        self.responses.get_or_fetch(&self.backend, review, ttl).await
    }
}

/// In these settings 0 selects the default, and -1 means zero.
fn bounded(field: &str, given: i64, default: u64, max: i64) -> anyhow::Result<u64> {
    ensure!((-1..=max).contains(&given), "imagePolicy.{field} must be between -1 and {max}, not {given}");
    Ok(if given == 0 { default } else { u64::try_from(given).unwrap_or(0) })
}

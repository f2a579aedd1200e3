//! Image credential provider plugins: programs on the node that return registry credentials, typically for a cloud.
//! <https://kubernetes.io/docs/tasks/administer-cluster/kubelet-credential-provider/>

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cri::v1::AuthConfig;
use daemon::clock::steady_now;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::EnvVar;
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;

use crate::flags::Flags;
use crate::keyring::{self, Keyring};

const TIMEOUT: Duration = Duration::from_secs(60);
const VERSIONS: [&str; 2] = ["kubelet.config.k8s.io/v1", "kubelet.config.k8s.io/v1beta1"];

#[derive(Deserialize)]
struct ProviderConfigFile {
    providers: Vec<Provider>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Provider {
    /// The plugin's executable.
    name: PathBuf,
    match_images: Vec<String>,
    #[serde(deserialize_with = "gosyntax::duration::deserialize_signed")]
    default_cache_duration: SignedDuration,
    api_version: String,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<EnvVar>,
    token_attributes: Option<TokenAttributes>,
    /// Responses and their expiry, by workload and scope.
    #[serde(skip)]
    cache: Arc<tokio::sync::Mutex<BTreeMap<String, (Timestamp, Keyring)>>>,
}

/// Configures a provider that exchanges the pod's ServiceAccount token for credentials (KEP-4412).
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenAttributes {
    pub service_account_token_audience: String,
    /// Pods without a ServiceAccount do not use the provider.
    pub require_service_account: bool,
    cache_type: CacheType,
    #[serde(default)]
    required_service_account_annotation_keys: Vec<String>,
    #[serde(default)]
    optional_service_account_annotation_keys: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
enum CacheType {
    Token,
    ServiceAccount,
}

impl TokenAttributes {
    /// Selects the annotations to send. Returns `None` if a required one is missing.
    pub fn select_annotations(&self, mut annotations: BTreeMap<String, String>) -> Option<BTreeMap<String, String>> {
        let required = &self.required_service_account_annotation_keys;
        annotations
            .retain(|key, _| required.contains(key) || self.optional_service_account_annotation_keys.contains(key));
        required.iter().all(|key| annotations.contains_key(key)).then_some(annotations)
    }

    fn validate(&self) -> anyhow::Result<()> {
        ensure!(!self.service_account_token_audience.is_empty(), "serviceAccountTokenAudience is required");
        ensure!(
            self.require_service_account || self.required_service_account_annotation_keys.is_empty(),
            "requiredServiceAccountAnnotationKeys needs requireServiceAccount: true"
        );
        Ok(())
    }
}

/// The identity of the pod for which an image is pulled.
pub struct PodIdentity {
    pub service_account_uid: String,
    pub annotations: BTreeMap<String, String>,
    pub token: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProviderResponse {
    cache_key_type: CacheKeyScope,
    #[serde(default, deserialize_with = "gosyntax::duration::deserialize_optional")]
    cache_duration: Option<SignedDuration>,
    auth: Option<Keyring>,
}

#[derive(Clone, Copy, Deserialize)]
enum CacheKeyScope {
    Image,
    Registry,
    Global,
}

impl CacheKeyScope {
    fn key(self, image: &str) -> String {
        match self {
            Self::Image => keyring::repository(image),
            Self::Registry => keyring::registry(image).to_owned(),
            Self::Global => String::new(),
        }
    }
}

pub fn read(flags: &Flags) -> anyhow::Result<Vec<Provider>> {
    let (Some(path), Some(programs)) =
        (&flags.image_credential_provider_config, &flags.image_credential_provider_bin_dir)
    else {
        return Ok(Vec::new());
    };
    let is_config = |path: &PathBuf| path.extension().is_some_and(|end| end == "json" || end == "yaml" || end == "yml");
    let within = std::fs::read_dir(path).map(|all| all.flatten().map(|entry| entry.path()).filter(is_config).collect());
    let (mut files, mut all): (Vec<PathBuf>, _) = (within.unwrap_or_else(|_| vec![path.clone()]), Vec::new());
    files.sort();
    for path in files {
        for provider in
            daemon::config::load_any::<ProviderConfigFile>(&path, &VERSIONS, "CredentialProviderConfig")?.providers
        {
            let name = programs.join(&provider.name);
            ensure!(name.is_file(), "{}: credential provider binary {} not found", path.display(), name.display());
            let attributes = provider.token_attributes.iter().try_for_each(TokenAttributes::validate);
            attributes.with_context(|| format!("{}: tokenAttributes", path.display()))?;
            all.push(Provider { name, ..provider });
        }
    }
    Ok(all)
}

impl Provider {
    /// Returns the provider's `tokenAttributes`, if it has them and matches the image.
    pub fn token_attributes(&self, image: &str) -> Option<&TokenAttributes> {
        self.token_attributes.as_ref().filter(|_| self.matches(image))
    }

    fn matches(&self, image: &str) -> bool {
        self.match_images.iter().any(|pattern| keyring::pattern_matches(pattern, image))
    }

    /// Returns the credentials for an image, or none if the provider fails, since the image may be public.
    /// Responses are never shared between ServiceAccounts.
    pub async fn credentials(&self, image: &str, workload: Option<&PodIdentity>) -> Vec<AuthConfig> {
        let needs_workload = self.token_attributes.as_ref().is_some_and(|token| token.require_service_account);
        if !self.matches(image) || (needs_workload && workload.is_none()) {
            return Vec::new();
        }
        self.cached_or_run(image, workload).await.unwrap_or_else(|error| {
            tracing::warn!(
                error = format!("{error:#}"), provider = ?self.name, image,
                "image credential provider failed"
            );
            Vec::new()
        })
    }

    async fn cached_or_run(&self, image: &str, workload: Option<&PodIdentity>) -> anyhow::Result<Vec<AuthConfig>> {
        if workload.is_some() && self.token_attributes.iter().any(|token| token.cache_type == CacheType::Token) {
            // Each pull has a new token, so there is nothing to reuse.
            let response = tokio::time::timeout(TIMEOUT, self.run_plugin(image, workload)).await??;
            return Ok(keyring::matching_credentials(&response.auth.unwrap_or_default(), image));
        }
        let owner = workload.map(|workload| (&workload.service_account_uid, &workload.annotations));
        let key = |scope: CacheKeyScope| format!("{owner:?} {}", scope.key(image));
        let (mut cache, now) = (self.cache.lock().await, steady_now());
        cache.retain(|_, (until, _)| *until > now);
        if let Some((_, known)) = [CacheKeyScope::Image, CacheKeyScope::Registry, CacheKeyScope::Global]
            .iter()
            .find_map(|scope| cache.get(&key(*scope)))
        {
            return Ok(keyring::matching_credentials(known, image));
        }
        let response = tokio::time::timeout(TIMEOUT, self.run_plugin(image, workload)).await??;
        let mut logins = response.auth.iter().flat_map(|auth| keyring::matching_credentials(auth, image));
        ensure!(
            workload.is_none_or(|workload| logins.all(|login| login.password != workload.token)),
            "a provider that returns the ServiceAccount token as the password needs cacheType: Token"
        );
        let until = now.checked_add(response.cache_duration.unwrap_or(self.default_cache_duration))?;
        let (_, known) =
            cache.entry(key(response.cache_key_type)).or_insert((until, response.auth.unwrap_or_default()));
        Ok(keyring::matching_credentials(known, image))
    }

    async fn run_plugin(&self, image: &str, workload: Option<&PodIdentity>) -> anyhow::Result<ProviderResponse> {
        let mut request = serde_json::json!({"apiVersion": self.api_version, "kind": "CredentialProviderRequest",
            "image": keyring::repository(image)});
        if let Some(workload) = workload {
            request["serviceAccountToken"] = workload.token.as_str().into();
            request["serviceAccountAnnotations"] = serde_json::json!(workload.annotations);
        }
        let mut command = tokio::process::Command::new(&self.name);
        command.args(&self.args).envs(self.env.iter().map(|var| (&var.name, var.value.as_deref().unwrap_or_default())));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        // A provider that always gives the same response may exit without reading the request.
        let _ = child
            .stdin
            .take()
            .context("failed to open the provider's stdin")?
            .write_all(format!("{request}\n").as_bytes())
            .await;
        let output = child.wait_with_output().await?;
        ensure!(output.status.success(), "{}", output.status);
        // The parser's error is dropped, because it may quote a password.
        serde_json::from_slice(&output.stdout).ok().context("output is not a valid CredentialProviderResponse")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cached_credentials_stay_with_their_service_account() {
        let script = r#"sed 's/.*Token":"\(.\)".*/{"cacheKeyType": "Global", "auth": {"a.io": {"password": "p\1"}}}/'"#;
        for (cache, expected) in [("ServiceAccount", "p1p1p3"), ("Token", "p1p2p3")] {
            let provider = serde_json::json!({"name": "sh", "args": ["-c", script], "matchImages": ["a.io"],
                "defaultCacheDuration": "1h", "apiVersion": "v", "tokenAttributes":
                {"serviceAccountTokenAudience": "a", "requireServiceAccount": true, "cacheType": cache}});
            let provider: Provider = serde_json::from_value(provider).expect("valid");
            let mut passwords = String::new();
            for (uid, token) in [("a", "1"), ("a", "2"), ("b", "3")] {
                let pod = PodIdentity { service_account_uid: uid.into(), token: token.into(), annotations: [].into() };
                passwords += &provider.credentials("a.io/x", Some(&pod)).await[0].password;
            }
            assert_eq!(passwords, expected);
            assert!(provider.credentials("a.io/x", None).await.is_empty());
        }
    }

    #[tokio::test]
    async fn a_program_is_asked_once_for_a_registry_and_only_for_its_own() {
        let asked = tempfile::NamedTempFile::new().expect("a file");
        let script = r#"cat >>$ASKED; echo '{"cacheKeyType": "Registry", "auth": {"*.example": {"password": "p"}}}'"#;
        let provider = serde_json::json!({"name": "sh", "args": ["-c", script], "env": [{"name": "ASKED", "value": asked.path()}],
        "matchImages": ["*.example"], "defaultCacheDuration": "1h0m0s", "apiVersion": "v"});
        let provider: Provider = serde_json::from_value(provider).expect("valid");
        for image in ["a.example/x:1", "a.example/y", "b.example/x"] {
            assert_eq!(provider.credentials(image, None).await[0].password, "p");
        }
        assert!(provider.credentials("nginx", None).await.is_empty());
        let asked = std::fs::read_to_string(asked.path()).expect("written");
        assert!(asked.lines().count() == 2 && asked.contains(r#""a.example/x""#), "{asked}");
    }
}

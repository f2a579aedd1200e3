//! Programs of the node that know passwords of registries, as clouds bring them.
//! https://kubernetes.io/docs/tasks/administer-cluster/kubelet-credential-provider/

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cri::v1::AuthConfig;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::EnvVar;
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;

use crate::flags::Flags;
use crate::keyring::{self, Keyring};

const TIMEOUT: Duration = Duration::from_secs(60);
const VERSIONS: [&str; 2] = ["kubelet.config.k8s.io/v1", "kubelet.config.k8s.io/v1beta1"];

#[derive(Deserialize)]
struct File {
    providers: Vec<Provider>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Provider {
    /// The program.
    name: PathBuf,
    match_images: Vec<String>,
    #[serde(deserialize_with = "gosyntax::duration::compat::deserialize")]
    default_cache_duration: SignedDuration,
    api_version: String,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<EnvVar>,
    /// With until when, by image, by registry, or by nothing.
    #[serde(skip)]
    answers: Arc<tokio::sync::Mutex<BTreeMap<String, (Timestamp, Keyring)>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProviderResponse {
    cache_key_type: Scope,
    #[serde(default, deserialize_with = "gosyntax::duration::compat::optional")]
    cache_duration: Option<SignedDuration>,
    auth: Option<Keyring>,
}

#[derive(Clone, Copy, Deserialize)]
enum Scope {
    Image,
    Registry,
    Global,
}

impl Scope {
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
    let is_one = |path: &PathBuf| path.extension().is_some_and(|end| end == "json" || end == "yaml" || end == "yml");
    let within = std::fs::read_dir(path).map(|all| all.flatten().map(|entry| entry.path()).filter(is_one).collect());
    let (mut files, mut all): (Vec<PathBuf>, _) = (within.unwrap_or_else(|_| vec![path.clone()]), Vec::new());
    files.sort();
    for path in files {
        for provider in daemon::config::load_any::<File>(&path, &VERSIONS, "CredentialProviderConfig")?.providers {
            let name = programs.join(&provider.name);
            ensure!(name.is_file(), "{}: credential provider binary {} not found", path.display(), name.display());
            all.push(Provider { name, ..provider });
        }
    }
    Ok(all)
}

impl Provider {
    /// None if it fails: the image may be public.
    pub async fn credentials(&self, image: &str) -> Vec<AuthConfig> {
        if !self.match_images.iter().any(|pattern| keyring::is_for(pattern, image)) {
            return Vec::new();
        }
        self.known(image).await.unwrap_or_else(|error| {
            tracing::warn!(
                error = format!("{error:#}"), provider = ?self.name, image,
                "image credential provider failed"
            );
            Vec::new()
        })
    }

    async fn known(&self, image: &str) -> anyhow::Result<Vec<AuthConfig>> {
        let (mut answers, now) = (self.answers.lock().await, Timestamp::now());
        answers.retain(|_, (until, _)| *until > now);
        if let Some((_, known)) =
            [Scope::Image, Scope::Registry, Scope::Global].iter().find_map(|scope| answers.get(&scope.key(image)))
        {
            return Ok(keyring::matching(known, image));
        }
        let answer = tokio::time::timeout(TIMEOUT, self.ask(image)).await??;
        let until = now.checked_add(answer.cache_duration.unwrap_or(self.default_cache_duration))?;
        let (_, known) =
            answers.entry(answer.cache_key_type.key(image)).or_insert((until, answer.auth.unwrap_or_default()));
        Ok(keyring::matching(known, image))
    }

    async fn ask(&self, image: &str) -> anyhow::Result<ProviderResponse> {
        let request = serde_json::json!({"apiVersion": self.api_version, "kind": "CredentialProviderRequest", "image": keyring::repository(image)});
        let mut command = tokio::process::Command::new(&self.name);
        command.args(&self.args).envs(self.env.iter().map(|var| (&var.name, var.value.as_deref().unwrap_or_default())));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        // One that answers the same to all need not read it.
        let _ = child
            .stdin
            .take()
            .context("failed to open the provider's stdin")?
            .write_all(format!("{request}\n").as_bytes())
            .await;
        let output = child.wait_with_output().await?;
        ensure!(output.status.success(), "{}", output.status);
        // The parser's words may quote a password.
        serde_json::from_slice(&output.stdout).ok().context("output is not a valid CredentialProviderResponse")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_program_is_asked_once_for_a_registry_and_only_for_its_own() {
        let asked = tempfile::NamedTempFile::new().expect("a file");
        let script = r#"cat >>$ASKED; echo '{"cacheKeyType": "Registry", "auth": {"*.example": {"password": "p"}}}'"#;
        let provider = serde_json::json!({"name": "sh", "args": ["-c", script], "env": [{"name": "ASKED", "value": asked.path()}],
        "matchImages": ["*.example"], "defaultCacheDuration": "1h0m0s", "apiVersion": "v"});
        let provider: Provider = serde_json::from_value(provider).expect("valid");
        for image in ["a.example/x:1", "a.example/y", "b.example/x"] {
            assert_eq!(provider.credentials(image).await[0].password, "p");
        }
        assert!(provider.credentials("nginx").await.is_empty());
        let asked = std::fs::read_to_string(asked.path()).expect("written");
        assert!(asked.lines().count() == 2 && asked.contains(r#""a.example/x""#), "{asked}");
    }
}

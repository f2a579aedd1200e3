//! `AuthenticationConfiguration` (KEP-3331, KEP-4633): JWT issuers, and the paths that allow anonymous requests.

use std::path::Path;
use std::sync::OnceLock;

use anyhow::{Context as _, ensure};
use apiserver_model::config_file::{Configuration, VERSIONS};
use apiserver_model::egress::Egress;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::issuer::{self, Issuer};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    #[serde(default)]
    jwt: Vec<issuer::JwtAuthenticator>,
    anonymous: Option<Anonymous>,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Anonymous {
    #[serde(default)]
    enabled: bool,
    #[serde(default)]
    conditions: Vec<Condition>,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    path: String,
}

pub struct StructuredConfig {
    pub issuers: Vec<Issuer>,
    anonymous: Anonymous,
}

impl Configuration for StructuredConfig {
    const METRIC_NAME_PART: &str = "authentication";

    async fn check_dependencies(&self) -> Result<(), String> {
        futures::future::join_all(self.issuers.iter().map(Issuer::check)).await.into_iter().collect()
    }
}

/// The settings from flags. The file may set those that the flags do not.
pub struct FlagSettings {
    /// `--oidc-*`, as an entry of `jwt`.
    pub oidc: Option<Value>,
    pub algorithms: Vec<String>,
    pub anonymous: Option<bool>,
    /// The issuers of service account tokens.
    pub own_issuers: Vec<String>,
    pub egress: Egress,
}

impl StructuredConfig {
    /// Returns the function that reads the file. The anonymous settings are not reloaded, because a file that lost them
    /// would open the server to anonymous requests.
    pub fn file_reader(flags: FlagSettings) -> impl Fn(&Path) -> anyhow::Result<Self> {
        let (first, earlier) = (OnceLock::new(), issuer::KeySources::default());
        move |path| {
            let all = Self::read(path, &flags)?;
            let is_initial = first.get().is_none();
            let is_same = *first.get_or_init(|| all.anonymous.clone()) == all.anonymous;
            ensure!(is_same, "anonymous: Forbidden: changed from initial configuration file");
            earlier.reuse_unchanged(&all.issuers, is_initial);
            Ok(all)
        }
    }

    fn read(path: &Path, flags: &FlagSettings) -> anyhow::Result<Self> {
        let file: File = daemon::config::load_any(path, VERSIONS, "AuthenticationConfiguration")?;
        ensure!(flags.oidc.is_none() || file.jwt.is_empty(), "jwt: cannot be combined with the --oidc-* flags");
        let mut all = Self::of_flags(flags)?;
        if let Some(given) = file.anonymous {
            ensure!(flags.anonymous.is_none(), "anonymous: cannot be combined with --anonymous-auth");
            ensure!(given.enabled || given.conditions.is_empty(), "anonymous: conditions require enabled: true");
            all.anonymous = given;
        }
        for (nth, given) in file.jwt.into_iter().enumerate() {
            let issuer =
                Issuer::new(given, &[], &flags.own_issuers, &flags.egress).with_context(|| format!("jwt[{nth}]"))?;
            ensure!(
                all.issuers.iter().all(|other| other.url != issuer.url),
                "jwt[{nth}]: duplicate issuer URL {}",
                issuer.url
            );
            all.issuers.push(issuer);
        }
        Ok(all)
    }

    pub fn of_flags(
        FlagSettings { oidc, algorithms, anonymous, own_issuers, egress }: &FlagSettings,
    ) -> anyhow::Result<Self> {
        let issuer = oidc.clone().map(|given| {
            Issuer::new(serde_json::from_value(given)?, algorithms, own_issuers, egress)
                .context("invalid --oidc-* flags")
        });
        let anonymous = Anonymous { enabled: anonymous.unwrap_or(true), conditions: Vec::new() };
        Ok(Self { issuers: Vec::from_iter(issuer.transpose()?), anonymous })
    }

    pub fn lists_anonymous_paths(&self) -> bool {
        !self.anonymous.conditions.is_empty()
    }

    pub fn allows_anonymous(&self, path: &str) -> bool {
        let Anonymous { enabled, conditions } = &self.anonymous;
        *enabled && (conditions.is_empty() || conditions.iter().any(|condition| condition.path == path))
    }
}

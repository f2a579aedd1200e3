//! `--admission-control-config-file`: an AdmissionConfiguration, for the plugins that have settings.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use apiserver_model::config_file::VERSIONS;
use apiserver_model::webhook::Users;
use registry::pod_security::{PREFIX, Policy};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::event_limits::Limit;

#[derive(Debug, Default)]
pub struct Settings {
    pub pod_security: PodSecurity,
    pub event_limits: Vec<Limit>,
    /// Whom webhooks of either sort are told that this server is.
    pub for_mutating: Users,
    pub for_validating: Users,
}

#[derive(Debug, Default)]
pub struct PodSecurity {
    /// For what a namespace has no label.
    pub defaults: Policy,
    exemptions: Exemptions,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Exemptions {
    usernames: Vec<String>,
    runtime_classes: Vec<String>,
    namespaces: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    plugins: Vec<Entry>,
}

/// The settings themselves, or else their file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    configuration: Option<Value>,
    path: Option<PathBuf>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PodSecurityFile {
    defaults: std::collections::BTreeMap<String, String>,
    exemptions: Exemptions,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LimitsFile {
    limits: Vec<Limit>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WebhooksFile {
    kube_config_file: PathBuf,
}

impl Settings {
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let file: File = daemon::config::load_any(path, VERSIONS, "AdmissionConfiguration")?;
        let mut settings = Self::default();
        for entry in file.plugins {
            let name = entry.name.clone();
            settings
                .take(entry, path)
                .with_context(|| format!("{}: invalid configuration of admission plugin {name}", path.display()))?;
        }
        Ok(settings)
    }

    fn take(&mut self, entry: Entry, from: &Path) -> anyhow::Result<()> {
        match entry.name.as_str() {
            "PodSecurity" => self.pod_security = PodSecurity::new(entry.read(from, "PodSecurityConfiguration")?)?,
            "EventRateLimit" => self.event_limits = entry.read::<LimitsFile>(from, "Configuration")?.limits,
            "MutatingAdmissionWebhook" => self.for_mutating = entry.users(from)?,
            "ValidatingAdmissionWebhook" => self.for_validating = entry.users(from)?,
            _ => bail!(
                "only PodSecurity, EventRateLimit, MutatingAdmissionWebhook and ValidatingAdmissionWebhook can be \
                 configured"
            ),
        }
        Ok(())
    }
}

impl Entry {
    fn users(self, from: &Path) -> anyhow::Result<Users> {
        let path = self.read::<WebhooksFile>(from, "WebhookAdmissionConfiguration")?.kube_config_file;
        ensure!(path.is_absolute(), "kubeConfigFile must be an absolute path");
        Users::read(&path)
    }

    fn read<T: DeserializeOwned>(self, from: &Path, kind: &str) -> anyhow::Result<T> {
        let mut given = match (self.configuration, self.path) {
            (Some(given), _) => given,
            (None, path) => {
                let path = from.with_file_name("").join(path.context("either configuration or path is required")?);
                daemon::config::yaml(&std::fs::read_to_string(&path).with_context(|| path.display().to_string())?)?
            }
        };
        ensure!(given["kind"] == kind, "the kind must be {kind}");
        given.as_object_mut().into_iter().for_each(|all| all.retain(|key, _| key != "kind" && key != "apiVersion"));
        Ok(serde_json::from_value(given)?)
    }
}

impl PodSecurity {
    fn new(PodSecurityFile { defaults, exemptions }: PodSecurityFile) -> anyhow::Result<Self> {
        let is_mode = |key: &str| matches!(key.strip_suffix("-version").unwrap_or(key), "enforce" | "audit" | "warn");
        if let Some(key) = defaults.keys().find(|key| !is_mode(key)) {
            bail!("defaults: unknown field {key:?}");
        }
        let given = |key: &str| defaults.get(key.strip_prefix(PREFIX)?).map(String::as_str).filter(|it| !it.is_empty());
        // No level of warnings follows from the one that is enforced.
        let (defaults, errors) = Policy::of(|key| given(key).or(key.ends_with("/warn").then_some("privileged")));
        ensure!(
            errors.is_empty(),
            "defaults: a level must be privileged, baseline or restricted, and a version must be latest or v1.N"
        );
        Ok(Self { defaults, exemptions })
    }

    /// For which reason, in the words of the audit.
    pub fn exempts(&self, namespace: &str, user: &str, runtime_class: Option<&str>) -> Option<&'static str> {
        let Exemptions { usernames, runtime_classes, namespaces } = &self.exemptions;
        let all = [
            ("namespace", namespaces, Some(namespace)),
            ("user", usernames, Some(user)),
            ("runtimeClass", runtime_classes, runtime_class),
        ];
        all.into_iter()
            .find(|(_, exempt, name)| exempt.iter().any(|one| Some(one.as_str()) == *name))
            .map(|(why, ..)| why)
    }
}

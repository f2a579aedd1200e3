//! `--admission-control-config-file`: an AdmissionConfiguration, for the plugins that have settings.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use apiserver_model::config_file::VERSIONS;
use apiserver_model::webhook::Users;
use clap::ValueEnum as _;
use registry::pod_security::{PREFIX, Policy};
use registry::quota::LimitedResources;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::PluginName;
use super::event_limits::Limit;
use super::image_policy::ImagePolicy;
use super::pod_placement::{NodeSelectors, Tolerations};

/// The plugins whose settings have no `kind`, and their top-level keys. These may also be the whole file.
const UNVERSIONED: [(&str, &str); 2] =
    [("ImagePolicyWebhook", "imagePolicy"), ("PodNodeSelector", "podNodeSelectorPluginConfig")];

#[derive(Debug, Default)]
pub struct Settings {
    pub pod_security: PodSecurity,
    pub event_limits: Vec<Limit>,
    /// The credentials for mutating webhooks, and below for validating ones.
    pub for_mutating: Users,
    pub for_validating: Users,
    pub image_policy: Option<ImagePolicy>,
    pub node_selectors: NodeSelectors,
    pub tolerations: Tolerations,
    pub limited_resources: LimitedResources,
    /// The `staticManifestsDir` of each webhook or policy plugin that has one.
    pub(crate) manifest_dirs: Vec<(PluginName, PathBuf)>,
}

#[derive(Debug, Default)]
pub struct PodSecurity {
    /// The policy for modes that a namespace has no label for.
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

/// A plugin's inline settings, or the path of their file.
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
struct QuotaFile {
    limited_resources: Option<LimitedResources>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WebhooksFile {
    kube_config_file: Option<PathBuf>,
    static_manifests_dir: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PoliciesFile {
    static_manifests_dir: Option<PathBuf>,
}

/// Returns whether the plugin's settings are ignored while it is disabled, because the files they name need not exist.
/// The settings of the other plugins are always validated.
fn is_skipped_if_disabled(plugin: PluginName) -> bool {
    use PluginName::{AlwaysPullImages, DenyServiceExternalIPs, EventRateLimit};
    !plugin.is_enabled_by_default() && !matches!(plugin, AlwaysPullImages | DenyServiceExternalIPs | EventRateLimit)
}

impl Settings {
    pub(crate) fn load(path: &Path, is_enabled: &dyn Fn(PluginName) -> bool) -> anyhow::Result<Self> {
        let entries = match daemon::config::load_any::<File>(
            path,
            &[VERSIONS, &["apiserver.k8s.io/v1alpha1"]].concat(),
            "AdmissionConfiguration",
        ) {
            Ok(file) => file.plugins,
            Err(error) => unversioned_entries(path).ok_or(error)?,
        };
        let mut settings = Self::default();
        for entry in entries {
            let plugin = PluginName::from_str(&entry.name, false);
            if plugin.is_ok_and(|plugin| is_skipped_if_disabled(plugin) && !is_enabled(plugin)) {
                continue;
            }
            let name = entry.name.clone();
            settings
                .add_plugin(entry, path)
                .with_context(|| format!("{}: invalid configuration of admission plugin {name}", path.display()))?;
        }
        Ok(settings)
    }

    fn add_plugin(&mut self, entry: Entry, from: &Path) -> anyhow::Result<()> {
        match entry.name.as_str() {
            "PodSecurity" => self.pod_security = PodSecurity::new(entry.read(from, "PodSecurityConfiguration")?)?,
            "EventRateLimit" => self.event_limits = entry.read::<LimitsFile>(from, "Configuration")?.limits,
            "MutatingAdmissionWebhook" => {
                self.for_mutating = self.add_webhooks(PluginName::MutatingAdmissionWebhook, entry, from)?
            }
            "ValidatingAdmissionWebhook" => {
                self.for_validating = self.add_webhooks(PluginName::ValidatingAdmissionWebhook, entry, from)?
            }
            "MutatingAdmissionPolicy" => self.add_policies(PluginName::MutatingAdmissionPolicy, entry, from)?,
            "ValidatingAdmissionPolicy" => self.add_policies(PluginName::ValidatingAdmissionPolicy, entry, from)?,
            "ImagePolicyWebhook" => self.image_policy = Some(ImagePolicy::new(entry.read_unversioned(from)?)?),
            "ResourceQuota" => self.limited_resources = entry.limited_resources(from)?,
            "PodNodeSelector" => self.node_selectors = NodeSelectors::new(entry.read_unversioned(from)?)?,
            "PodTolerationRestriction" => {
                self.tolerations = entry.read::<Tolerations>(from, "Configuration")?.validated()?
            }
            _ => bail!(
                "only EventRateLimit, ImagePolicyWebhook, PodNodeSelector, PodSecurity, PodTolerationRestriction, \
                 ResourceQuota, MutatingAdmissionPolicy, ValidatingAdmissionPolicy, MutatingAdmissionWebhook and \
                 ValidatingAdmissionWebhook can be configured"
            ),
        }
        Ok(())
    }

    /// Records the manifest directory of a webhook plugin, and returns its credentials.
    fn add_webhooks(&mut self, plugin: PluginName, entry: Entry, from: &Path) -> anyhow::Result<Users> {
        let file: WebhooksFile = entry.read(from, "WebhookAdmissionConfiguration")?;
        self.add_manifest_dir(plugin, file.static_manifests_dir)?;
        let Some(path) = non_empty(file.kube_config_file) else { return Ok(Users::default()) };
        ensure!(path.is_absolute(), "kubeConfigFile must be an absolute path");
        Users::read(&path)
    }

    fn add_policies(&mut self, plugin: PluginName, entry: Entry, from: &Path) -> anyhow::Result<()> {
        let file: PoliciesFile = entry.read(from, &format!("{plugin:?}Configuration"))?;
        self.add_manifest_dir(plugin, file.static_manifests_dir)
    }

    fn add_manifest_dir(&mut self, plugin: PluginName, dir: Option<PathBuf>) -> anyhow::Result<()> {
        let Some(dir) = non_empty(dir) else { return Ok(()) };
        ensure!(self.manifest_dirs.iter().all(|(other, _)| *other != plugin), "staticManifestsDir is set twice");
        self.manifest_dirs.push((plugin, dir));
        Ok(())
    }
}

fn non_empty(path: Option<PathBuf>) -> Option<PathBuf> {
    path.filter(|path| !path.as_os_str().is_empty())
}

fn read_yaml(path: &Path) -> anyhow::Result<Value> {
    Ok(daemon::config::yaml(&daemon::text::read(path).with_context(|| path.display().to_string())?)?)
}

/// Reads the older format, in which the file has the settings of [`UNVERSIONED`] instead of a plugin list.
fn unversioned_entries(path: &Path) -> Option<Vec<Entry>> {
    let file = read_yaml(path).ok().filter(|file| file.get("plugins").is_none())?;
    let present = UNVERSIONED.into_iter().filter(|(_, key)| file.get(key).is_some());
    let entries =
        present.map(|(name, _)| Entry { name: name.to_owned(), configuration: Some(file.clone()), path: None });
    Some(Vec::from_iter(entries)).filter(|entries| !entries.is_empty())
}

impl Entry {
    fn document(self, from: &Path) -> anyhow::Result<Value> {
        match (self.configuration, self.path) {
            (Some(given), _) => Ok(given),
            (None, path) => {
                read_yaml(&from.with_file_name("").join(path.context("either configuration or path is required")?))
            }
        }
    }

    /// Reads the settings of one of the [`UNVERSIONED`]. An empty document has the defaults.
    fn read_unversioned<T: DeserializeOwned + Default>(self, from: &Path) -> anyhow::Result<T> {
        let (_, key) = UNVERSIONED.into_iter().find(|(name, _)| *name == self.name).context("a kind is required")?;
        let given = self.document(from)?;
        let is_empty = given.is_null() || given.as_object().is_some_and(serde_json::Map::is_empty);
        ensure!(is_empty || given.get(key).is_some(), "{key} is required");
        Ok(Option::<T>::deserialize(&given[key]).context(key)?.unwrap_or_default())
    }

    fn limited_resources(self, from: &Path) -> anyhow::Result<LimitedResources> {
        let name = self.name.clone();
        let given = self.document(from)?;
        // The kind has this name in resourcequota.admission.k8s.io, which preceded apiserver.config.k8s.io/v1.
        let kind = if given["kind"] == "Configuration" { "Configuration" } else { "ResourceQuotaConfiguration" };
        let file: QuotaFile = Self { name, configuration: Some(given), path: None }.read(from, kind)?;
        let limited = file.limited_resources.unwrap_or_default();
        ensure!(limited.is_valid(), "limitedResources: resource is required");
        Ok(limited)
    }

    fn read<T: DeserializeOwned>(self, from: &Path, kind: &str) -> anyhow::Result<T> {
        let mut given = self.document(from)?;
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
        // Unlike in a namespace's labels, the warn level does not default to the enforce level.
        let (defaults, errors) = Policy::of(|key| given(key).or(key.ends_with("/warn").then_some("privileged")));
        ensure!(
            errors.is_empty(),
            "defaults: a level must be privileged, baseline or restricted, and a version must be latest or v1.N"
        );
        Ok(Self { defaults, exemptions })
    }

    /// Returns the reason for an exemption, as the audit annotation has it.
    pub fn exemption_reason(&self, namespace: &str, user: &str, runtime_class: Option<&str>) -> Option<&'static str> {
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

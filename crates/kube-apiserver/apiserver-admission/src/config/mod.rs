//! The admission plugins by their upstream names, and the flags that enable them.

pub(crate) mod event_limits;
mod file;
pub(crate) mod image_policy;
pub(crate) mod pod_placement;

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use anyhow::ensure;
use clap::ValueEnum as _;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

use self::file::Settings;

/// Plugins that are on by default upstream, but active only with feature gates that cannot be enabled here.
const GATED_PLUGINS: [&str; 1] = ["JobValidation"];

/// Upstream's deprecated plugins, which are not implemented.
const UNIMPLEMENTED_PLUGINS: [&str; 2] = ["AlwaysAdmit", "AlwaysDeny"];

/// An admission plugin that flags can enable and disable, by its upstream name.
///
/// Those listed before `AlwaysPullImages`, and `ClusterTrustBundleAttest`, are enabled by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum PluginName {
    NamespaceLifecycle,
    LimitRanger,
    ServiceAccount,
    NodeRestriction,
    TaintNodesByCondition,
    PodSecurity,
    Priority,
    DefaultTolerationSeconds,
    DefaultStorageClass,
    StorageObjectInUseProtection,
    PodGroupProtection,
    PersistentVolumeClaimResize,
    RuntimeClass,
    CertificateApproval,
    CertificateSigning,
    CertificateSubjectRestriction,
    DefaultIngressClass,
    PodTopologyLabels,
    PodGroupWorkloadExists,
    NodeDeclaredFeatureValidator,
    PodResizeValidator,
    MutatingAdmissionPolicy,
    MutatingAdmissionWebhook,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionWebhook,
    ResourceQuota,
    AlwaysPullImages,
    EventRateLimit,
    DenyServiceExternalIPs,
    ExtendedResourceToleration,
    ImagePolicyWebhook,
    LimitPodHardAntiAffinityTopology,
    NamespaceAutoProvision,
    NamespaceExists,
    OwnerReferencesPermissionEnforcement,
    PodNodeSelector,
    PodTolerationRestriction,
    ClusterTrustBundleAttest,
}

impl PluginName {
    /// Returns the name as it appears in flags and metrics.
    pub fn as_str(self) -> &'static str {
        static NAMES: LazyLock<Vec<String>> =
            LazyLock::new(|| PluginName::value_variants().iter().map(|plugin| format!("{plugin:?}")).collect());
        &NAMES[self as usize]
    }

    fn is_enabled_by_default(self) -> bool {
        (self as usize) < Self::AlwaysPullImages as usize || self == Self::ClusterTrustBundleAttest
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct AdmissionFlags {
    /// Admission plugins to enable. Those listed before AlwaysPullImages, and ClusterTrustBundleAttest, are enabled by default
    #[arg(long, value_delimiter = ',', value_name = "PLUGINS", value_parser = enabled_plugin())]
    enable_admission_plugins: Vec<NamedPlugin>,
    /// Admission plugins to disable. Accepts the same names as --enable-admission-plugins
    #[arg(long, value_delimiter = ',', value_name = "PLUGINS", value_parser = disabled_plugin)]
    disable_admission_plugins: Vec<NamedPlugin>,
    /// AdmissionConfiguration file with the settings of admission plugins and the credentials for admission webhooks
    #[arg(long)]
    admission_control_config_file: Option<PathBuf>,
    /// Seconds before a pod is evicted from a NotReady node, unless the pod has its own toleration
    #[arg(long, default_value_t = 300)]
    pub(crate) default_not_ready_toleration_seconds: i64,
    /// Seconds before a pod is evicted from an unreachable node, unless the pod has its own toleration
    #[arg(long, default_value_t = 300)]
    pub(crate) default_unreachable_toleration_seconds: i64,
    #[arg(skip)]
    pub(crate) settings: Arc<Settings>,
}

#[derive(Clone, Debug, PartialEq)]
struct NamedPlugin {
    name: String,
    /// `None` for an upstream plugin that never runs here.
    id: Option<PluginName>,
}

impl NamedPlugin {
    fn new(name: String) -> Self {
        Self { id: PluginName::from_str(&name, false).ok(), name }
    }
}

fn enabled_plugin() -> impl TypedValueParser<Value = NamedPlugin> {
    let names = PluginName::value_variants().iter().map(|plugin| plugin.as_str());
    let missing = UNIMPLEMENTED_PLUGINS.map(|name| PossibleValue::new(name).hide(true));
    PossibleValuesParser::new(names.chain(GATED_PLUGINS).map(PossibleValue::new).chain(missing)).try_map(|name| {
        if UNIMPLEMENTED_PLUGINS.contains(&&*name) {
            Err("this admission plugin is deprecated upstream and is not implemented")
        } else {
            Ok(NamedPlugin::new(name))
        }
    })
}

/// Also accepts the deprecated upstream plugins that are not implemented, and so are always disabled.
fn disabled_plugin(name: &str) -> Result<NamedPlugin, &'static str> {
    let plugin = NamedPlugin::new(name.to_owned());
    if plugin.id.is_some() || GATED_PLUGINS.contains(&name) || UNIMPLEMENTED_PLUGINS.contains(&name) {
        Ok(plugin)
    } else {
        Err("unknown admission plugin")
    }
}

impl AdmissionFlags {
    pub fn validated(&self) -> anyhow::Result<Self> {
        let both = self.enable_admission_plugins.iter().find(|plugin| self.disable_admission_plugins.contains(plugin));
        if let Some(NamedPlugin { name, .. }) = both {
            anyhow::bail!(
                "{name} is in --enable-admission-plugins and --disable-admission-plugins: remove it from one"
            );
        }
        let load = |path| Settings::load(path, &|plugin| self.is_enabled(plugin));
        let settings = self.admission_control_config_file.as_deref().map(load).transpose()?.unwrap_or_default();
        ensure!(
            !self.is_enabled(PluginName::ImagePolicyWebhook) || settings.image_policy.is_some(),
            "the ImagePolicyWebhook admission plugin requires a backend: set it in --admission-control-config-file"
        );
        ensure!(
            !self.is_enabled(PluginName::EventRateLimit) || !settings.event_limits.is_empty(),
            "the EventRateLimit admission plugin requires limits: set them in --admission-control-config-file"
        );
        Ok(Self { settings: Arc::new(settings), ..self.clone() })
    }

    /// Returns whether the plugin runs, by default or because a flag enables it.
    pub(crate) fn is_enabled(&self, plugin: PluginName) -> bool {
        let is_in = |list: &[NamedPlugin]| list.iter().any(|named| named.id == Some(plugin));
        (plugin.is_enabled_by_default() || is_in(&self.enable_admission_plugins))
            && !is_in(&self.disable_admission_plugins)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[test]
    fn flags_enable_and_disable_plugins() {
        let enabled = |arguments: &[&str]| {
            let command = AdmissionFlags::augment_args(clap::Command::new("test").no_binary_name(true));
            let flags = AdmissionFlags::from_arg_matches(&command.get_matches_from(arguments)).expect("valid flags");
            Vec::from_iter(PluginName::value_variants().iter().copied().filter(|plugin| flags.is_enabled(*plugin)))
        };
        let mut expected = enabled(&[]);
        assert_eq!(expected.pop(), Some(PluginName::ClusterTrustBundleAttest));
        assert_eq!((expected.len(), expected.last()), (26, Some(&PluginName::ResourceQuota)));
        expected.retain(|plugin| *plugin != PluginName::Priority);
        expected.extend([PluginName::AlwaysPullImages, PluginName::NamespaceExists]);
        let enable = "--enable-admission-plugins=NamespaceExists,AlwaysPullImages";
        assert_eq!(
            enabled(&[enable, "--disable-admission-plugins=Priority,PodNodeSelector,ClusterTrustBundleAttest"]),
            expected
        );
    }
}

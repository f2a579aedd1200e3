//! The plugins by upstream's names, and which of them are on.

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use anyhow::ensure;
use clap::ValueEnum as _;

use super::OPTIONAL_CHECKS;
use super::settings::Settings;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum Plugin {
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
}

impl Plugin {
    pub fn name(self) -> &'static str {
        static NAMES: LazyLock<Vec<String>> =
            LazyLock::new(|| Plugin::value_variants().iter().map(|plugin| format!("{plugin:?}")).collect());
        &NAMES[self as usize]
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct Switches {
    /// Admission plugins to enable. All are enabled by default except AlwaysPullImages, EventRateLimit and
    /// DenyServiceExternalIPs
    #[arg(long, value_delimiter = ',', value_name = "PLUGINS")]
    enable_admission_plugins: Vec<Plugin>,
    /// Admission plugins to disable. Accepts the same names as --enable-admission-plugins
    #[arg(long, value_delimiter = ',', value_name = "PLUGINS", hide_possible_values = true)]
    disable_admission_plugins: Vec<Plugin>,
    /// AdmissionConfiguration file with PodSecurity defaults and exemptions, EventRateLimit limits and admission
    /// webhook credentials
    #[arg(long)]
    admission_control_config_file: Option<PathBuf>,
    /// Seconds before a pod is evicted from a NotReady node, unless the pod has its own toleration
    #[arg(long, default_value_t = 300)]
    pub(super) default_not_ready_toleration_seconds: i64,
    /// Seconds before a pod is evicted from an unreachable node, unless the pod has its own toleration
    #[arg(long, default_value_t = 300)]
    pub(super) default_unreachable_toleration_seconds: i64,
    #[arg(skip)]
    pub(super) settings: Arc<Settings>,
}

impl Switches {
    pub fn checked(&self) -> anyhow::Result<Self> {
        if let Some(both) = self.enable_admission_plugins.iter().find(|plugin| !self.is_on(**plugin)) {
            anyhow::bail!(
                "{both:?} is in --enable-admission-plugins and --disable-admission-plugins: remove it from one"
            );
        }
        let settings =
            self.admission_control_config_file.as_deref().map(Settings::load).transpose()?.unwrap_or_default();
        ensure!(
            !self.is_on(Plugin::EventRateLimit) || !settings.event_limits.is_empty(),
            "the EventRateLimit admission plugin requires limits: set them in --admission-control-config-file"
        );
        Ok(Self { settings: Arc::new(settings), ..self.clone() })
    }

    pub fn is_on(&self, plugin: Plugin) -> bool {
        let is_default = OPTIONAL_CHECKS.iter().all(|(optional, _)| *optional != plugin);
        (is_default || self.enable_admission_plugins.contains(&plugin))
            && !self.disable_admission_plugins.contains(&plugin)
    }
}

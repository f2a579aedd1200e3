//! The plugins by upstream's names, and which of them are on.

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
    PersistentVolumeClaimResize,
    RuntimeClass,
    CertificateApproval,
    CertificateSigning,
    CertificateSubjectRestriction,
    DefaultIngressClass,
    PodTopologyLabels,
    NodeDeclaredFeatureValidator,
    PodResizeValidator,
    MutatingAdmissionPolicy,
    MutatingAdmissionWebhook,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionWebhook,
    ResourceQuota,
}

#[derive(Clone, Debug, clap::Args)]
pub struct Switches {
    /// Admission plugins that must be on; all that there are are on by default
    #[arg(long, value_delimiter = ',', value_name = "PLUGINS")]
    enable_admission_plugins: Vec<Plugin>,
    /// Admission plugins to turn off
    #[arg(long, value_delimiter = ',', value_name = "PLUGINS", hide_possible_values = true)]
    disable_admission_plugins: Vec<Plugin>,
}

impl Switches {
    pub fn checked(&self) -> anyhow::Result<Self> {
        if let Some(both) = self.enable_admission_plugins.iter().find(|plugin| !self.is_on(**plugin)) {
            anyhow::bail!(
                "{both:?} is in --enable-admission-plugins and --disable-admission-plugins: remove it from one"
            );
        }
        Ok(self.clone())
    }

    pub fn is_on(&self, plugin: Plugin) -> bool {
        !self.disable_admission_plugins.contains(&plugin)
    }
}

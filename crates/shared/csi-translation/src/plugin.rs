//! The migrated volume plugins and their names.

use k8s_openapi::api::core::v1::{PersistentVolume, Volume};

/// An in-tree volume plugin that a CSI driver has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plugin {
    /// Amazon Elastic Block Store.
    AwsEbs,
    /// Azure managed disks.
    AzureDisk,
    /// Azure Files.
    AzureFile,
    /// OpenStack Cinder.
    Cinder,
    /// Google Compute Engine persistent disks.
    GcePd,
    /// Portworx volumes.
    Portworx,
    /// vSphere virtual disks.
    Vsphere,
}

/// Pod volumes and PV specs are different types with the same field names.
macro_rules! plugin_of {
    ($source:expr) => {
        Plugin::ALL.iter().copied().find(|plugin| match plugin {
            Plugin::AwsEbs => $source.aws_elastic_block_store.is_some(),
            Plugin::AzureDisk => $source.azure_disk.is_some(),
            Plugin::AzureFile => $source.azure_file.is_some(),
            Plugin::Cinder => $source.cinder.is_some(),
            Plugin::GcePd => $source.gce_persistent_disk.is_some(),
            Plugin::Portworx => $source.portworx_volume.is_some(),
            Plugin::Vsphere => $source.vsphere_volume.is_some(),
        })
    };
}

impl Plugin {
    /// Every migrated plugin, sorted by name.
    pub const ALL: &[Self] =
        &[Self::AwsEbs, Self::AzureDisk, Self::AzureFile, Self::Cinder, Self::GcePd, Self::Portworx, Self::Vsphere];

    /// Finds a plugin by the name that a StorageClass gives as its provisioner.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|plugin| plugin.name() == name)
    }

    /// Returns the plugin of a PV, if it is a migrated one.
    pub fn of_pv(volume: &PersistentVolume) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        plugin_of!(spec)
    }

    /// Returns the plugin of a pod's volume, if it is a migrated one.
    pub fn of_inline(volume: &Volume) -> Option<Self> {
        plugin_of!(volume)
    }

    /// Returns the in-tree name, such as `kubernetes.io/aws-ebs`.
    pub fn name(self) -> &'static str {
        self.names().0
    }

    /// Returns the name of the CSI driver, such as `ebs.csi.aws.com`.
    pub fn driver(self) -> &'static str {
        self.names().1
    }

    /// Returns the JSON field of the volume source, such as `awsElasticBlockStore`.
    pub fn field(self) -> &'static str {
        self.names().2
    }

    fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::AwsEbs => ("kubernetes.io/aws-ebs", "ebs.csi.aws.com", "awsElasticBlockStore"),
            Self::AzureDisk => ("kubernetes.io/azure-disk", "disk.csi.azure.com", "azureDisk"),
            Self::AzureFile => ("kubernetes.io/azure-file", "file.csi.azure.com", "azureFile"),
            Self::Cinder => ("kubernetes.io/cinder", "cinder.csi.openstack.org", "cinder"),
            Self::GcePd => ("kubernetes.io/gce-pd", "pd.csi.storage.gke.io", "gcePersistentDisk"),
            Self::Portworx => ("kubernetes.io/portworx-volume", "pxd.portworx.com", "portworxVolume"),
            Self::Vsphere => ("kubernetes.io/vsphere-volume", "csi.vsphere.vmware.com", "vsphereVolume"),
        }
    }
}

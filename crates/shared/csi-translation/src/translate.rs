//! Translates PVs and inline volumes.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::{
    AzureFilePersistentVolumeSource, CinderPersistentVolumeSource, PersistentVolume, PersistentVolumeSpec, Volume,
};

use crate::plugin::Plugin;
use crate::source::{Error, source};
use crate::topology;

/// Returns a PV with its in-tree source and topology replaced by those of the CSI driver. Other PVs are unchanged.
///
/// # Errors
///
/// Fails if the driver cannot serve the volume.
pub fn translate_pv(volume: &PersistentVolume) -> Result<Cow<'_, PersistentVolume>, Error> {
    let Some(plugin) = Plugin::of_pv(volume) else { return Ok(Cow::Borrowed(volume)) };
    let mut spec = PersistentVolumeSpec {
        csi: source(volume)?.map(Cow::into_owned),
        aws_elastic_block_store: None,
        azure_disk: None,
        azure_file: None,
        cinder: None,
        gce_persistent_disk: None,
        portworx_volume: None,
        vsphere_volume: None,
        ..volume.spec.clone().unwrap_or_default()
    };
    topology::translate(plugin, &volume.metadata, &mut spec);
    // The in-tree plugin accepted combinations that a persistent disk does not support.
    if let Some(modes) = spec.access_modes.as_mut().filter(|_| plugin == Plugin::GcePd) {
        let is_read_only = !modes.is_empty() && modes.iter().all(|mode| mode == "ReadOnlyMany");
        *modes = vec![if is_read_only { "ReadOnlyMany" } else { "ReadWriteOnce" }.to_owned()];
    }
    Ok(Cow::Owned(PersistentVolume {
        metadata: volume.metadata.clone(),
        spec: Some(spec),
        status: volume.status.clone(),
    }))
}

/// Returns the PV spec for an in-tree volume of a pod in `namespace`, or `None` for a volume of another type.
///
/// # Errors
///
/// Fails if the driver cannot serve the volume.
pub fn inline(volume: &Volume, namespace: &str) -> Result<Option<PersistentVolumeSpec>, Error> {
    if Plugin::of_inline(volume).is_none() {
        return Ok(None);
    }
    let mode = match volume {
        Volume { azure_file: Some(_), .. } => "ReadWriteMany",
        Volume { gce_persistent_disk: Some(disk), .. } if disk.read_only == Some(true) => "ReadOnlyMany",
        Volume { portworx_volume: Some(disk), .. } if disk.read_only == Some(true) => "ReadOnlyMany",
        _ => "ReadWriteOnce",
    };
    let spec = PersistentVolumeSpec {
        access_modes: Some(vec![mode.to_owned()]),
        volume_mode: Some("Filesystem".to_owned()),
        aws_elastic_block_store: volume.aws_elastic_block_store.clone(),
        azure_disk: volume.azure_disk.clone(),
        azure_file: volume.azure_file.clone().map(|share| AzureFilePersistentVolumeSource {
            read_only: share.read_only,
            secret_name: share.secret_name,
            secret_namespace: Some(namespace.to_owned()),
            share_name: share.share_name,
        }),
        cinder: volume.cinder.clone().map(|disk| CinderPersistentVolumeSource {
            fs_type: disk.fs_type,
            read_only: disk.read_only,
            secret_ref: None,
            volume_id: disk.volume_id,
        }),
        gce_persistent_disk: volume.gce_persistent_disk.clone(),
        portworx_volume: volume.portworx_volume.clone(),
        vsphere_volume: volume.vsphere_volume.clone(),
        ..PersistentVolumeSpec::default()
    };
    let mut equivalent = PersistentVolume { spec: Some(spec), ..PersistentVolume::default() };
    equivalent.metadata.name = Some(volume.name.clone());
    Ok(translate_pv(&equivalent)?.into_owned().spec)
}

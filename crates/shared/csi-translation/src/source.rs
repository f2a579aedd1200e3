//! Derives the volume handle, attributes and Secrets that each CSI driver expects.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    AWSElasticBlockStoreVolumeSource, AzureDiskVolumeSource, AzureFilePersistentVolumeSource,
    CSIPersistentVolumeSource as Csi, GCEPersistentDiskVolumeSource, PersistentVolume, PersistentVolumeSpec as Spec,
    PortworxVolumeSource, SecretReference,
};

use crate::plugin::Plugin;
use crate::topology::{BETA_ZONE, ZONE, ZONE_SEPARATOR, label};

/// The reason why an in-tree volume has no CSI equivalent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An `aws://` URL does not name a volume.
    #[error("invalid EBS volume ID {0:?}: expected aws://ZONE/vol-ID or vol-ID")]
    EbsVolumeId(String),
    /// The zone label of a regional disk is malformed or spans regions.
    #[error("the zones {0:?} of a regional persistent disk must be in one region")]
    GceZones(String),
    /// The Azure Disk driver supports only managed disks.
    #[error("kind({0}) is not supported in csi migration")]
    AzureDiskKind(String),
    /// The namespace of an Azure Files Secret is unknown.
    #[error("an azureFile PV needs a secretNamespace or a claimRef")]
    AzureSecretNamespace,
}

/// Returns a PV's own or translated CSI source, or `None` if no CSI driver serves it.
///
/// # Errors
///
/// Fails if the PV has an in-tree source that the driver cannot serve.
pub fn source(volume: &PersistentVolume) -> Result<Option<Cow<'_, Csi>>, Error> {
    let Some(spec) = &volume.spec else { return Ok(None) };
    let translated = match spec {
        Spec { aws_elastic_block_store: Some(disk), .. } => ebs(disk)?,
        Spec { azure_disk: Some(disk), .. } => azure_disk(disk)?,
        Spec { azure_file: Some(share), .. } => azure_file(share, volume)?,
        Spec { cinder: Some(disk), .. } => Csi {
            fs_type: disk.fs_type.clone(),
            read_only: disk.read_only,
            ..new(Plugin::Cinder, &disk.volume_id, &[])
        },
        Spec { gce_persistent_disk: Some(disk), .. } => gce(disk, volume)?,
        Spec { portworx_volume: Some(disk), .. } => portworx(disk, volume),
        Spec { vsphere_volume: Some(disk), .. } => {
            let attributes = [("storagepolicyname", disk.storage_policy_name.as_deref())];
            Csi { fs_type: disk.fs_type.clone(), ..new(Plugin::Vsphere, &disk.volume_path, &attributes) }
        }
        _ => return Ok(spec.csi.as_ref().map(Cow::Borrowed)),
    };
    Ok(Some(Cow::Owned(translated)))
}

fn new(plugin: Plugin, handle: &str, attributes: &[(&str, Option<&str>)]) -> Csi {
    let attributes = attributes.iter().filter_map(|&(key, value)| Some((key.to_owned(), value?.to_owned())));
    Csi {
        driver: plugin.driver().to_owned(),
        volume_handle: handle.to_owned(),
        volume_attributes: Some(BTreeMap::from_iter(attributes)).filter(|all| !all.is_empty()),
        ..Csi::default()
    }
}

fn annotation<'a>(volume: &'a PersistentVolume, key: &str) -> Option<&'a str> {
    volume.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

fn secret(namespace: &str, name: &str) -> SecretReference {
    SecretReference { namespace: Some(namespace.to_owned()), name: Some(name.to_owned()) }
}

fn ebs(disk: &AWSElasticBlockStoreVolumeSource) -> Result<Csi, Error> {
    let mut id = disk.volume_id.as_str();
    if let Some(url) = id.strip_prefix("aws://") {
        id = url.split_once('/').map_or("", |(_zone, path)| path.trim_matches('/'));
        if !id.starts_with("vol-") || id.contains('/') {
            return Err(Error::EbsVolumeId(disk.volume_id.clone()));
        }
    }
    let partition = disk.partition.unwrap_or(0).to_string();
    let source = new(Plugin::AwsEbs, id, &[("partition", Some(&partition))]);
    Ok(Csi { fs_type: disk.fs_type.clone(), read_only: disk.read_only, ..source })
}

fn azure_disk(disk: &AzureDiskVolumeSource) -> Result<Csi, Error> {
    if let Some(kind) = disk.kind.as_ref().filter(|kind| !kind.eq_ignore_ascii_case("Managed")) {
        return Err(Error::AzureDiskKind(kind.clone()));
    }
    let attributes =
        [("kind", Some("Managed")), ("cachingmode", disk.caching_mode.as_deref()), ("fstype", disk.fs_type.as_deref())];
    let source = new(Plugin::AzureDisk, &disk.disk_uri, &attributes);
    Ok(Csi { fs_type: disk.fs_type.clone(), read_only: disk.read_only, ..source })
}

fn azure_file(share: &AzureFilePersistentVolumeSource, volume: &PersistentVolume) -> Result<Csi, Error> {
    let of_claim = || volume.spec.as_ref()?.claim_ref.as_ref()?.namespace.as_deref();
    let namespace = share.secret_namespace.as_deref().or_else(of_claim).filter(|name| !name.is_empty());
    let namespace = namespace.ok_or(Error::AzureSecretNamespace)?;
    // The in-tree provisioner named its Secrets after the storage account.
    let account =
        share.secret_name.split_once("azure-storage-account-").and_then(|(_, rest)| rest.rsplit_once("-secret"));
    let account = account.map(|(name, _)| name).filter(|name| !name.is_empty()).unwrap_or(&share.secret_name);
    let group = annotation(volume, "kubernetes.io/azure-file-resource-group").unwrap_or_default();
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let handle = [group, account, &share.share_name, name, namespace].join("#");
    Ok(Csi {
        node_stage_secret_ref: Some(secret(namespace, &share.secret_name)),
        read_only: share.read_only,
        ..new(Plugin::AzureFile, &handle, &[("sharename", Some(&share.share_name))])
    })
}

/// The attacher and the driver fill in the parts of the handle that are `UNSPECIFIED`.
fn gce(disk: &GCEPersistentDiskVolumeSource, volume: &PersistentVolume) -> Result<Csi, Error> {
    let zones = [BETA_ZONE, ZONE].into_iter().filter_map(|key| label(&volume.metadata, key)).find(|it| !it.is_empty());
    let location = match zones {
        Some(zones) if zones.contains(ZONE_SEPARATOR) => {
            format!("regions/{}", gce_region(zones).ok_or_else(|| Error::GceZones(zones.to_owned()))?)
        }
        zone => format!("zones/{}", zone.unwrap_or("UNSPECIFIED")),
    };
    let handle = format!("projects/UNSPECIFIED/{location}/disks/{}", disk.pd_name);
    let partition = disk.partition.filter(|number| *number != 0).map(|number| number.to_string()).unwrap_or_default();
    let source = new(Plugin::GcePd, &handle, &[("partition", Some(&partition))]);
    Ok(Csi { fs_type: disk.fs_type.clone(), read_only: disk.read_only, ..source })
}

/// Returns `us-east1` for `us-east1-b__us-east1-c`.
fn gce_region(zones: &str) -> Option<&str> {
    let mut regions = zones.split(ZONE_SEPARATOR).map(|zone| zone.rsplit_once('-').map(|(region, _)| region));
    let first = regions.next()?.filter(|region| region.matches('-').count() == 1);
    first.filter(|_| regions.all(|region| region == first))
}

fn portworx(disk: &PortworxVolumeSource, volume: &PersistentVolume) -> Csi {
    let namespace = annotation(volume, "openstorage.io/auth-secret-namespace");
    let name = annotation(volume, "openstorage.io/auth-secret-name");
    let auth = || Some(secret(namespace?, name?));
    Csi {
        fs_type: disk.fs_type.clone(),
        controller_expand_secret_ref: auth(),
        controller_publish_secret_ref: auth(),
        node_expand_secret_ref: auth(),
        node_publish_secret_ref: auth(),
        node_stage_secret_ref: auth(),
        ..new(Plugin::Portworx, &disk.volume_id, &[])
    }
}

//! The defaults of volumes: file modes, types, and the settings of legacy in-tree drivers.

use k8s_openapi::api::core::v1::{
    AzureDiskVolumeSource, DownwardAPIVolumeFile, PersistentVolumeClaimSpec, PersistentVolumeSpec, Volume,
    VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{fill, fill_text};

const FILE_MODE: i32 = 0o644;

pub fn volume(v: &mut Volume) {
    if let Some(secret) = &mut v.secret {
        fill(&mut secret.default_mode, FILE_MODE);
    }
    if let Some(config_map) = &mut v.config_map {
        fill(&mut config_map.default_mode, FILE_MODE);
    }
    if let Some(downward) = &mut v.downward_api {
        fill(&mut downward.default_mode, FILE_MODE);
        downward.items.iter_mut().flatten().for_each(default_downward_api_item);
    }
    if let Some(projected) = &mut v.projected {
        fill(&mut projected.default_mode, FILE_MODE);
        projected.sources.iter_mut().flatten().for_each(default_projection);
    }
    if let Some(path) = &mut v.host_path {
        fill(&mut path.type_, String::new());
    }
    if let Some(template) = v.ephemeral.as_mut().and_then(|e| e.volume_claim_template.as_mut()) {
        fill(&mut template.metadata, ObjectMeta::default());
        default_pvc_spec(&mut template.spec);
    }
    if let Some(image) = &mut v.image {
        let policy = super::container::pull_policy_of(image.reference.as_deref().unwrap_or_default());
        fill_text(&mut image.pull_policy, policy);
    }
    default_legacy_drivers(v);
    // Upstream defaults a volume without a source to an emptyDir.
    if source_names(v).is_empty() {
        v.empty_dir = Some(Default::default());
    }
}

/// Returns the names of the sources that a volume sets, in the order of the type's fields.
pub fn source_names(v: &Volume) -> Vec<&'static str> {
    let set = [
        (v.empty_dir.is_some(), "emptyDir"),
        (v.host_path.is_some(), "hostPath"),
        (v.git_repo.is_some(), "gitRepo"),
        (v.gce_persistent_disk.is_some(), "gcePersistentDisk"),
        (v.aws_elastic_block_store.is_some(), "awsElasticBlockStore"),
        (v.secret.is_some(), "secret"),
        (v.nfs.is_some(), "nfs"),
        (v.iscsi.is_some(), "iscsi"),
        (v.glusterfs.is_some(), "glusterfs"),
        (v.flocker.is_some(), "flocker"),
        (v.persistent_volume_claim.is_some(), "persistentVolumeClaim"),
        (v.rbd.is_some(), "rbd"),
        (v.cinder.is_some(), "cinder"),
        (v.cephfs.is_some(), "cephFS"),
        (v.quobyte.is_some(), "quobyte"),
        (v.downward_api.is_some(), "downwardAPI"),
        (v.fc.is_some(), "fc"),
        (v.flex_volume.is_some(), "flexVolume"),
        (v.config_map.is_some(), "configMap"),
        (v.azure_file.is_some(), "azureFile"),
        (v.vsphere_volume.is_some(), "vsphereVolume"),
        (v.photon_persistent_disk.is_some(), "photonPersistentDisk"),
        (v.portworx_volume.is_some(), "portworxVolume"),
        (v.azure_disk.is_some(), "azureDisk"),
        (v.storageos.is_some(), "storageos"),
        (v.scale_io.is_some(), "scaleIO"),
        (v.projected.is_some(), "projected"),
        (v.csi.is_some(), "csi"),
        (v.ephemeral.is_some(), "ephemeral"),
        (v.image.is_some(), "image"),
    ];
    set.into_iter().filter_map(|(set, name)| set.then_some(name)).collect()
}

fn default_projection(p: &mut VolumeProjection) {
    if let Some(downward) = &mut p.downward_api {
        downward.items.iter_mut().flatten().for_each(default_downward_api_item);
    }
    if let Some(token) = &mut p.service_account_token {
        fill(&mut token.expiration_seconds, 60 * 60);
    }
}

fn default_downward_api_item(item: &mut DownwardAPIVolumeFile) {
    if let Some(field) = &mut item.field_ref {
        fill_text(&mut field.api_version, "v1");
    }
    if let Some(resource) = &mut item.resource_field_ref {
        fill(&mut resource.divisor, super::zero());
    }
}

pub(crate) fn default_pvc_spec(spec: &mut PersistentVolumeClaimSpec) {
    fill(&mut spec.volume_mode, "Filesystem".to_owned());
    let resources = spec.resources.get_or_insert_default();
    super::round_up_to_milli([&mut resources.limits, &mut resources.requests]);
}

/// Fills `dataSource` and `dataSourceRef` from each other, since they are equivalent within a namespace.
pub(crate) fn sync_data_sources(spec: &mut PersistentVolumeClaimSpec) {
    if let (Some(source), None) = (&spec.data_source, &spec.data_source_ref) {
        spec.data_source_ref = Some(k8s_openapi::api::core::v1::TypedObjectReference {
            api_group: source.api_group.clone(),
            kind: source.kind.clone(),
            name: source.name.clone(),
            namespace: None,
        });
    } else if let (None, Some(reference)) = (&spec.data_source, &spec.data_source_ref)
        && reference.namespace.as_deref().unwrap_or_default().is_empty()
    {
        spec.data_source = Some(k8s_openapi::api::core::v1::TypedLocalObjectReference {
            api_group: reference.api_group.clone(),
            kind: reference.kind.clone(),
            name: reference.name.clone(),
        });
    }
}

/// Fills both fields if the old PVC template has both. Templates used to be stored that way, whichever field their
/// manifest set.
pub(crate) fn keep_both_data_sources(new: &mut PersistentVolumeClaimSpec, old: &PersistentVolumeClaimSpec) {
    if old.data_source.is_some() && old.data_source_ref.is_some() {
        sync_data_sources(new);
    }
}

fn default_legacy_drivers(v: &mut Volume) {
    if let Some(iscsi) = &mut v.iscsi {
        fill_text(&mut iscsi.iscsi_interface, "default");
    }
    if let Some(rbd) = &mut v.rbd {
        default_rbd(&mut rbd.pool, &mut rbd.user, &mut rbd.keyring);
    }
    if let Some(disk) = &mut v.azure_disk {
        azure_disk(disk);
    }
    if let Some(scale_io) = &mut v.scale_io {
        fill_text(&mut scale_io.storage_mode, "ThinProvisioned");
        fill_text(&mut scale_io.fs_type, "xfs");
    }
}

/// Defaults the volume sources of a PersistentVolume, which have their own types.
pub fn default_persistent_volume(spec: &mut PersistentVolumeSpec) {
    if let Some(iscsi) = &mut spec.iscsi {
        fill_text(&mut iscsi.iscsi_interface, "default");
    }
    if let Some(rbd) = &mut spec.rbd {
        default_rbd(&mut rbd.pool, &mut rbd.user, &mut rbd.keyring);
    }
    if let Some(disk) = &mut spec.azure_disk {
        azure_disk(disk);
    }
    if let Some(scale_io) = &mut spec.scale_io {
        fill_text(&mut scale_io.storage_mode, "ThinProvisioned");
        fill_text(&mut scale_io.fs_type, "xfs");
    }
}

fn default_rbd(pool: &mut Option<String>, user: &mut Option<String>, keyring: &mut Option<String>) {
    fill_text(pool, "rbd");
    fill_text(user, "admin");
    fill_text(keyring, "/etc/ceph/keyring");
}

fn azure_disk(disk: &mut AzureDiskVolumeSource) {
    fill(&mut disk.caching_mode, "ReadWrite".to_owned());
    fill(&mut disk.kind, "Shared".to_owned());
    fill(&mut disk.fs_type, "ext4".to_owned());
    fill(&mut disk.read_only, false);
}

//! VolumeAttachment: a request to attach a volume to a node. Its spec is immutable.

use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use k8s_openapi::api::storage::v1::{VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentStatus, VolumeError};

use super::persistent_volume;
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, IMMUTABLE, Path, check_name, forbid_set, names, required, shown, spec, status, text,
    volume_claim, volume_driver,
};

const MAX_METADATA_BYTES: usize = 256 << 10;
const MAX_MESSAGE_BYTES: usize = 1024;

pub struct Rules;

impl Strategy for Rules {
    type Object = VolumeAttachment;

    const PREPARE_KEEPS_SPEC: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    /// Upstream always serializes the status.
    fn default(&self, object: &mut VolumeAttachment) {
        object.status.get_or_insert_with(VolumeAttachmentStatus::default);
    }

    fn prepare_create(&self, object: &mut VolumeAttachment, _ctx: &Context) {
        object.status = Some(VolumeAttachmentStatus::default());
    }

    fn prepare_update(&self, new: &mut VolumeAttachment, old: &VolumeAttachment, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
    }

    fn validate_create(&self, object: &VolumeAttachment, _ctx: &Context) -> ErrorList {
        let mut errs = validate(object);
        volume_driver::driver_name(&object.spec.attacher, &spec().child("attacher"), &mut errs);
        if let Some(name) = &object.spec.source.persistent_volume_name {
            check_name(name, names::dns_subdomain, &spec().child("source.persistentVolumeName"), &mut errs);
        }
        errs
    }

    fn validate_update(&self, new: &VolumeAttachment, old: &VolumeAttachment, _ctx: &Context) -> ErrorList {
        let mut errs = validate(new);
        if new.spec != old.spec {
            errs.push(shown::invalid(&spec(), &new.spec, IMMUTABLE));
        }
        errs
    }
}

fn validate(object: &VolumeAttachment) -> ErrorList {
    let mut errs = ErrorList::new();
    let of = &object.spec;
    required(&of.attacher, &spec().child("attacher"), &mut errs);
    validate_source(&of.source, &spec().child("source"), &mut errs);
    check_name(&of.node_name, names::dns_subdomain, &spec().child("nodeName"), &mut errs);
    if let Some(of) = &object.status {
        validate_attachment_metadata(of, &mut errs);
        validate_volume_error(of.attach_error.as_ref(), &status().child("attachError"), &mut errs);
        validate_volume_error(of.detach_error.as_ref(), &status().child("detachError"), &mut errs);
    }
    errs
}

fn validate_source(source: &VolumeAttachmentSource, path: &Path, errs: &mut ErrorList) {
    let one = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (&source.inline_volume_spec, &source.persistent_volume_name) {
        (None, None) => errs.push(Error::required(path, one)),
        (Some(_), Some(_)) => errs.push(Error::forbidden(path, one)),
        (None, name @ Some(_)) if text(name).is_empty() => {
            let detail = "must specify non empty persistentVolumeName";
            errs.push(Error::required(&path.child("persistentVolumeName"), detail));
        }
        (Some(volume), None) => validate_inline_volume(volume, &path.child("inlineVolumeSpec"), errs),
        _ => {}
    }
}

/// An inline volume must have a CSI source, and none of the fields that bind a PV to a PVC.
fn validate_inline_volume(volume: &PersistentVolumeSpec, path: &Path, errs: &mut ErrorList) {
    const INLINE_CONTEXT: &str = "in the context of inline volumes";
    let for_claims = [
        (volume.claim_ref.is_some(), "claimRef"),
        (volume.capacity.as_ref().is_some_and(|all| !all.is_empty()), "capacity"),
        (volume.node_affinity.is_some(), "nodeAffinity"),
        (!text(&volume.storage_class_name).is_empty(), "storageClassName"),
    ];
    forbid_set(&for_claims, &format!("may not be specified {INLINE_CONTEXT}"), path, errs);
    if let Some(csi) = &volume.csi {
        volume_driver::sources(&serde_json::json!({"csi": csi}), path, errs);
        persistent_volume::validate_csi(csi, &path.child("csi"), errs);
    } else {
        errs.push(Error::required(&path.child("csi"), &format!("has to be specified {INLINE_CONTEXT}")));
    }
    persistent_volume::validate_single_source(volume, path, errs);
    volume_claim::access_modes(&volume.access_modes, &path.child("accessModes"), errs);
    if !matches!(text(&volume.persistent_volume_reclaim_policy), "" | "Retain") {
        let detail = format!("may only be Retain {INLINE_CONTEXT}");
        errs.push(Error::forbidden(&path.child("persistentVolumeReclaimPolicy"), &detail));
    }
    if volume.volume_mode.as_deref().is_some_and(|mode| mode != "Filesystem") {
        let detail = format!("may not specify volumeMode other than Filesystem {INLINE_CONTEXT}");
        errs.push(Error::forbidden(&path.child("volumeMode"), &detail));
    }
}

fn validate_attachment_metadata(of: &VolumeAttachmentStatus, errs: &mut ErrorList) {
    let path = status().child("attachmentMetadata");
    let size: usize = of.attachment_metadata.iter().flatten().map(|(k, v)| k.len() + v.len()).sum();
    if size > MAX_METADATA_BYTES {
        errs.push(Error::too_long(&path, MAX_METADATA_BYTES));
    }
}

fn validate_volume_error(error: Option<&VolumeError>, path: &Path, errs: &mut ErrorList) {
    if let Some(code) = error.and_then(|error| error.error_code).filter(|code| *code < 0) {
        errs.push(Error::invalid(&path.child("errorCode"), code, "must be between 0 and 2147483647, inclusive"));
    }
    if error.is_some_and(|error| text(&error.message).len() > MAX_MESSAGE_BYTES) {
        errs.push(Error::too_long(&path.child("message"), MAX_MESSAGE_BYTES));
    }
}

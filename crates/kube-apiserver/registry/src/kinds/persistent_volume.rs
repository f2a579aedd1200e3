//! PersistentVolume. Its volume source is immutable.

use api::volumes::OLD_CLASS;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeSpec, PersistentVolumeStatus, VolumeNodeAffinity,
};

use super::reset_spec_or_status;
use crate::defaults::{fill, fill_text, round_up_to_milli};
use crate::strategy::{Context, Strategy};
use crate::validation::volume_claim::{access_modes, positive};
use crate::validation::{
    Error, ErrorList, Path, absent_or_one_of, json, maybe_name, maybe_one_of, names, reference, required, selector,
    shown, spec, text, volume, volume_driver,
};
use crate::warnings::{self, OLD_NODE_LABELS};

const MOUNT_OPTIONS_ANNOTATION: &str = "volume.beta.kubernetes.io/mount-options";
/// The volume sources. If several are set, the first is validated and the others are rejected.
const SOURCES: &str = "hostPath gcePersistentDisk awsElasticBlockStore glusterfs flocker nfs rbd quobyte cephfs iscsi \
    cinder fc flexVolume azureFile vsphereVolume photonPersistentDisk portworxVolume azureDisk scaleIO \
    local storageos csi";
const RECLAIM: [&str; 3] = ["Delete", "Recycle", "Retain"];

pub struct Rules;

impl Strategy for Rules {
    type Object = PersistentVolume;

    const PREPARE_KEEPS_SPEC: bool = true;

    fn default(&self, object: &mut PersistentVolume) {
        let spec = object.spec.get_or_insert_with(PersistentVolumeSpec::default);
        fill_text(&mut spec.persistent_volume_reclaim_policy, "Retain");
        fill(&mut spec.volume_mode, "Filesystem".to_owned());
        round_up_to_milli([&mut spec.capacity]);
        crate::defaults::volume::default_persistent_volume(spec);
        if let Some(path) = &mut spec.host_path {
            fill(&mut path.type_, String::new());
        }
        let status = object.status.get_or_insert_with(PersistentVolumeStatus::default);
        fill_text(&mut status.phase, "Pending");
    }

    fn prepare_create(&self, object: &mut PersistentVolume, ctx: &Context) {
        object.status = Some(PersistentVolumeStatus {
            phase: Some("Pending".to_owned()),
            last_phase_transition_time: Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(ctx.now)),
            ..PersistentVolumeStatus::default()
        });
    }

    fn prepare_update(&self, new: &mut PersistentVolume, old: &PersistentVolume, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
        let (Some(now), Some(was)) = (&mut new.status, &old.status) else { return };
        // A transition time that the client sets is kept.
        if now.last_phase_transition_time.is_none() {
            now.last_phase_transition_time.clone_from(&was.last_phase_transition_time);
        }
        if now.phase != was.phase && now.last_phase_transition_time == was.last_phase_transition_time {
            now.last_phase_transition_time = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(ctx.now));
        }
    }

    fn validate_create(&self, object: &PersistentVolume, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec.clone().unwrap_or_default(), &mut errs);
        validate_mount_options_annotation(object, &mut errs);
        validate_iscsi_interface(object, &mut errs);
        errs
    }

    fn validate_update(&self, new: &PersistentVolume, old: &PersistentVolume, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            return errs;
        }
        validate_mount_options_annotation(new, &mut errs);
        let (new, mut old) = (new.spec.clone().unwrap_or_default(), old.spec.clone().unwrap_or_default());
        validate(&new, &mut errs);
        // The expansion Secret may be added later, because a driver can gain that capability after it has created
        // volumes.
        if let (Some(now), Some(was)) = (&new.csi, &mut old.csi)
            && was.controller_expand_secret_ref.is_none()
        {
            was.controller_expand_secret_ref.clone_from(&now.controller_expand_secret_ref);
        }
        if source_fields(&new) != source_fields(&old) {
            let detail = "spec.persistentvolumesource is immutable after creation";
            errs.push(shown::forbidden_with_diff(&spec().child("persistentvolumesource"), detail, &new, &old));
        }
        crate::validation::immutable(&new.volume_mode, &old.volume_mode, &Path::new("volumeMode"), &mut errs);
        if old.volume_attributes_class_name.is_some() && new.volume_attributes_class_name.is_none() {
            let detail = "update from non-nil value to nil is forbidden";
            errs.push(Error::forbidden(&spec().child("volumeAttributesClassName"), detail));
        }
        if old.node_affinity.is_some() && new.node_affinity != affinity_with_stable_labels(&old, &new) {
            let detail = "field is immutable, except for updating from beta label to GA";
            errs.push(shown::invalid(&Path::new("nodeAffinity"), &new.node_affinity, detail));
        }
        errs
    }

    fn warnings(&self, object: &PersistentVolume) -> Vec<String> {
        let advice = "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. \
            Instead, the recommended approach is to use dynamic provisioning.";
        let mut found = Vec::from_iter(warnings::superseded(&object.metadata, OLD_CLASS, "v1.8", "storageClassName"));
        found.extend(warnings::superseded(&object.metadata, MOUNT_OPTIONS_ANNOTATION, "v1.31", "mountOptions"));
        let Some(s) = &object.spec else { return found };
        found.extend((text(&s.persistent_volume_reclaim_policy) == "Recycle").then(|| advice.to_owned()));
        if let Some(nodes) = s.node_affinity.as_ref().and_then(|of| of.required.as_ref()) {
            warnings::node_terms(&nodes.node_selector_terms, &spec().child("nodeAffinity.required"), &mut found);
        }
        found.extend(warnings::removed_drivers!(s, spec()));
        found
    }
}

/// With its own initiator name, a volume gets an iSCSI interface named after the volume and its portal, which limits
/// their length.
fn validate_iscsi_interface(object: &PersistentVolume, errs: &mut ErrorList) {
    const WHY: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
        iscsi.initiatorName is specified.";
    let Some(of) = object.spec.as_ref().and_then(|s| s.iscsi.as_ref()) else { return };
    if of.initiator_name.is_some() && text(&object.metadata.name).len() + of.target_portal.len() >= 64 {
        errs.push(Error::invalid(&spec().child("iscsi.targetportal"), of.target_portal.as_str(), WHY));
    }
}

/// Only the drivers that predate the `mountOptions` field support its annotation.
fn validate_mount_options_annotation(object: &PersistentVolume, errs: &mut ErrorList) {
    let is_set = object.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MOUNT_OPTIONS_ANNOTATION));
    let Some(s) = object.spec.as_ref().filter(|_| is_set) else { return };
    let unsupported =
        [s.host_path.is_some(), s.local.is_some(), s.csi.is_some(), s.fc.is_some(), s.flex_volume.is_some()];
    let removed = [s.flocker.is_some(), s.portworx_volume.is_some(), s.scale_io.is_some(), s.storageos.is_some()];
    if unsupported.contains(&true) || removed.contains(&true) {
        let path = Path::new("metadata.annotations").child(MOUNT_OPTIONS_ANNOTATION);
        errs.push(Error::forbidden(&path, "may not specify mount options for this volume type"));
    }
}

/// Returns the old node affinity, with beta labels replaced where the new one has their stable names.
fn affinity_with_stable_labels(old: &PersistentVolumeSpec, new: &PersistentVolumeSpec) -> Option<VolumeNodeAffinity> {
    let mut affinity = old.node_affinity.clone()?;
    let new_requirements =
        new.node_affinity.iter().flat_map(|of| &of.required).flat_map(|nodes| &nodes.node_selector_terms);
    let new_requirements = new_requirements.flat_map(|term| term.match_expressions.iter().flatten());
    let terms = affinity.required.iter_mut().flat_map(|nodes| &mut nodes.node_selector_terms);
    for (was, now) in terms.flat_map(|term| term.match_expressions.iter_mut().flatten()).zip(new_requirements) {
        if OLD_NODE_LABELS.iter().any(|(beta, .., stable)| *beta == was.key && *stable == now.key) {
            was.key.clone_from(&now.key);
        }
    }
    Some(affinity)
}

/// Returns the volume source fields as JSON, which is the spec without its other settings.
fn source_fields(s: &PersistentVolumeSpec) -> serde_json::Value {
    let own = PersistentVolumeSpec {
        access_modes: None,
        capacity: None,
        claim_ref: None,
        mount_options: None,
        node_affinity: None,
        persistent_volume_reclaim_policy: None,
        storage_class_name: None,
        volume_attributes_class_name: None,
        volume_mode: None,
        ..s.clone()
    };
    json(&own)
}

fn validate(s: &PersistentVolumeSpec, errs: &mut ErrorList) {
    access_modes(&s.access_modes, &spec().child("accessModes"), errs);
    let at = spec().child("capacity");
    let capacity = s.capacity.clone().unwrap_or_default();
    if capacity.is_empty() {
        errs.push(Error::required(&at, ""));
    }
    if !capacity.contains_key("storage") || capacity.len() > 1 {
        errs.push(Error::not_supported(&at, json(&s.capacity), &["storage"]));
    }
    for (name, quantity) in &capacity {
        positive(quantity, &at.key(name), errs);
    }
    maybe_one_of(
        text(&s.persistent_volume_reclaim_policy),
        &RECLAIM,
        &spec().child("persistentVolumeReclaimPolicy"),
        errs,
    );
    absent_or_one_of(&s.volume_mode, &["Block", "Filesystem"], &spec().child("volumeMode"), errs);
    validate_class_names(s, errs);
    if let Some(affinity) = &s.node_affinity {
        let at = spec().child("nodeAffinity.required");
        match &affinity.required {
            Some(nodes) => selector::node_selector(nodes, &at, errs),
            None => errs.push(Error::required(&at, "must specify required node constraints")),
        }
    }
    validate_sources(s, errs);
}

fn validate_class_names(s: &PersistentVolumeSpec, errs: &mut ErrorList) {
    maybe_name(text(&s.storage_class_name), names::dns_subdomain, &spec().child("storageClassName"), errs);
    let at = spec().child("volumeAttributesClassName");
    if s.volume_attributes_class_name.as_deref() == Some("") {
        errs.push(Error::required(&at, "an empty string is disallowed"));
    }
    maybe_name(text(&s.volume_attributes_class_name), names::dns_subdomain, &at, errs);
    if s.volume_attributes_class_name.is_some() && s.csi.is_none() {
        errs.push(Error::required(&spec().child("csi"), "has to be specified when using volumeAttributesClassName"));
    }
}

fn validate_sources(s: &PersistentVolumeSpec, errs: &mut ErrorList) {
    let fields = source_fields(s);
    let Some(first) = SOURCES.split(' ').find(|name| fields.get(name).is_some()) else {
        return errs.push(Error::required(&spec(), "must specify a volume type"));
    };

    if let Some(path) = &s.host_path {
        volume::host_path(path, &spec().child("hostPath"), errs);
        let is_root = path.path.starts_with('/') && path.path.split('/').all(|part| matches!(part, "" | "."));
        if is_root && text(&s.persistent_volume_reclaim_policy) == "Recycle" {
            let detail = "may not be 'recycle' for a hostPath mount of '/'";
            errs.push(Error::forbidden(&spec().child("persistentVolumeReclaimPolicy"), detail));
        }
    }
    if s.local.is_some() && s.node_affinity.is_none() {
        errs.push(Error::required(&spec().child("nodeAffinity"), "Local volume requires node affinity"));
    }
    let source = serde_json::json!({first: fields[first]});
    volume_driver::sources(&source, &spec(), errs);
    volume_driver::secret_namespaces(&source, &spec(), errs);
    s.csi.iter().for_each(|of| validate_csi(of, &spec().child("csi"), errs));
    validate_single_source(s, &spec(), errs);
}

pub(super) fn validate_single_source(s: &PersistentVolumeSpec, path: &Path, errs: &mut ErrorList) {
    let fields = source_fields(s);
    for name in SOURCES.split(' ').filter(|name| fields.get(name).is_some()).skip(1) {
        errs.push(Error::forbidden(&path.child(name), "may not specify more than 1 volume type"));
    }
}

pub(super) fn validate_csi(of: &CSIPersistentVolumeSource, path: &Path, errs: &mut ErrorList) {
    required(&of.volume_handle, &path.child("volumeHandle"), errs);
    let secrets = [
        (&of.controller_publish_secret_ref, "controllerPublishSecretRef"),
        (&of.controller_expand_secret_ref, "controllerExpandSecretRef"),
        (&of.node_publish_secret_ref, "nodePublishSecretRef"),
        (&of.node_expand_secret_ref, "nodeExpandSecretRef"),
    ];
    for (secret, field) in secrets {
        secret.iter().for_each(|secret| reference::secret(secret, &path.child(field), errs));
    }
}

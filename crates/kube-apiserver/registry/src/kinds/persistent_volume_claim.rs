//! PersistentVolumeClaim. Its spec is mostly immutable, but a bound PVC may request more storage.

use api::volumes::OLD_CLASS;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimStatus};

use super::{keeps_spec_or_status, reset_spec_or_status};
use crate::defaults::{fill_text, round_up_to_milli, volume};
use crate::strategy::{Context, Strategy};
use crate::validation::resources::{Amount, ResourceList};
use crate::validation::volume_claim::claim_spec;
use crate::validation::{
    Error, ErrorList, IMMUTABLE, Path, check_name, immutable, names, resources, shown, spec, status, supported, text,
};
use crate::warnings;

const MUTABLE_FIELDS_ONLY: &str =
    "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";

const RESIZE_STATES: [&str; 5] = [
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];
/// The only kinds that `dataSource` can name on its own. Others have always been ignored.
const OLD_SOURCES: [(&str, &str); 2] = [("", "PersistentVolumeClaim"), ("snapshot.storage.k8s.io", "VolumeSnapshot")];

pub struct Rules;

impl Strategy for Rules {
    type Object = PersistentVolumeClaim;

    fn default(&self, object: &mut PersistentVolumeClaim) {
        volume::default_pvc_spec(object.spec.get_or_insert_default());
        let status = object.status.get_or_insert_with(PersistentVolumeClaimStatus::default);
        fill_text(&mut status.phase, "Pending");
        round_up_to_milli([&mut status.capacity, &mut status.allocated_resources]);
    }

    fn is_prepared(&self, new: &PersistentVolumeClaim, old: Option<&PersistentVolumeClaim>, ctx: &Context) -> bool {
        let pending = || PersistentVolumeClaimStatus { phase: Some("Pending".to_owned()), ..Default::default() };
        new.spec.as_ref().is_some_and(|spec| spec.data_source.is_none() && spec.data_source_ref.is_none())
            && old.map_or_else(|| new.status == Some(pending()), |old| keeps_spec_or_status!(new, old, ctx))
    }

    fn prepare_create(&self, object: &mut PersistentVolumeClaim, _ctx: &Context) {
        normalize_data_source(object.spec.get_or_insert_default(), None);
        let phase = Some("Pending".to_owned());
        object.status = Some(PersistentVolumeClaimStatus { phase, ..PersistentVolumeClaimStatus::default() });
    }

    fn prepare_update(&self, new: &mut PersistentVolumeClaim, old: &PersistentVolumeClaim, ctx: &Context) {
        normalize_data_source(new.spec.get_or_insert_default(), old.spec.as_ref());
        reset_spec_or_status!(new, old, ctx);
    }

    fn validate_create(&self, object: &PersistentVolumeClaim, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        claim_spec(&object.spec.clone().unwrap_or_default(), &spec(), &mut errs);
        errs
    }

    fn validate_update(&self, new: &PersistentVolumeClaim, old: &PersistentVolumeClaim, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            new.status.iter().for_each(|of| validate_status(of, &mut errs));
            return errs;
        }
        let capacity = storage(old.status.as_ref().and_then(|s| s.capacity.as_ref()));
        let bound = old.status.as_ref().is_some_and(|s| text(&s.phase) == "Bound");
        let is_modified = old.status.as_ref().is_some_and(|s| s.current_volume_attributes_class_name.is_some());
        let annotated = [new, old].map(|claim| claim.metadata.annotations.as_ref().and_then(|all| all.get(OLD_CLASS)));
        let (new, old) = (new.spec.clone().unwrap_or_default(), old.spec.clone().unwrap_or_default());
        claim_spec(&new, &spec(), &mut errs);
        let mut rest = masked(&new, &old, bound);
        validate_class_update(&mut rest, &old, annotated, &mut errs);
        if rest != old {
            errs.push(shown::forbidden_with_diff(&spec(), MUTABLE_FIELDS_ONLY, &rest, &old));
        }
        forbid_shrinking(&new, &old, capacity, &mut errs);
        immutable(&new.volume_mode, &old.volume_mode, &Path::new("volumeMode"), &mut errs);
        if is_modified && new.volume_attributes_class_name != old.volume_attributes_class_name {
            forbid_unset_attributes_class(&new, &mut errs);
        }
        errs
    }

    fn warnings(&self, object: &PersistentVolumeClaim) -> Vec<String> {
        let class = warnings::superseded(&object.metadata, OLD_CLASS, "v1.8", "storageClassName");
        class.into_iter().chain(object.spec.iter().flat_map(|of| warnings::claim(of, &spec()))).collect()
    }
}

fn normalize_data_source(spec: &mut PersistentVolumeClaimSpec, old: Option<&PersistentVolumeClaimSpec>) {
    // Sources in other namespaces are behind a gate that is off upstream.
    if old.is_none_or(|old| old.data_source_ref.is_none()) {
        spec.data_source_ref.take_if(|source| !text(&source.namespace).is_empty());
    }
    if old.is_none_or(|old| old.data_source.is_none()) && spec.data_source_ref.is_none() {
        spec.data_source.take_if(|source| !OLD_SOURCES.contains(&(text(&source.api_group), &source.kind)));
    }
    volume::sync_data_sources(spec);
}

/// Returns the new spec with the allowed changes undone, such as a first `volumeName` and the size.
fn masked(new: &PersistentVolumeClaimSpec, old: &PersistentVolumeClaimSpec, bound: bool) -> PersistentVolumeClaimSpec {
    let mut spec = new.clone();
    if let (Some(now), Some(was)) = (&mut spec.resources, &old.resources) {
        resources::restore_list_notation(&mut now.requests, &was.requests);
        resources::restore_list_notation(&mut now.limits, &was.limits);
    }
    if text(&old.volume_name).is_empty() {
        spec.volume_name.clone_from(&old.volume_name);
    }
    let was = old.resources.as_ref().and_then(|r| r.requests.as_ref()?.get("storage"));
    if bound && let (Some(now), Some(was)) = (spec.resources.as_mut().and_then(|r| r.requests.as_mut()), was) {
        now.insert("storage".to_owned(), was.clone());
    }
    if bound {
        spec.volume_attributes_class_name.clone_from(&old.volume_attributes_class_name);
    }
    spec
}

/// The class may be set once, and may move from the old annotation to the spec. Such a change is undone in `new` for
/// the comparison.
fn validate_class_update(
    new: &mut PersistentVolumeClaimSpec,
    old: &PersistentVolumeClaimSpec,
    [now, was]: [Option<&String>; 2],
    errs: &mut ErrorList,
) {
    let is_first = old.storage_class_name.is_none() && (was.is_none() || was == new.storage_class_name.as_ref());
    let has_moved = is_first && was.is_some() && now.is_none();
    let [now, was] = [now, was].map(|class| class.map_or("", String::as_str));
    if now != was && !has_moved {
        errs.push(Error::invalid(&Path::new("metadata.annotations").child(OLD_CLASS), now, IMMUTABLE));
    }
    new.storage_class_name.take_if(|_| is_first);
}

/// Once a VolumeAttributesClass has been applied, it can be replaced but not removed.
fn forbid_unset_attributes_class(new: &PersistentVolumeClaimSpec, errs: &mut ErrorList) {
    let what = match new.volume_attributes_class_name.as_deref() {
        None => "nil",
        Some("") => "empty string",
        Some(_) => return,
    };
    let detail = format!("update to {what} is forbidden when status.currentVolumeAttributesClassName is not nil");
    errs.push(Error::forbidden(&spec().child("volumeAttributesClassName"), &detail));
}

fn storage(list: Option<&ResourceList>) -> Amount {
    list.and_then(|list| resources::value(&list.get("storage")?.0)).unwrap_or(Amount::ZERO)
}

/// An expansion request may be lowered again, as long as it stays above the current capacity.
fn forbid_shrinking(
    new: &PersistentVolumeClaimSpec,
    old: &PersistentVolumeClaimSpec,
    capacity: Amount,
    errs: &mut ErrorList,
) {
    let [now, was] = [new, old].map(|s| storage(s.resources.as_ref().and_then(|r| r.requests.as_ref())));
    if now < was && now <= capacity {
        let path = spec().child("resources").child("requests").child("storage");
        errs.push(Error::forbidden(&path, "field can not be less than status.capacity"));
    }
}

fn validate_status(of: &PersistentVolumeClaimStatus, errs: &mut ErrorList) {
    for (list, field) in [(&of.capacity, "capacity"), (&of.allocated_resources, "allocatedResources")] {
        for (name, quantity) in list.iter().flatten() {
            if let Some(amount) = resources::value(&quantity.0).filter(|amount| amount.is_negative()) {
                let at = status().child(field).key(name);
                errs.push(Error::invalid(&at, amount.value(), "must be a valid resource quantity"));
            }
        }
    }
    for (name, state) in of.allocated_resource_statuses.iter().flatten() {
        if !RESIZE_STATES.contains(&state.as_str()) {
            errs.push(Error::not_supported(
                &status().child("allocatedResourceStatuses"),
                name.as_str(),
                &RESIZE_STATES,
            ));
        }
    }
    let amounts = of.allocated_resources.iter().flatten().map(|(name, _)| (name, "allocatedResources"));
    let states = of.allocated_resource_statuses.iter().flatten().map(|(name, _)| (name, "allocatedResourceStatuses"));
    for (name, field) in amounts.chain(states) {
        check_name(name, names::qualified_name, &status().child(field), errs);
        if resources::is_native(name) {
            supported(name, &["storage"], &status().child(field), errs);
        }
    }
}

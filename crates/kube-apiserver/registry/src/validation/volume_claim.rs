//! The spec of a PVC, also in the templates of StatefulSets and ephemeral volumes, and the parts that PVs share.

use k8s_openapi::api::core::v1::PersistentVolumeClaimSpec;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::{
    Error, ErrorList, Path, absent_or_one_of, maybe_name, names, required, resources, selector, supported, text,
};

const ACCESS_MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];

pub(crate) fn claim_spec(s: &PersistentVolumeClaimSpec, path: &Path, errs: &mut ErrorList) {
    access_modes_required(s, &path.child("accessModes"), errs);
    if let Some(selector) = &s.selector {
        selector::label_selector(selector, &path.child("selector"), errs);
    }
    let at = path.child("resources");
    match s.resources.as_ref().and_then(|r| r.requests.as_ref()).and_then(|r| r.get("storage")) {
        None => errs.push(Error::required(&at.key("storage"), "")),
        Some(quantity) => positive(quantity, &at.key("storage"), errs),
    }
    maybe_name(text(&s.storage_class_name), names::dns_subdomain, &path.child("storageClassName"), errs);
    absent_or_one_of(&s.volume_mode, &["Block", "Filesystem"], &path.child("volumeMode"), errs);
    data_sources(s, path, errs);
    let class = text(&s.volume_attributes_class_name);
    maybe_name(class, names::dns_subdomain, &path.child("volumeAttributesClassName"), errs);
}

fn access_modes_required(s: &PersistentVolumeClaimSpec, path: &Path, errs: &mut ErrorList) {
    if s.access_modes.as_ref().is_none_or(Vec::is_empty) {
        errs.push(Error::required(path, "at least 1 access mode is required"));
    } else {
        access_modes(&s.access_modes, path, errs);
    }
}

fn data_sources(s: &PersistentVolumeClaimSpec, path: &Path, errs: &mut ErrorList) {
    let old = s.data_source.as_ref().map(|of| (text(&of.api_group), of.kind.as_str(), of.name.as_str()));
    let new = s.data_source_ref.as_ref().map(|of| (text(&of.api_group), of.kind.as_str(), of.name.as_str()));
    for (source, field) in [(old, "dataSource"), (new, "dataSourceRef")] {
        let (Some((group, kind, name)), path) = (source, path.child(field)) else { continue };
        required(name, &path.child("name"), errs);
        required(kind, &path.child("kind"), errs);
        maybe_name(group, names::dns_subdomain, &path.child("apiGroup"), errs);
        if group.is_empty() && kind != "PersistentVolumeClaim" {
            let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errs.push(Error::invalid(&path, kind, detail));
        }
    }
    let namespace = s.data_source_ref.as_ref().map_or("", |of| text(&of.namespace));
    maybe_name(namespace, names::dns_label, &path.child("dataSourceRef.namespace"), errs);
    if old.is_some() && !namespace.is_empty() {
        errs.push(Error::invalid_json(path, "{}", "may not be specified when dataSourceRef.namespace is specified"));
    } else if old.is_some() && new.is_some() && old != new {
        errs.push(Error::invalid_json(path, "{}", "must match dataSourceRef"));
    }
}

pub(crate) fn access_modes(modes: &Option<Vec<String>>, path: &Path, errs: &mut ErrorList) {
    let list = modes.as_deref().unwrap_or_default();
    if list.is_empty() {
        errs.push(Error::required(path, ""));
    }
    for mode in list {
        supported(mode, &ACCESS_MODES, path, errs);
    }
    if list.iter().any(|m| m != "ReadWriteOncePod") && list.iter().any(|m| m == "ReadWriteOncePod") {
        errs.push(Error::forbidden(path, "may not use ReadWriteOncePod with other access modes"));
    }
}

pub(crate) fn positive(quantity: &Quantity, path: &Path, errs: &mut ErrorList) {
    if resources::value(&quantity.0).is_some_and(|v| v.is_negative() || v.is_zero()) {
        errs.push(Error::invalid(path, quantity.0.as_str(), "must be greater than zero"));
    }
}

//! Validates the names of a CRD.

use api::names as rules;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceDefinitionNames,
};

use crate::validation::{Error, ErrorList, Path, items, kind_name, max_items, metadata, push_joined, required, text};

/// Limits `shortNames` and `categories`, which every version copies into its discovery entry.
const MAX_NAMES: usize = 256;

/// The name of a CRD must be its plural and its group.
pub fn validate_object_name(object: &CustomResourceDefinition, errs: &mut ErrorList) {
    let name = text(&object.metadata.name);
    let spec = &object.spec;
    if !name.is_empty() && name != format!("{}.{}", spec.names.plural, spec.group) {
        errs.push(Error::invalid(&metadata().child("name"), name, r#"must be spec.names.plural+"."+spec.group"#));
    }
}

pub(crate) fn validate_required_names(names: &CustomResourceDefinitionNames, path: &Path, errs: &mut ErrorList) {
    required(&names.plural, &path.child("plural"), errs);
    required(text(&names.singular), &path.child("singular"), errs);
    required(&names.kind, &path.child("kind"), errs);
    required(text(&names.list_kind), &path.child("listKind"), errs);
    validate_optional_names(names, path, errs);
}

pub(crate) fn validate_optional_names(names: &CustomResourceDefinitionNames, path: &Path, errs: &mut ErrorList) {
    for (name, field) in [(names.plural.as_str(), "plural"), (text(&names.singular), "singular")] {
        if !name.is_empty() {
            validate_label(name, path.child(field), errs);
        }
    }
    kind_name(&names.kind, &path.child("kind"), errs);
    kind_name(text(&names.list_kind), &path.child("listKind"), errs);
    for (field, list) in [("shortNames", &names.short_names), ("categories", &names.categories)] {
        max_items(list.as_ref().map_or(0, Vec::len), MAX_NAMES, &path.child(field), errs);
        for (path, name) in items(list, &path.child(field)) {
            validate_label(name, path, errs);
        }
    }
    if !names.kind.is_empty() && names.kind == text(&names.list_kind) {
        errs.push(Error::invalid(
            &path.child("listKind"),
            names.kind.as_str(),
            "kind and listKind may not be the same",
        ));
    }
}

pub fn validate_label(name: &str, path: Path, errs: &mut ErrorList) {
    push_joined(&rules::dns_1035_label(name), name, &path, errs);
}

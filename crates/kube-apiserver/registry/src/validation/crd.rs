//! Validates the spec of a CustomResourceDefinition.
//!
//! Before validation, upstream moves the fields that all versions share to the spec itself. Their errors therefore have
//! paths such as `spec.validation.openAPIV3Schema`, not `spec.versions[0].schema.openAPIV3Schema`.

mod conversion;
pub(crate) mod names;
mod version;

use std::collections::BTreeSet;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceDefinitionSpec, CustomResourceDefinitionVersion,
};

use super::{Error, ErrorList, Path, max_items, one_of, repeated, shown, text};
use api::names as rules;

const SCOPES: &[&str] = &["Cluster", "Namespaced"];
const APPROVED: &str = "api-approved.kubernetes.io";
/// The cost of serving a CRD grows with the square of its version count.
const MAX_VERSIONS: usize = 256;

pub fn validate_spec(spec: &CustomResourceDefinitionSpec, errs: &mut ErrorList) {
    let path = Path::new("spec");
    validate_group(&spec.group, &path.child("group"), errs);
    one_of(&spec.scope, SCOPES, &path.child("scope"), errs);
    if spec.preserve_unknown_fields == Some(true) {
        let why =
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errs.push(Error::invalid(&path.child("preserveUnknownFields"), true, why));
    }
    validate_versions(&spec.versions, &path, errs);
    names::validate_required_names(&spec.names, &path.child("names"), errs);
    if let Some(conversion) = &spec.conversion {
        conversion::check(conversion, &path.child("conversion"), errs);
    }
}

/// Returns only the errors that the change introduces. A CRD stored under looser limits must still accept a new
/// `caBundle`.
pub(crate) fn changed_spec(new: &CustomResourceDefinitionSpec, old: &CustomResourceDefinitionSpec) -> ErrorList {
    let (mut found, mut known) = (ErrorList::new(), ErrorList::new());
    validate_spec(new, &mut found);
    // Pruning may be turned on only if the schema is fully valid.
    let begins_to_prune = old.preserve_unknown_fields == Some(true) && new.preserve_unknown_fields != Some(true);
    if !found.is_empty() && !begins_to_prune {
        validate_spec(old, &mut known);
    }
    // A schema from v1beta1 must be structural before it can get defaults or extensions.
    let must_be_structural = old.preserve_unknown_fields == Some(true) && needs_structure(new) && !needs_structure(old);
    let is_tolerated = |error: &&Error| !(must_be_structural && error.path.as_str().contains(".openAPIV3Schema"));
    let known: BTreeSet<_> = known.iter().filter(is_tolerated).map(ToString::to_string).collect();
    found.iter().filter(|error| !known.contains(&error.to_string())).cloned().collect()
}

fn needs_structure(spec: &CustomResourceDefinitionSpec) -> bool {
    let mut schemas = spec.versions.iter().filter_map(|version| version.schema.as_ref()?.open_api_v3_schema.as_ref());
    schemas.any(schema::custom::structural::requires_structural_schema)
}

fn validate_group(group: &str, path: &Path, errs: &mut ErrorList) {
    let messages = rules::dns_1123_subdomain(group);
    if group.is_empty() {
        errs.push(Error::required(path, ""));
    } else if !messages.is_empty() {
        errs.push(Error::invalid(path, group, &messages.join(",")));
    } else if !group.contains('.') {
        errs.push(Error::invalid(path, group, "should be a domain with at least one dot"));
    }
}

fn validate_versions(versions: &[CustomResourceDefinitionVersion], spec: &Path, errs: &mut ErrorList) {
    let path = spec.child("versions");
    max_items(versions.len(), MAX_VERSIONS, &path, errs);
    for (at, version) in versions.iter().enumerate() {
        let path = path.index(at);
        names::validate_label(&version.name, path.child("name"), errs);
        if at == 0 && !version.name.is_empty() {
            names::validate_label(&version.name, spec.child("version"), errs);
        }
        version::validate_deprecation(version, &path, errs);
        if version.schema.as_ref().is_none_or(|schema| schema.open_api_v3_schema.is_none()) {
            errs.push(Error::required(&path.child("schema").child("openAPIV3Schema"), ""));
        }
    }
    validate_per_version_fields(versions, spec, errs);
    let bare: Vec<_> = versions.iter().map(without_per_version_fields).collect();
    if repeated(versions.iter().map(|version| &version.name)).next().is_some() {
        errs.push(shown::invalid(&path, &bare, "must contain unique version names"));
    }
    if versions.iter().filter(|version| version.storage).count() != 1 {
        errs.push(shown::invalid(&path, &bare, "must have exactly one version marked as storage version"));
    }
}

fn without_per_version_fields(of: &CustomResourceDefinitionVersion) -> CustomResourceDefinitionVersion {
    CustomResourceDefinitionVersion {
        name: of.name.clone(),
        served: of.served,
        storage: of.storage,
        deprecated: of.deprecated,
        deprecation_warning: of.deprecation_warning.clone(),
        ..Default::default()
    }
}

/// Validates each per-version field, once if all versions share it and otherwise for each version.
fn validate_per_version_fields(versions: &[CustomResourceDefinitionVersion], spec: &Path, errs: &mut ErrorList) {
    check_field(versions, |v| v.schema.as_ref(), spec, ("validation", "schema"), errs, version::validate_schema);
    check_field(
        versions,
        |v| v.subresources.as_ref(),
        spec,
        ("subresources", "subresources"),
        errs,
        version::validate_subresources,
    );
    let columns = "additionalPrinterColumns";
    check_field(versions, |v| v.additional_printer_columns.as_ref(), spec, (columns, columns), errs, version::columns);
    // Even if all versions share their selectable fields, those must be valid for each version's schema.
    let shared = versions.iter().all(|version| version.selectable_fields == versions[0].selectable_fields);
    for (at, version) in versions.iter().enumerate() {
        let path = if shared { spec.clone() } else { spec.child("versions").index(at) };
        version::validate_selectable_fields(version, &path.child("selectableFields"), errs);
    }
}

type Check<T> = fn(&T, &CustomResourceDefinitionVersion, &Path, &mut ErrorList);

fn check_field<T: PartialEq>(
    versions: &[CustomResourceDefinitionVersion],
    part: fn(&CustomResourceDefinitionVersion) -> Option<&T>,
    spec: &Path,
    (for_all, for_each): (&str, &str),
    errs: &mut ErrorList,
    check: Check<T>,
) {
    // A shared field must be valid for the strictest version, which is one with a status subresource.
    let strictest = versions.iter().find(|version| version.subresources.as_ref().is_some_and(|of| of.status.is_some()));
    let Some(first) = strictest.or(versions.first()) else { return };
    if versions.iter().all(|version| part(version) == part(first)) {
        if let Some(found) = part(first) {
            check(found, first, &spec.child(for_all), errs);
        }
        return;
    }
    for (at, version) in versions.iter().enumerate() {
        if let Some(found) = part(version) {
            check(found, version, &spec.child("versions").index(at).child(for_each), errs);
        }
    }
}

/// A version cannot be removed while objects may be stored in it.
pub(crate) fn validate_stored_versions(object: &CustomResourceDefinition, errs: &mut ErrorList) {
    let path = Path::new("status").child("storedVersions");
    let stored = object.status.as_ref().and_then(|status| status.stored_versions.as_deref()).unwrap_or_default();
    if stored.is_empty() {
        return errs.push(shown::invalid(&path, &stored, "must have at least one stored version"));
    }
    let storage = object.spec.versions.iter().find(|version| version.storage);
    if let Some(storage) = storage.filter(|version| !stored.contains(&version.name)) {
        let why = format!("must have the storage version {}", storage.name);
        errs.push(Error::invalid(&path, stored.to_vec(), &why));
    }
    let defined: BTreeSet<&String> = object.spec.versions.iter().map(|version| &version.name).collect();
    for (at, name) in stored.iter().enumerate() {
        if !defined.contains(name) {
            let why = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions \
                 until a storage migration ensures no data remains persisted in {name} and removes {name} from \
                 status.storedVersions"
            );
            errs.push(Error::invalid(&path.index(at), name.as_str(), &why));
        }
    }
}

/// Groups under `k8s.io` and `kubernetes.io` need the API approval annotation.
pub fn validate_approval(object: &CustomResourceDefinition, errs: &mut ErrorList) {
    let group = &object.spec.group;
    if !["k8s.io", "kubernetes.io"].iter().any(|domain| group == domain || group.ends_with(&format!(".{domain}"))) {
        return;
    }
    let given = object.metadata.annotations.as_ref().and_then(|annotations| annotations.get(APPROVED).cloned());
    let path = Path::new("metadata").child("annotations").key(APPROVED);
    match text(&given) {
        "" => {
            let why = format!(
                "protected groups must have approval annotation {APPROVED:?}, see \
                 https://github.com/kubernetes/enhancements/pull/1111"
            );
            errs.push(Error::required(&path, &why));
        }
        unapproved if unapproved.starts_with("unapproved") => {}
        url if is_url(url) => {}
        other => {
            let why = format!(
                "protected groups must have approval annotation {APPROVED:?} with either a URL or a reason starting with \
                 \"unapproved\", see https://github.com/kubernetes/enhancements/pull/1111"
            );
            errs.push(Error::invalid(&path, other, &why));
        }
    }
}

fn is_url(text: &str) -> bool {
    let is_scheme = |scheme: &str| !scheme.is_empty() && !scheme.contains([' ', '/']);
    text.split_once("://").is_some_and(|(scheme, rest)| is_scheme(scheme) && !rest.is_empty() && !rest.starts_with('/'))
}

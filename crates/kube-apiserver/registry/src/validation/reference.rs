//! References to other objects.

use k8s_openapi::api::core::v1::SecretReference;

use super::{Error, ErrorList, Path, check_name, names, required_name, text};

pub fn secret(reference: &SecretReference, path: &Path, errs: &mut ErrorList) {
    required_name(text(&reference.name), names::dns_subdomain, &path.child("name"), errs);
    required_name(text(&reference.namespace), names::dns_label, &path.child("namespace"), errs);
}

/// Validates a path such as `example.com/path`.
pub(crate) fn domain_prefixed(value: &str, path: &Path, errs: &mut ErrorList) {
    if value.is_empty() {
        errs.push(Error::required(path, ""));
        return;
    }
    match value.split_once('/') {
        Some((domain, rest)) if !domain.is_empty() && !rest.is_empty() => {
            check_name(domain, names::dns_subdomain, path, errs);
            if !rest.chars().all(|c| c.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(c)) {
                let detail = api::names::regex_error("Invalid path", r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+", &[]);
                errs.push(Error::invalid(path, rest, &detail));
            }
        }
        _ => {
            let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errs.push(Error::invalid(path, value, detail));
        }
    }
}

/// Validates the kind and name of an object, which become parts of its URL.
pub(crate) fn kind_and_name(kind: &str, name: &str, path: &Path, errs: &mut ErrorList) {
    required_name(kind, names::path_segment, &path.child("kind"), errs);
    required_name(name, names::path_segment, &path.child("name"), errs);
}

/// Validates an `apiVersion` such as `v1` or `apps/v1`.
pub fn api_version(version: &str, path: &Path, errs: &mut ErrorList) {
    if version.matches('/').count() > 1 {
        let detail = format!("unexpected GroupVersion string: {version}");
        errs.push(Error::invalid(&path.child("apiVersion"), version, &detail));
    }
}

pub fn group(group: &Option<String>, path: &Path, errs: &mut ErrorList) {
    if let Some(group) = group {
        check_name(group, names::dns_subdomain, &path.child("apiGroup"), errs);
    }
}

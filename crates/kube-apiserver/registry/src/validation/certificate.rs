//! Rules that ClusterTrustBundles and PodCertificateRequests share with their projected volume sources.

use api::names::NameRule;
use k8s_openapi::api::core::v1::{ClusterTrustBundleProjection, PodCertificateProjection};
use pki::pod_key::KeyType;
use x509_parser::certificate::X509Certificate;

use super::selector::{Labels, label_selector};
use super::{Error, ErrorList, Path, names, push_invalid, shown, signer, supported};

pub(crate) const MIN_LIFETIME_SECONDS: i32 = 3600;
const MAX_ANNOTATION_BYTES: usize = 256 << 10;

/// Returns the highest `maxExpirationSeconds` for a signer.
pub(crate) fn max_lifetime_seconds(signer_name: &str) -> i32 {
    let domain = signer_name.split_once('/').map_or(signer_name, |(domain, _)| domain);
    let days = if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { 1 } else { 91 };
    days * 24 * 3600
}

/// Parses a certificate in DER. Like Go, it refuses trailing data and malformed or repeated standard extensions.
pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let Ok(([], certificate)) = x509_parser::parse_x509_certificate(der) else { return None };
    let is_well_formed = certificate.extensions_map().is_ok()
        && certificate.basic_constraints().is_ok()
        && certificate.subject_alternative_name().is_ok();
    is_well_formed.then_some(certificate)
}

/// Checks the name of a ClusterTrustBundle. `signer_name` is empty for a bundle without a signer.
pub(crate) fn bundle_name(signer_name: &str, name: &str, is_prefix: bool) -> Vec<String> {
    if signer_name.is_empty() && name.contains(':') {
        return vec![r#"ClusterTrustBundle without signer name must not have ":" in its name"#.to_owned()];
    }
    let prefix = if signer_name.is_empty() { String::new() } else { signer_name.replace('/', ":") + ":" };
    match name.strip_prefix(&prefix) {
        Some(rest) => NameRule::Subdomain.check(rest, is_prefix),
        None => vec![format!("ClusterTrustBundle for signerName {signer_name} must be named with prefix {prefix}")],
    }
}

/// Checks the annotations that a pod passes to a signer.
pub(crate) fn validate_user_annotations(annotations: Option<&Labels>, path: &Path, errs: &mut ErrorList) {
    let entries = || annotations.into_iter().flatten();
    for key in entries().map(|(key, _)| key.to_lowercase()) {
        let problems = names::qualified_name(&key);
        if key.is_empty() {
            errs.push(Error::required(path, ""));
        } else if problems.is_empty() && !key.contains('/') {
            errs.push(Error::invalid(path, key, r#"must be a domain-prefixed key (such as "acme.io/foo")"#));
        } else {
            push_invalid(problems, &key, path, errs);
        }
    }
    if entries().map(|(key, value)| key.len() + value.len()).sum::<usize>() > MAX_ANNOTATION_BYTES {
        errs.push(Error::too_long(path, MAX_ANNOTATION_BYTES));
    }
}

/// Checks a `clusterTrustBundle` volume source, apart from its path.
pub(super) fn validate_bundle_source(source: &ClusterTrustBundleProjection, path: &Path, errs: &mut ErrorList) {
    match (&source.name, &source.signer_name) {
        (Some(_), Some(_)) => errs.push(shown::invalid(path, source, "only one of name and signerName may be used")),
        (Some(name), None) => {
            if name.is_empty() {
                errs.push(Error::required(&path.child("name"), "must be a valid object name"));
            }
            let signer_name = name.rsplit_once(':').map(|(prefix, _)| prefix.replace(':', "/")).unwrap_or_default();
            for message in bundle_name(&signer_name, name, false) {
                let detail = format!("not a valid clustertrustbundlename: {message}");
                errs.push(Error::invalid(&path.child("name"), name.as_str(), &detail));
            }
            if let Some(selector) = &source.label_selector {
                let detail = "labelSelector must be unset if name is specified";
                errs.push(shown::invalid(&path.child("labelSelector"), selector, detail));
            }
        }
        (None, Some(signer_name)) => {
            if signer_name.is_empty() {
                errs.push(Error::required(&path.child("signerName"), "must be a valid signer name"));
            }
            signer::name(signer_name, &path.child("signerName"), errs);
            if let Some(selector) = &source.label_selector {
                label_selector(selector, &path.child("labelSelector"), errs);
            }
        }
        (None, None) => errs.push(Error::required(path, "either name or signerName must be specified")),
    }
}

/// Returns the paths that a `podCertificate` volume source sets, each after the name of its field.
pub(crate) fn source_paths(source: &PodCertificateProjection) -> impl Iterator<Item = (&'static str, &str)> {
    let fields = [
        ("credentialBundlePath", &source.credential_bundle_path),
        ("keyPath", &source.key_path),
        ("certificateChainPath", &source.certificate_chain_path),
    ];
    fields.into_iter().filter_map(|(field, path)| Some((field, path.as_deref().filter(|path| !path.is_empty())?)))
}

/// Checks a `podCertificate` volume source, apart from the form of its paths.
pub(super) fn validate_certificate_source(source: &PodCertificateProjection, path: &Path, errs: &mut ErrorList) {
    signer::name(&source.signer_name, &path.child("signerName"), errs);
    validate_user_annotations(source.user_annotations.as_ref(), &path.child("userAnnotations"), errs);
    supported(&source.key_type, KeyType::NAMES, &path.child("keyType"), errs);
    let (min, max) = (MIN_LIFETIME_SECONDS, max_lifetime_seconds(&source.signer_name));
    if let Some(seconds) = source.max_expiration_seconds.filter(|seconds| !(min..=max).contains(seconds)) {
        let bound = if seconds < min { format!(">= {min}") } else { format!("<= {max}") };
        let detail = format!("if provided, maxExpirationSeconds must be {bound}");
        errs.push(Error::invalid(&path.child("maxExpirationSeconds"), seconds, &detail));
    }
    if source_paths(source).next().is_none() {
        let detail = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
        errs.push(Error::required(path, detail));
    }
}

//! Validates `spec.conversion` of a CRD.

use std::collections::BTreeSet;

use api::names;
use k8s_openapi::api::admissionregistration::v1::ServiceReference;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceConversion, WebhookClientConfig,
};

use crate::validation::admission::webhook;
use crate::validation::{Error, ErrorList, Path, check_name, forbid_set, one_of};

const STRATEGIES: &[&str] = &["None", "Webhook"];
/// The supported versions of ConversionReview.
const REVIEW_VERSIONS: &[&str] = &["v1", "v1beta1"];

pub fn check(conversion: &CustomResourceConversion, path: &Path, errs: &mut ErrorList) {
    one_of(&conversion.strategy, STRATEGIES, &path.child("strategy"), errs);
    let webhook = conversion.webhook.clone().unwrap_or_default();
    let (config, versions) = (&webhook.client_config, &webhook.conversion_review_versions);
    if conversion.strategy == "Webhook" {
        validate_client_config(config.as_ref(), &path.child("webhookClientConfig"), errs);
        validate_review_versions(versions, &path.child("conversionReviewVersions"), errs);
    } else {
        let set = [(config.is_some(), "webhookClientConfig"), (!versions.is_empty(), "conversionReviewVersions")];
        forbid_set(&set, "should not be set when strategy is not set to Webhook", path, errs);
    }
}

/// Validates the client configuration like that of an admission webhook.
fn validate_client_config(config: Option<&WebhookClientConfig>, path: &Path, errs: &mut ErrorList) {
    let Some(config) = config else {
        return errs.push(Error::required(path, "required when strategy is set to Webhook"));
    };
    match (&config.url, config.service.clone()) {
        (Some(url), None) => webhook::validate_url(url, &path.child("url"), errs),
        (None, Some(of)) => {
            let service = ServiceReference { name: of.name, namespace: of.namespace, path: of.path, port: of.port };
            webhook::validate_service(&service, &path.child("service"), errs);
        }
        _ => errs.push(Error::required(path, "exactly one of url or service is required")),
    }
}

fn validate_review_versions(versions: &[String], path: &Path, errs: &mut ErrorList) {
    if versions.is_empty() {
        return errs.push(Error::required(path, ""));
    }
    let mut seen = BTreeSet::new();
    for (at, version) in versions.iter().enumerate() {
        if !seen.insert(version) {
            errs.push(Error::invalid(&path.index(at), version.as_str(), "duplicate version"));
        }
        check_name(version, names::dns_1035_label, &path.index(at), errs);
    }
    if !versions.iter().any(|version| REVIEW_VERSIONS.contains(&version.as_str())) {
        let why = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errs.push(Error::invalid(path, versions.to_vec(), &why));
    }
}

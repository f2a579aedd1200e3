//! How objects are made of one version from another.

use api::names;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{CustomResourceConversion, WebhookConversion};

use crate::validation::{Error, ErrorList, Path, one_of};

const STRATEGIES: &[&str] = &["None", "Webhook"];
/// Of ConversionReview.
const REVIEWS: &[&str] = &["v1", "v1beta1"];

pub fn check(conversion: &CustomResourceConversion, path: &Path, errs: &mut ErrorList) {
    one_of(&conversion.strategy, STRATEGIES, &path.child("strategy"), errs);
    let config = path.child("webhookClientConfig");
    match (&conversion.webhook, conversion.strategy.as_str()) {
        (Some(webhook), "Webhook") => webhook_given(webhook, path, errs),
        (None, "Webhook") => errs.push(Error::required(&config, "required when strategy is set to Webhook")),

        (Some(_), _) => errs.push(Error::forbidden(&config, "should not be set when strategy is not set to Webhook")),
        (None, _) => {}
    }
}

fn webhook_given(webhook: &WebhookConversion, path: &Path, errs: &mut ErrorList) {
    let at = path.child("webhookClientConfig");
    match &webhook.client_config {
        None => errs.push(Error::required(&at, "required when strategy is set to Webhook")),
        Some(config) if config.url.is_some() == config.service.is_some() => {
            errs.push(Error::required(&at, "exactly one of url or service is required"));
        }
        Some(config) => {
            if let Some(url) = config.url.as_deref().filter(|url| !url.starts_with("https://")) {
                let why = "'https' is the only allowed URL scheme; desired format: https://host[/path]";
                errs.push(Error::invalid(&at.child("url"), url, why));
            }
        }
    }
    let (path, versions) = (path.child("conversionReviewVersions"), &webhook.conversion_review_versions);
    if versions.is_empty() {
        return errs.push(Error::required(&path, ""));
    }
    for (at, version) in versions.iter().enumerate() {
        if versions[..at].contains(version) {
            errs.push(Error::invalid(&path.index(at), version.as_str(), "duplicate version"));
        }
        for complaint in names::dns_1035_label(version) {
            errs.push(Error::invalid(&path.index(at), version.as_str(), &complaint));
        }
    }
    if !versions.iter().any(|version| REVIEWS.contains(&version.as_str())) {
        let why = format!("must include at least one of {}", REVIEWS.join(", "));
        errs.push(Error::invalid(&path, versions.clone(), &why));
    }
}

//! Validates a pod's ResourceClaims, and the references to them in its containers and status.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PodResourceClaim, PodResourceClaimStatus, ResourceClaim};

use super::{Error, ErrorList, Path, check_name, items, maybe_name, names, shown, text};

/// An error about an unknown claim lists at most this many of the pod's claims.
const MAX_NAMED: usize = 100;

pub fn claims(list: &Option<Vec<PodResourceClaim>>, path: &Path, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (path, claim) in items(list, path) {
        let at = path.child("name");
        if claim.name.is_empty() {
            errs.push(Error::required(&at, ""));
        } else if !seen.insert(claim.name.as_str()) {
            errs.push(Error::duplicate(&at, claim.name.as_str()));
        } else {
            check_name(&claim.name, names::dns_label, &at, errs);
        }
        claim_source(claim, &path, errs);
    }
}

fn claim_source(claim: &PodResourceClaim, path: &Path, errs: &mut ErrorList) {
    match (&claim.resource_claim_name, &claim.resource_claim_template_name) {
        (Some(_), Some(_)) => {
            let detail = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified";
            errs.push(shown::invalid(path, claim, detail));
        }
        (None, None) => {
            let detail = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
            errs.push(shown::invalid(path, claim, detail));
        }
        _ => {}
    }
    let named = [
        (&claim.resource_claim_name, "resourceClaimName"),
        (&claim.resource_claim_template_name, "resourceClaimTemplateName"),
    ];
    for (name, field) in named.into_iter().filter_map(|(name, field)| Some((name.as_ref()?, field))) {
        check_name(name, names::dns_subdomain, &path.child(field), errs);
    }
}

/// Validates the claims that a container uses. Each is a whole claim of its pod, or one request of it.
pub fn container_claims(list: &Option<Vec<ResourceClaim>>, of_pod: &BTreeSet<&str>, path: &Path, errs: &mut ErrorList) {
    let mut seen = BTreeSet::<(&str, &str)>::new();
    for (path, claim) in items(list, path) {
        let (name, request) = (claim.name.as_str(), text(&claim.request));
        if name.is_empty() {
            errs.push(Error::required(&path, ""));
            continue;
        }
        maybe_name(request, names::dns_label, &path.child("request"), errs);
        if seen.contains(&(name, "")) {
            errs.push(Error::duplicate(&path, name));
        } else if seen.contains(&(name, request)) {
            errs.push(Error::duplicate(&path, format!("{name}/{request}")));
        } else if request.is_empty() {
            let parts = seen.range((name, "")..).take_while(|(used, _)| *used == name);
            parts.for_each(|_| errs.push(Error::duplicate(&path, name)));
        }
        seen.insert((name, request));
        if !of_pod.contains(name) && !errs.is_full() {
            let known =
                of_pod.iter().copied().take(MAX_NAMED).map(api::field::shortened).collect::<Vec<_>>().join(", ");
            let known = if known.is_empty() { " which is empty".to_owned() } else { format!(": {known}") };
            let detail = format!("must be one of the names in pod.spec.resourceClaims{known}");
            errs.push(Error::not_found_in(&path, name, &detail));
        }
    }
}

/// Validates the statuses of the claims in the spec.
pub fn statuses(
    list: &Option<Vec<PodResourceClaimStatus>>,
    claims: &Option<Vec<PodResourceClaim>>,
    path: &Path,
    errs: &mut ErrorList,
) {
    let mut seen = BTreeSet::new();
    let known: BTreeSet<_> = claims.iter().flatten().map(|claim| &claim.name).collect();
    for (path, status) in items(list, path) {
        let at = path.child("name");
        if !known.contains(&status.name) {
            let detail = "must match the name of an entry in `spec.resourceClaims`";
            errs.push(Error::invalid(&at, status.name.as_str(), detail));
        }
        if !seen.insert(status.name.as_str()) {
            errs.push(Error::duplicate(&at, status.name.as_str()));
        }
        if let Some(name) = &status.resource_claim_name {
            check_name(name, names::dns_subdomain, &at, errs);
        }
    }
}

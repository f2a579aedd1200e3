//! Validates the spec of a ResourceClaim.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::resource::v1::{
    CapacityRequirements, DeviceClaim, DeviceConstraint, DeviceRequest, DeviceSubRequest, ExactDeviceRequest,
    ResourceClaimSpec,
};
use serde_json::Value;

use super::{
    Error, ErrorList, MAX_CONFIGS, Path, bounded_list, bounded_set, names, opaque_config, selectors, tolerations,
};
use crate::validation::{names as common, required_name, text};

pub(crate) const MAX_REQUESTS: usize = 32;
const MAX_CONSTRAINTS: usize = 32;
const MAX_ALTERNATIVES: usize = 8;

/// The requests of a claim by name, and the names of the alternatives of each.
pub(crate) struct RequestNames<'a>(BTreeMap<&'a str, BTreeSet<&'a str>>);

impl<'a> RequestNames<'a> {
    pub fn of(claim: Option<&'a DeviceClaim>) -> Self {
        let named = |request: &'a DeviceRequest| {
            let alternatives = request.first_available.iter().flatten().map(|sub| sub.name.as_str());
            (request.name.as_str(), alternatives.collect())
        };
        Self(claim.iter().flat_map(|claim| claim.requests.iter().flatten()).map(named).collect())
    }

    fn has(&self, name: &str) -> bool {
        match name.split_once('/') {
            None => self.0.contains_key(name),
            Some((request, alternative)) => self.0.get(request).is_some_and(|all| all.contains(alternative)),
        }
    }

    /// Checks that `name` is a request of the claim, or one of its alternatives as `request/alternative`.
    pub fn check_reference(&self, name: &str, path: &Path, errs: &mut ErrorList) {
        const NO_REQUEST: &str =
            "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
        if name.matches('/').count() > 1 {
            return errs.push(Error::invalid(path, name, NO_REQUEST));
        }
        for part in name.split('/') {
            names::label(part, path, errs);
        }
        if !self.has(name) {
            errs.push(Error::invalid(path, name, NO_REQUEST));
        }
    }

    pub fn check_references(&self, list: &Option<Vec<String>>, path: &Path, errs: &mut ErrorList) {
        bounded_set(list, MAX_REQUESTS, String::as_str, path, errs, |name, path, errs| {
            self.check_reference(name, path, errs)
        });
    }
}

pub fn spec(spec: &ResourceClaimSpec, path: &Path, errs: &mut ErrorList) {
    let Some(claim) = &spec.devices else { return };
    let (path, requests) = (path.child("devices"), RequestNames::of(Some(claim)));
    bounded_set(&claim.requests, MAX_REQUESTS, |r| r.name.as_str(), &path.child("requests"), errs, request);
    bounded_list(&claim.constraints, MAX_CONSTRAINTS, &path.child("constraints"), errs, |given, path, errs| {
        constraint(given, &requests, path, errs);
    });
    bounded_list(&claim.config, MAX_CONFIGS, &path.child("config"), errs, |config, path, errs| {
        requests.check_references(&config.requests, &path.child("requests"), errs);
        opaque_config(config.opaque.as_ref(), false, path, errs);
    });
}

fn request(request: &DeviceRequest, path: &Path, errs: &mut ErrorList) {
    names::label(&request.name, &path.child("name"), errs);
    let alternatives = request.first_available.as_ref().is_some_and(|all| !all.is_empty());
    match &request.exactly {
        None if !alternatives => {
            errs.push(Error::required(path, "exactly one of `exactly` or `firstAvailable` is required"));
        }
        Some(_) if alternatives => {
            let detail = "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set";
            errs.push(Error::invalid(path, Value::Null, detail));
        }
        Some(exactly) => self::exact_request(exactly, &path.child("exactly"), errs),
        None => {
            let path = path.child("firstAvailable");
            bounded_set(&request.first_available, MAX_ALTERNATIVES, |sub| sub.name.as_str(), &path, errs, subrequest);
        }
    }
}

fn subrequest(sub: &DeviceSubRequest, path: &Path, errs: &mut ErrorList) {
    names::label(&sub.name, &path.child("name"), errs);
    // An alternative has a subset of the fields of an exact request.
    let same = ExactDeviceRequest {
        admin_access: None,
        allocation_mode: sub.allocation_mode.clone(),
        capacity: sub.capacity.clone(),
        count: sub.count,
        derived_attributes: sub.derived_attributes.clone(),
        device_class_name: sub.device_class_name.clone(),
        selectors: sub.selectors.clone(),
        tolerations: sub.tolerations.clone(),
    };
    exact_request(&same, path, errs);
}

fn exact_request(request: &ExactDeviceRequest, path: &Path, errs: &mut ErrorList) {
    let (class, at) = (request.device_class_name.as_str(), path.child("deviceClassName"));
    required_name(class, common::dns_subdomain, &at, errs);
    selectors(&request.selectors, false, &path.child("selectors"), errs);
    allocation_mode(text(&request.allocation_mode), request.count.unwrap_or(0), path, errs);
    tolerations(&request.tolerations, &path.child("tolerations"), errs);
    if let Some(CapacityRequirements { requests: Some(amounts) }) = &request.capacity {
        let path = path.child("capacity").child("requests");
        amounts.keys().for_each(|name| names::qualified(name, &path, errs));
    }
}

fn allocation_mode(mode: &str, count: i64, path: &Path, errs: &mut ErrorList) {
    let at = path.child("count");
    match mode {
        "All" if count != 0 => {
            errs.push(Error::invalid(&at, count, "must not be specified when allocationMode is 'All'"));
        }
        "ExactCount" if count <= 0 => errs.push(Error::invalid(&at, count, "must be greater than zero")),
        "All" | "ExactCount" => {}
        other => errs.push(Error::not_supported(&path.child("allocationMode"), other, &["All", "ExactCount"])),
    }
}

fn constraint(given: &DeviceConstraint, requests: &RequestNames<'_>, path: &Path, errs: &mut ErrorList) {
    requests.check_references(&given.requests, &path.child("requests"), errs);
    match (&given.match_attribute, &given.distinct_attribute) {
        (Some(name), _) => names::fully_qualified(name, &path.child("matchAttribute"), errs),
        (None, Some(name)) => names::fully_qualified(name, &path.child("distinctAttribute"), errs),
        (None, None) => {
            // Upstream's message says "multiple fields" even if no field is set.
            let detail = "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields \
                          are set";
            errs.push(Error::required(path, detail));
        }
    }
}

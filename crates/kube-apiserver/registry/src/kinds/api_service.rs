//! APIService: whether a group version is served locally or by a Service.

use api::names;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{
    APIService, APIServiceCondition, APIServiceSpec, APIServiceStatus, ServiceReference,
};

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, PORT_RANGE, check_name, items, maybe_name, metadata, required, spec, status, supported, text,
};

const HTTPS_PORT: i32 = 443;
const MAX_GROUP_PRIORITY: i32 = 20_000;
const MAX_VERSION_PRIORITY: i32 = 1000;
const CONDITION_STATUSES: &[&str] = &["True", "False", "Unknown"];

pub struct Rules;

impl Strategy for Rules {
    type Object = APIService;

    const PREPARE_KEEPS_SPEC: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut APIService) {
        if let Some(service) = object.spec.as_mut().and_then(|spec| spec.service.as_mut()) {
            fill(&mut service.port, HTTPS_PORT);
        }
    }

    /// A local APIService is available from its creation.
    fn prepare_create(&self, object: &mut APIService, ctx: &Context) {
        let is_local = object.spec.as_ref().is_none_or(|spec| spec.service.is_none());
        object.status =
            is_local.then(|| APIServiceStatus { conditions: Some(vec![local_available_condition(ctx.now)]) });
    }

    fn prepare_update(&self, new: &mut APIService, old: &APIService, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
    }

    fn validate_create(&self, object: &APIService, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let of = object.spec.clone().unwrap_or_default();
        let (name, wanted) = (text(&object.metadata.name), format!("{}.{}", text(&of.version), text(&of.group)));
        if name != wanted && !name.is_empty() {
            let why = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
            errs.push(Error::invalid(&metadata().child("name"), name, &why));
        }
        validate_group_version(&of, &mut errs);
        validate_priorities(&of, &mut errs);
        match &of.service {
            Some(service) => validate_service_reference(&of, service, &mut errs),
            None => forbid_tls_settings(&of, &mut errs),
        }
        errs
    }

    fn validate_update(&self, new: &APIService, _old: &APIService, ctx: &Context) -> ErrorList {
        if !ctx.status {
            return self.validate_create(new, ctx);
        }
        let mut errs = ErrorList::new();
        let conditions = new.status.as_ref().map(|status| status.conditions.clone()).unwrap_or_default();
        for (path, condition) in items(&conditions, &status().child("conditions")) {
            supported(&condition.status, CONDITION_STATUSES, &path.child("status"), &mut errs);
        }
        errs
    }
}

/// Returns the Available condition of an APIService that has no Service.
pub fn local_available_condition(now: jiff::Timestamp) -> APIServiceCondition {
    APIServiceCondition {
        type_: "Available".to_owned(),
        status: "True".to_owned(),
        reason: Some("Local".to_owned()),
        message: Some("Local APIServices are always available".to_owned()),
        last_transition_time: Some(Time(jiff::Timestamp::from_second(now.as_second()).unwrap_or(now))),
    }
}

fn validate_group_version(of: &APIServiceSpec, errs: &mut ErrorList) {
    let (group, version) = (text(&of.group), text(&of.version));
    let at = spec().child("group");
    if group.is_empty() && version != "v1" {
        errs.push(Error::required(&at, "only v1 may have an empty group and it better be legacy kube"));
    }
    maybe_name(group, names::dns_1123_subdomain, &at, errs);
    check_name(version, names::dns_1035_label, &spec().child("version"), errs);
}

fn validate_priorities(of: &APIServiceSpec, errs: &mut ErrorList) {
    for (field, given, max) in [
        ("groupPriorityMinimum", of.group_priority_minimum, MAX_GROUP_PRIORITY),
        ("versionPriority", of.version_priority, MAX_VERSION_PRIORITY),
    ] {
        if !(1..=max).contains(&given) {
            errs.push(Error::invalid(&spec().child(field), given, &format!("must be positive and less than {max}")));
        }
    }
}

/// Rejects TLS settings on a local APIService, which has no server to verify.
fn forbid_tls_settings(of: &APIServiceSpec, errs: &mut ErrorList) {
    if let Some(bundle) = of.ca_bundle.as_ref().filter(|bundle| !bundle.0.is_empty()) {
        let given = format!("{} bytes", bundle.0.len());
        errs.push(Error::invalid(&spec().child("caBundle"), given, "local APIServices may not have a caBundle"));
    }
    if of.insecure_skip_tls_verify == Some(true) {
        let why = "local APIServices may not have insecureSkipTLSVerify";
        errs.push(Error::invalid(&spec().child("insecureSkipTLSVerify"), true, why));
    }
}

fn validate_service_reference(of: &APIServiceSpec, service: &ServiceReference, errs: &mut ErrorList) {
    let at = spec().child("service");
    required(text(&service.namespace), &at.child("namespace"), errs);
    required(text(&service.name), &at.child("name"), errs);
    if let Some(port) = service.port.filter(|port| !(1..=65535).contains(port)) {
        errs.push(Error::invalid(&at.child("port"), port, &format!("port is not valid: {PORT_RANGE}")));
    }
    let has_ca_bundle = of.ca_bundle.as_ref().is_some_and(|bundle| !bundle.0.is_empty());
    if of.insecure_skip_tls_verify == Some(true) && has_ca_bundle {
        let why = "may not be true if caBundle is present";
        errs.push(Error::invalid(&spec().child("insecureSkipTLSVerify"), true, why));
    }
}

//! ValidatingAdmissionPolicyBinding: the objects that a policy applies to, its parameters, and the actions on a
//! failure.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicyBinding, ValidatingAdmissionPolicyBindingSpec,
};

use crate::strategy::{Context, Strategy};
use crate::validation::admission::{matching, policy};
use crate::validation::{Error, ErrorList, Path, names, required_name, spec, supported};

const ACTIONS: &[&str] = &["Audit", "Deny", "Warn"];
const DENY_AND_WARN: &str = "must not contain both Deny and Warn (repeating the same validation failure \
    information in the API response and headers serves no purpose)";

pub struct Rules;

impl Strategy for Rules {
    type Object = ValidatingAdmissionPolicyBinding;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut ValidatingAdmissionPolicyBinding) {
        object.spec.match_resources.iter_mut().for_each(matching::default);
    }

    fn validate_create(&self, object: &ValidatingAdmissionPolicyBinding, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec, &mut errs);
        errs
    }
}

fn validate(of: &ValidatingAdmissionPolicyBindingSpec, errs: &mut ErrorList) {
    required_name(&of.policy_name, names::dns_subdomain, &spec().child("policyName"), errs);
    of.param_ref.iter().for_each(|given| policy::validate_param_ref(given, &spec().child("paramRef"), errs));
    of.match_resources.iter().for_each(|given| matching::check(given, &spec().child("matchResources"), errs));
    validate_actions(&of.validation_actions, &spec().child("validationActions"), errs);
}

fn validate_actions(given: &[String], path: &Path, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (n, action) in given.iter().enumerate() {
        supported(action, ACTIONS, &path.index(n), errs);
        if !seen.insert(action) {
            errs.push(Error::duplicate(&path.index(n), action.as_str()));
        }
    }
    if ["Deny", "Warn"].iter().all(|action| given.iter().any(|one| one == action)) {
        errs.push(Error::invalid(path, given.to_vec(), DENY_AND_WARN));
    }
    if given.is_empty() {
        errs.push(Error::required(path, "at least one validation action is required"));
    }
}

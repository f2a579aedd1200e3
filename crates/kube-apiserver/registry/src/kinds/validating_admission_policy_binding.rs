//! ValidatingAdmissionPolicyBinding: the objects that a policy applies to, its parameters, and the actions on a
//! failure.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicyBinding, ValidatingAdmissionPolicyBindingSpec,
};

use crate::strategy::{Context, Strategy};
use crate::validation::admission::{matching, policy};
use crate::validation::{Error, ErrorList, Path, spec};

const ACTIONS: &[&str] = &["Audit", "Deny", "Warn"];
const TWICE: &str = "must not contain both Deny and Warn (repeating the same validation failure information in the API \
    response and headers serves no purpose)";

pub struct Rules;

impl Strategy for Rules {
    type Object = ValidatingAdmissionPolicyBinding;

    const PREPARES: bool = false;

    fn default(&self, object: &mut ValidatingAdmissionPolicyBinding) {
        object.spec.match_resources.iter_mut().for_each(matching::default);
    }

    fn validate_create(&self, object: &ValidatingAdmissionPolicyBinding, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec, &mut errs);
        errs
    }

    fn validate_update(
        &self,
        new: &ValidatingAdmissionPolicyBinding,
        _old: &ValidatingAdmissionPolicyBinding,
        ctx: &Context,
    ) -> ErrorList {
        self.validate_create(new, ctx)
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn validate(of: &ValidatingAdmissionPolicyBindingSpec, errs: &mut ErrorList) {
    policy::policy_name(&of.policy_name, &spec().child("policyName"), errs);
    of.param_ref.iter().for_each(|given| policy::param_ref(given, &spec().child("paramRef"), errs));
    of.match_resources.iter().for_each(|given| matching::check(given, &spec().child("matchResources"), errs));
    actions(&of.validation_actions, &spec().child("validationActions"), errs);
}

fn actions(given: &[String], path: &Path, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (n, action) in given.iter().enumerate() {
        if !ACTIONS.contains(&action.as_str()) {
            errs.push(Error::not_supported(&path.index(n), action.as_str(), ACTIONS));
        }
        if !seen.insert(action) {
            errs.push(Error::duplicate(&path.index(n), action.as_str()));
        }
    }
    if ["Deny", "Warn"].iter().all(|action| given.iter().any(|one| one == action)) {
        errs.push(Error::invalid(path, given.to_vec(), TWICE));
    }
    if given.is_empty() {
        errs.push(Error::required(path, "at least one validation action is required"));
    }
}

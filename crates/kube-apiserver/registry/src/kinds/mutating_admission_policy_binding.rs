//! MutatingAdmissionPolicyBinding: the objects that a policy applies to, and its parameters.

use k8s_openapi::api::admissionregistration::v1::MutatingAdmissionPolicyBinding;

use crate::strategy::{Context, Strategy};
use crate::validation::admission::{matching, policy};
use crate::validation::{ErrorList, names, required_name, spec, text};

pub struct Rules;

impl Strategy for Rules {
    type Object = MutatingAdmissionPolicyBinding;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut MutatingAdmissionPolicyBinding) {
        object.spec.get_or_insert_default().match_resources.iter_mut().for_each(matching::default);
    }

    fn validate_create(&self, object: &MutatingAdmissionPolicyBinding, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let of = object.spec.clone().unwrap_or_default();
        required_name(text(&of.policy_name), names::dns_subdomain, &spec().child("policyName"), &mut errs);
        of.param_ref.iter().for_each(|given| policy::validate_param_ref(given, &spec().child("paramRef"), &mut errs));
        let path = spec().child("matchResources");
        of.match_resources.iter().for_each(|given| matching::check_mutable(given, &path, &mut errs));
        errs
    }
}

//! MutatingAdmissionPolicy.

use k8s_openapi::api::admissionregistration::v1::{MutatingAdmissionPolicy, MutatingAdmissionPolicySpec, Mutation};
use schema::cel::{ResultType, Scope};

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::admission::{
    Environment, FAILURE_POLICIES, REINVOCATION_POLICIES, expression, matching, policy, validate_conditions,
};
use crate::validation::{Error, ErrorList, Path, items, one_of, spec, text};

const CONFIGURATION: &str = "ApplyConfiguration";
const PATCH: &str = "JSONPatch";

pub struct Rules;

impl Strategy for Rules {
    type Object = MutatingAdmissionPolicy;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut MutatingAdmissionPolicy) {
        let spec = object.spec.get_or_insert_default();
        fill(&mut spec.failure_policy, "Fail".to_owned());
        spec.match_constraints.iter_mut().for_each(matching::default);
    }

    fn validate_create(&self, object: &MutatingAdmissionPolicy, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec.clone().unwrap_or_default(), &mut errs);
        errs
    }
}

fn validate(of: &MutatingAdmissionPolicySpec, errs: &mut ErrorList) {
    one_of(text(&of.failure_policy), FAILURE_POLICIES, &spec().child("failurePolicy"), errs);
    of.param_kind.iter().for_each(|kind| policy::validate_param_kind(kind, &spec().child("paramKind"), errs));
    matching::constraints(&of.match_constraints, &spec().child("matchConstraints"), matching::check_mutable, errs);
    let conditional = Scope { params: of.param_kind.is_some(), ..Scope::default() };
    validate_conditions(&of.match_conditions, conditional, &spec().child("matchConditions"), errs);
    let scope = Scope { variables: true, ..conditional };
    let env = &mut policy::variables(&of.variables, scope, &spec().child("variables"), errs);
    let mutations = spec().child("mutations");
    if of.mutations.as_ref().is_none_or(Vec::is_empty) {
        errs.push(Error::required(&mutations, "mutations must contain at least one item"));
    }
    env.scope.makes_objects = true;
    items(&of.mutations, &mutations).for_each(|(path, one)| validate_mutation(one, env, &path, errs));
    let reinvocation = text(&of.reinvocation_policy);
    one_of(reinvocation, REINVOCATION_POLICIES, &spec().child("reinvocationPolicy"), errs);
}

fn validate_mutation(of: &Mutation, env: &Environment, path: &Path, errs: &mut ErrorList) {
    let (patch, configuration) = (path.child("jsonPatch"), path.child("applyConfiguration"));
    one_of(&of.patch_type, &[CONFIGURATION, PATCH], &path.child("patchType"), errs);
    let (given, at, other, other_at) = match of.patch_type.as_str() {
        PATCH => (
            of.json_patch.as_ref().map(|patch| text(&patch.expression)),
            patch,
            of.apply_configuration.is_some(),
            configuration,
        ),
        CONFIGURATION => (
            of.apply_configuration.as_ref().map(|configuration| text(&configuration.expression)),
            configuration,
            of.json_patch.is_some(),
            patch,
        ),
        _ => return,
    };
    let wanted = if of.patch_type == PATCH { ResultType::Patches } else { ResultType::Object };
    match given {
        Some(given) => expression(given, env, wanted, "", &at.child("expression"), errs),
        None => errs.push(Error::required(&at, &format!("must be specified when patchType is {}", of.patch_type))),
    }
    if other {
        let field = other_at.as_str().rsplit('.').next().unwrap_or_default();
        let why = format!("must not be specified when patchType is {}", of.patch_type);
        errs.push(Error::invalid(&other_at, format!("{{{field}}}"), &why));
    }
}

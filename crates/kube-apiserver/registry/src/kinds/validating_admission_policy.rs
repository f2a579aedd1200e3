//! ValidatingAdmissionPolicy.
//!
//! The server that accepts a policy also type-checks its expressions, and reports the result in the status.

use api::names;
use k8s_openapi::api::admissionregistration::v1::{
    AuditAnnotation, ValidatingAdmissionPolicy, ValidatingAdmissionPolicySpec, ValidatingAdmissionPolicyStatus,
    Validation,
};
use schema::cel::{ResultType, Scope};

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::admission::{
    Environment, FAILURE_POLICIES, expression, matching, policy, validate_conditions, validate_message_expression,
};
use crate::validation::{
    Error, ErrorList, Path, absent_or_one_of, check_name, condition, items, required, spec, status, supported, text,
};

const REASONS: &[&str] = &["Forbidden", "Invalid", "RequestEntityTooLarge"];
const MAX_ANNOTATIONS: usize = 20;
const MAX_ANNOTATION_EXPRESSION: usize = 5 << 10;
const NO_RULES: &str = "validations or auditAnnotations must contain at least one item";

pub struct Rules;

impl Strategy for Rules {
    type Object = ValidatingAdmissionPolicy;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut ValidatingAdmissionPolicy) {
        let spec = object.spec.get_or_insert_default();
        fill(&mut spec.failure_policy, "Fail".to_owned());
        spec.match_constraints.iter_mut().for_each(matching::default);
        object.status.get_or_insert_default();
    }

    fn prepare_create(&self, object: &mut ValidatingAdmissionPolicy, _ctx: &Context) {
        object.status = Some(ValidatingAdmissionPolicyStatus::default());
    }

    fn prepare_update(&self, new: &mut ValidatingAdmissionPolicy, old: &ValidatingAdmissionPolicy, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
    }

    fn validate_create(&self, object: &ValidatingAdmissionPolicy, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let name = text(&object.metadata.name);
        validate(name, &object.spec.clone().unwrap_or_default(), &mut errs);
        errs
    }

    fn validate_update(
        &self,
        new: &ValidatingAdmissionPolicy,
        _old: &ValidatingAdmissionPolicy,
        ctx: &Context,
    ) -> ErrorList {
        if let Some(of) = new.status.as_ref().filter(|_| ctx.status) {
            return validate_status(of);
        }
        self.validate_create(new, ctx)
    }
}

fn validate(name: &str, of: &ValidatingAdmissionPolicySpec, errs: &mut ErrorList) {
    supported(text(&of.failure_policy), FAILURE_POLICIES, &spec().child("failurePolicy"), errs);
    of.param_kind.iter().for_each(|kind| policy::validate_param_kind(kind, &spec().child("paramKind"), errs));
    matching::constraints(&of.match_constraints, &spec().child("matchConstraints"), matching::check, errs);
    let conditional = Scope { params: of.param_kind.is_some(), ..Scope::default() };
    validate_conditions(&of.match_conditions, conditional, &spec().child("matchConditions"), errs);
    let scope = Scope { variables: of.variables.is_some(), ..conditional };
    let env = &policy::variables(&of.variables, scope, &spec().child("variables"), errs);
    let (rules, annotations) = (spec().child("validations"), spec().child("auditAnnotations"));
    let counts = [of.validations.as_ref().map(Vec::len), of.audit_annotations.as_ref().map(Vec::len)];
    if counts.iter().all(|count| count.is_none_or(|count| count == 0)) {
        errs.push(Error::required(&rules, NO_RULES));
        errs.push(Error::required(&annotations, NO_RULES));
    }
    items(&of.validations, &rules).for_each(|(path, rule)| validate_validation(rule, env, &path, errs));
    validate_audit_annotations(name, &of.audit_annotations, env, &annotations, errs);
}

fn validate_validation(rule: &Validation, env: &Environment, path: &Path, errs: &mut ErrorList) {
    expression(&rule.expression, env, ResultType::Bool, "expression is not specified", &path.child("expression"), errs);
    let (message, at) = (text(&rule.message), path.child("message"));
    if !message.is_empty() && message.trim().is_empty() {
        errs.push(Error::invalid(&at, message, "must be non-empty if specified"));
    } else if message.trim().contains(['\n', '\r']) {
        errs.push(Error::invalid(&at, message, "must not contain line breaks"));
    }
    let (message, at) = (text(&rule.message_expression), path.child("messageExpression"));
    if !message.is_empty() && message.trim().is_empty() {
        errs.push(Error::invalid(&at, message, "must be non-empty if specified"));
    } else if !message.is_empty() {
        validate_message_expression(message, env, &at, errs);
    }
    absent_or_one_of(&rule.reason, REASONS, &path.child("reason"), errs);
}

fn validate_audit_annotations(
    name: &str,
    list: &Option<Vec<AuditAnnotation>>,
    env: &Environment,
    path: &Path,
    errs: &mut ErrorList,
) {
    let given = list.as_deref().unwrap_or_default();
    if given.len() > MAX_ANNOTATIONS {
        let why = format!("must not have more than {MAX_ANNOTATIONS} auditAnnotations");
        return errs.push(Error::invalid(path, crate::validation::json(list), &why));
    }
    for (n, (path, annotation)) in items(list, path).enumerate() {
        let (key, at) = (annotation.key.as_str(), path.child("key"));
        if name.is_empty() {
            errs.push(Error::invalid(&at, key, "requires metadata.name be non-empty"));
        } else {
            let full = format!("{name}/{key}");
            check_name(&full, names::qualified_name, &at, errs);
        }
        if given[..n].iter().any(|other| other.key == key) {
            errs.push(Error::duplicate(&at, key));
        }
        let (value, at) = (annotation.value_expression.as_str(), path.child("valueExpression"));
        if value.trim().len() > MAX_ANNOTATION_EXPRESSION {
            errs.push(Error::required(&at, &format!("must not exceed {MAX_ANNOTATION_EXPRESSION} bytes in length")));
        } else {
            expression(value, env, ResultType::StringOrNull, "valueExpression is not specified", &at, errs);
        }
    }
}

fn validate_status(of: &ValidatingAdmissionPolicyStatus) -> ErrorList {
    let mut errs = ErrorList::new();
    condition::validate_conditions(&of.conditions, &status().child("conditions"), &mut errs);
    if let Some(checked) = &of.type_checking {
        for (path, found) in items(&checked.expression_warnings, &status().child("typeChecking.expressionWarnings")) {
            validate_field_ref(&found.field_ref, &path.child("fieldRef"), &mut errs);
            required(&found.warning, &path.child("warning"), &mut errs);
        }
    }
    errs
}

/// Validates a JSONPath loosely: only the first character of each word, up to the first bracket or quote.
fn validate_field_ref(given: &str, path: &Path, errs: &mut ErrorList) {
    required(given, path, errs);
    let words = given.split(['[', '\'', '"']).take(1).flat_map(str::split_whitespace);
    let mut firsts = words.filter_map(|word| word.chars().next());
    if let Some(sign) = firsts.find(|sign| !sign.is_alphanumeric() && !"._$@+-".contains(*sign)) {
        let why = format!("invalid JSONPath: unrecognized character in action: U+{:04X} '{sign}'", u32::from(sign));
        errs.push(Error::invalid(path, given, &why));
    }
}

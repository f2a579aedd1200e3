//! Evaluates admission policies for a write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use api::ApiError;
use apiserver_model::blocking::run_blocking;
use apiserver_model::catalog::Kind;
use apiserver_model::match_conditions;
use apiserver_model::patch_operations::{PatchError, apply_patch};
use apiserver_request::audit::AuditContext;
use futures::future::BoxFuture;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use schema::cel::{COST_BUDGET, MATCH_CONDITIONS_COST_BUDGET, Variables};
use serde_json::Value;

use super::annotations::validation_failure;
use super::params;
use super::policy::{Binding, BoundPolicy, CompiledBody, Mutation, Policy, Validation};
use super::reinvocation::Reinvocation;
use super::subject::{Objects, Subject};

const FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// Upstream records at most this many validation failures in the audit annotation.
const MAX_FAILURES: usize = 50;

/// A failed validation, with the message and reason of its rule.
#[derive(Debug, PartialEq, Eq)]
pub struct Finding {
    pub message: String,
    pub reason: Option<String>,
    /// Whether it denies the request even if the binding only warns.
    pub is_fatal: bool,
    /// Whether the expression could not be evaluated.
    pub is_error: bool,
    /// The index of the rule in the policy.
    pub index: usize,
}

impl Finding {
    fn of(message: impl Into<String>) -> Self {
        Self { message: message.into(), reason: None, is_fatal: false, is_error: true, index: 0 }
    }
}

/// The audit annotations that policies produce for one write.
#[derive(Default)]
struct AuditAnnotations {
    /// A policy that is used several times may have several values for a key.
    by_key: BTreeMap<String, BTreeSet<String>>,
    failures: Vec<String>,
}

impl AuditAnnotations {
    fn record_failure(&mut self, policy: &str, binding: &Binding, finding: &Finding) {
        if !finding.is_fatal
            && binding.actions.iter().any(|action| action == "Audit")
            && self.failures.len() < MAX_FAILURES
        {
            let Finding { message, index, .. } = finding;
            self.failures.push(validation_failure(message, policy, &binding.name, *index, &binding.actions));
        }
    }

    fn write_to(self, audit_context: &mut AuditContext) {
        self.by_key
            .into_iter()
            .for_each(|(key, values)| audit_context.annotate(key, Vec::from_iter(values).join(", ")));
        if !self.failures.is_empty() {
            audit_context.annotate(FAILURE_ANNOTATION.to_owned(), format!("[{}]", self.failures.join(",")));
        }
    }
}

/// One evaluation of a policy, with one binding and one parameter.
struct Evaluation<'a, R> {
    body: &'a CompiledBody<R>,
    binding: &'a Binding,
    param: Value,
    version: usize,
    /// Identifies the evaluation for reinvocation. It is stable while the parameter object is unchanged.
    id: String,
}

/// A configuration error that prevents evaluating a policy, for one binding or for all.
struct PolicyConfigError<'a> {
    binding: Option<&'a Binding>,
    why: String,
}

/// Returns the evaluations that apply to a write. A misconfigured binding does not affect the others.
async fn evaluations<'a, R>(
    bound: &'a BoundPolicy<R>,
    subject: &Subject<'_>,
    objects: &Objects,
) -> Vec<Result<Evaluation<'a, R>, PolicyConfigError<'a>>> {
    let row = &subject.kinds[0].row;
    let is_policy = row.group == super::GROUP && !row.plural.ends_with("webhookconfigurations");
    // Policies never apply to authentication and authorization reviews.
    if (is_policy && !bound.is_static) || matches!(&*row.group, "authentication.k8s.io" | "authorization.k8s.io") {
        return Vec::new();
    }
    let unusable =
        |why: String| vec![Err(PolicyConfigError { binding: None, why: format!("failed to configure policy: {why}") })];
    let version = match subject.matched_version(&bound.policy.criteria, objects) {
        Ok(Some(version)) => version,
        Ok(None) => return Vec::new(),
        Err(error) => return unusable(error.to_string()),
    };
    let body = match &bound.policy.body {
        Ok(body) => body,
        Err(why) => return unusable(why.clone()),
    };
    let param_kind = match body.param_kind.as_ref().map(|named| params::kind(subject.api, named)).transpose() {
        Ok(kind) => kind,
        Err(why) => return unusable(why),
    };
    let mut found = Vec::new();
    for binding in &bound.bindings {
        match params_of(binding, param_kind.as_deref(), subject, objects).await {
            Ok(params) => found.extend(params.into_iter().enumerate().map(|(n, param)| {
                let id = format!("{}/{}/{n}/{}", bound.policy.name, binding.name, bound.is_static);
                Ok(Evaluation { body, binding, param, version, id })
            })),
            Err(why) => {
                let why = format!("failed to configure binding: {why}");
                found.push(Err(PolicyConfigError { binding: Some(binding), why }));
            }
        }
    }
    found
}

/// Returns the binding's parameters, or none if the binding does not match the write.
async fn params_of(
    binding: &Binding,
    param_kind: Option<&Kind>,
    subject: &Subject<'_>,
    objects: &Objects,
) -> Result<Vec<Value>, String> {
    if let Some(criteria) = &binding.criteria
        && subject.matched_version(criteria, objects).map_err(|e| e.to_string())?.is_none()
    {
        return Ok(Vec::new());
    }
    params::collect(subject, param_kind, binding.param_ref.as_ref()).await
}

impl<R> Evaluation<'_, R> {
    /// Returns the variables of the policy's `matchConditions`.
    async fn condition_variables(&self, subject: &Subject<'_>, objects: &Objects) -> Result<Variables, String> {
        let variables = subject.variables(objects, self.version).await;
        let mut variables = variables.map_err(|error| error.to_string())?;
        variables.bind("params", &self.param);
        Ok(variables)
    }

    /// Adds what only the expressions after `matchConditions` can see.
    fn bind_policy_variables(&self, subject: &Subject<'_>, variables: &mut Variables) {
        subject.bind_matched_version(variables, self.version);
        for (name, expression) in &self.body.variables {
            variables.define(name, expression);
        }
    }
}

/// Evaluates all validating policies. Warnings go to the client, and the first denial is returned.
pub fn validate<'a>(
    policies: &'a [BoundPolicy<Validation>],
    subject: &'a Subject<'a>,
    objects: &'a Objects,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let (mut verdict, mut notes) = (Ok(()), AuditAnnotations::default());
        for bound in policies {
            let policy = &*bound.policy;
            for of in evaluations(bound, subject, objects).await {
                let of = match of {
                    Ok(of) => of,
                    Err(_) if policy.ignores_failure => continue,
                    Err(PolicyConfigError { binding, why }) => {
                        verdict = verdict.and(Err(denial_error(subject, policy, binding, Finding::of(why))));
                        continue;
                    }
                };
                let (binding, start) = (of.binding, Instant::now());
                for finding in evaluate(&of, policy, subject, objects, &mut notes).await {
                    for action in &binding.actions {
                        subject.api.admission_metrics().record_policy_failure(
                            &policy.name,
                            &binding.name,
                            finding.is_error,
                            action,
                            start,
                        );
                    }
                    notes.record_failure(&policy.name, binding, &finding);
                    if binding.warns && !finding.is_fatal {
                        let (policy, binding, why) = (&policy.name, &binding.name, &finding.message);
                        subject.request.warn(format!(
                            "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {why}"
                        ));
                    }
                    if binding.denies || finding.is_fatal {
                        verdict = verdict.and(Err(denial_error(subject, policy, Some(binding), finding)));
                    }
                }
            }
        }
        subject.request.audit(|audit_context| notes.write_to(audit_context));
        verdict
    })
}

async fn evaluate(
    of: &Evaluation<'_, Validation>,
    policy: &Policy<Validation>,
    subject: &Subject<'_>,
    objects: &Objects,
    notes: &mut AuditAnnotations,
) -> Vec<Finding> {
    let mut evaluate = |mut variables: Variables| {
        if !match_conditions::all_true(&of.body.conditions, variables.with_cost_budget(MATCH_CONDITIONS_COST_BUDGET))? {
            return Ok(Vec::new());
        }
        of.bind_policy_variables(subject, &mut variables);
        let mut found = findings(&of.body.rules, variables.with_cost_budget(COST_BUDGET), policy.ignores_failure);
        let variables = variables.with_cost_budget(COST_BUDGET);
        for (key, value) in &of.body.annotations {
            match value.evaluate_json(variables) {
                Ok(Value::String(text)) if !text.trim().is_empty() => {
                    notes.by_key.entry(format!("{}/{key}", policy.name)).or_default().insert(text.trim().to_owned());
                }
                Err(error) if !policy.ignores_failure => {
                    found.push(Finding { is_fatal: true, ..Finding::of(error.to_string()) })
                }
                _ => {}
            }
        }
        Ok(found)
    };
    let outcome =
        of.condition_variables(subject, objects).await.and_then(|variables| run_blocking(|| evaluate(variables)));
    outcome.unwrap_or_else(|why| if policy.ignores_failure { Vec::new() } else { vec![Finding::of(why)] })
}

/// Returns the validations that are false or cannot be evaluated.
fn findings(rules: &[Validation], variables: &Variables, ignores_failure: bool) -> Vec<Finding> {
    let check = |rule: &Validation| match rule.expression.evaluate_bool(variables) {
        Ok(true) => None,
        Ok(false) => {
            let made = rule.message_expression.as_ref().and_then(|expression| expression.evaluate_message(variables));
            let given = || rule.message.as_deref().map(|message| message.trim().to_owned());
            let usual = || format!("failed expression: {}", rule.expression.text().trim());
            let message = made.or_else(given).unwrap_or_else(usual);
            Some(Finding { reason: rule.reason.clone(), is_error: false, ..Finding::of(message) })
        }
        Err(_) if ignores_failure => None,
        Err(error) => Some(Finding::of(error.to_string())),
    };
    rules.iter().enumerate().filter_map(|(index, rule)| Some(Finding { index, ..check(rule)? })).collect()
}

fn denial_error<R>(subject: &Subject<'_>, policy: &Policy<R>, binding: Option<&Binding>, finding: Finding) -> ApiError {
    let by = binding.map(|binding| format!(" with binding '{}'", binding.name)).unwrap_or_default();
    let why = format!("ValidatingAdmissionPolicy '{}'{by} denied request: {}", policy.name, finding.message);
    let mut status = subject.forbidden(&why).into_status();
    let reason = finding.reason.unwrap_or_else(|| "Invalid".to_owned());
    status.code = Some(match reason.as_str() {
        "Forbidden" => 403,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    });
    status.reason = Some(reason);
    let cause = StatusCause { message: Some(why), ..StatusCause::default() };
    status.details.get_or_insert_default().causes = Some(vec![cause]);
    ApiError::from(status)
}

/// Applies mutating policies in order. Returns whether any mutation ran, which starts the second round.
///
/// As upstream, every `IfNeeded` policy then runs again, even if it made the only change or nothing changed.
pub fn mutate<'a>(
    policies: &'a [BoundPolicy<Mutation>],
    subject: &'a Subject<'a>,
    objects: &'a mut Objects,
    rounds: &'a mut Reinvocation,
) -> BoxFuture<'a, Result<bool, ApiError>> {
    Box::pin(async move {
        // Mutating policies never match deletions, even with the operation `*`.
        if objects.object.is_none() {
            return Ok(false);
        }
        let mut any = false;
        for bound in policies {
            let policy = &*bound.policy;
            for of in evaluations(bound, subject, objects).await {
                let failed = |binding: Option<&Binding>, why: &str| {
                    if policy.ignores_failure { Ok(()) } else { Err(mutation_error(subject, policy, binding, why)) }
                };
                match of {
                    Ok(of) if !rounds.should_invoke(&of.id) => {}
                    Ok(of) => {
                        let outcome = apply(&of, subject, objects, |why| failed(Some(of.binding), why)).await?;
                        rounds.record(
                            &of.id,
                            of.body.reinvokes && outcome != Outcome::Skipped,
                            outcome == Outcome::Changed,
                        );
                        any |= matches!(outcome, Outcome::Unchanged | Outcome::Changed);
                    }
                    Err(failure) => failed(failure.binding, &failure.why)?,
                }
            }
        }
        // Do this only in the first round. In the second, it would reinvoke webhooks although nothing may have changed.
        if any && rounds.round_number() == 0 {
            rounds.record_change();
        }
        Ok(any)
    })
}

fn mutation_error<R>(subject: &Subject<'_>, policy: &Policy<R>, binding: Option<&Binding>, why: &str) -> ApiError {
    let by = binding.map(|binding| format!(" with binding '{}'", binding.name)).unwrap_or_default();
    let mut status = subject.forbidden(why).into_status();
    status.message = Some(format!("policy '{}'{by} denied request: {why}", policy.name));
    status.reason = Some("Invalid".to_owned());
    let cause = StatusCause { message: status.message.clone(), ..StatusCause::default() };
    status.details.get_or_insert_default().causes = Some(vec![cause]);
    ApiError::from(status)
}

/// The result of one invocation of a mutating policy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Its `matchConditions` do not hold.
    Skipped,
    /// All its mutations failed, and it ignores failures.
    Failed,
    Unchanged,
    Changed,
}

/// Applies a policy's mutations in order. `failed` decides whether a failure ends the request or only that mutation.
async fn apply(
    of: &Evaluation<'_, Mutation>,
    subject: &Subject<'_>,
    objects: &mut Objects,
    failed: impl Fn(&str) -> Result<(), ApiError>,
) -> Result<Outcome, ApiError> {
    match of.condition_variables(subject, objects).await.and_then(|variables| {
        match_conditions::all_true(&of.body.conditions, variables.with_cost_budget(MATCH_CONDITIONS_COST_BUDGET))
    }) {
        Ok(true) => {}
        Ok(false) => return Ok(Outcome::Skipped),
        Err(why) => return failed(&why).map(|()| Outcome::Skipped),
    }
    let (before, mut outcome) = (objects.object.clone(), Outcome::Failed);
    for mutation in &of.body.rules {
        let taken = match apply_mutation(mutation, of, subject, objects).await {
            Ok(new) => {
                if matches!(mutation, Mutation::Patch(_)) {
                    // As upstream, an unknown field fails the request, whatever the failure policy is.
                    subject.check_patched(&new, of.version)?;
                }
                subject.decode_mutated(&new, of.version).await.map_err(|error| error.to_string())
            }
            failure => failure,
        };
        match taken {
            Ok(new) => (objects.object, outcome) = (Some(new), Outcome::Unchanged),
            Err(why) => failed(&why)?,
        }
    }
    Ok(if before == objects.object { outcome } else { Outcome::Changed })
}

/// Applies one mutation, in the version that the policy matched.
async fn apply_mutation(
    mutation: &Mutation,
    of: &Evaluation<'_, Mutation>,
    subject: &Subject<'_>,
    objects: &Objects,
) -> Result<Value, String> {
    let shown = subject.in_version_or_null(objects.object.as_ref(), of.version).await.map_err(|e| e.to_string())?;
    let mut variables = of.condition_variables(subject, objects).await?;
    of.bind_policy_variables(subject, &mut variables);
    let (Mutation::Patch(expression) | Mutation::Configuration(expression)) = mutation;
    let made = run_blocking(|| expression.evaluate_json(&variables)).map_err(|e| e.to_string())?;
    if matches!(mutation, Mutation::Patch(_)) {
        return apply_json_patch(shown, made);
    }
    let node = subject.merge_schema(of.version).ok_or("cannot use ApplyConfiguration: the kind has no schema")?;
    schema::apply::overlay(&shown, &made, node).map_err(|why| format!("error applying patch: {why}"))
}

/// Applies a JSON patch. A failed `test` operation leaves the object unchanged.
fn apply_json_patch(object: Value, operations: Value) -> Result<Value, String> {
    let patch: json_patch::Patch = serde_json::from_value(operations).map_err(|e| format!("JSON Patch: {e}"))?;
    let mut new = object.clone();
    match apply_patch(&mut new, &patch) {
        Ok(()) => Ok(new),
        Err(PatchError::Test(_)) => Ok(object),
        Err(error) => Err(format!("JSON Patch: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use schema::cel::{Expression, Scope};
    use serde_json::json;

    use super::*;

    fn rule(expression: &str, message: Option<&str>, message_expression: Option<&str>) -> Validation {
        let compile = |text: &str| Expression::compile(text, Scope::default()).expect(text);
        Validation {
            expression: compile(expression),
            message: message.map(str::to_owned),
            message_expression: message_expression.map(compile),
            reason: None,
        }
    }

    #[test]
    fn an_invalid_rule_reports_its_error() {
        let mut variables = Variables::default();
        variables.bind("object", &json!({"replicas": 1}));
        let check = |rule: Validation, ignores_failure: bool, expected: &[&str]| {
            let found = findings(&[rule], &variables, ignores_failure);
            assert_eq!(found.iter().map(|finding| finding.message.as_str()).collect::<Vec<_>>(), expected);
        };
        check(rule("object.replicas == 1", None, None), false, &[]);
        check(rule("object.replicas > 1", None, None), false, &["failed expression: object.replicas > 1"]);
        check(rule("object.replicas > 1", Some(" more "), None), false, &["more"]);
        let made = Some("'got ' + string(object.replicas)");
        check(rule("object.replicas > 1", Some("more"), made), false, &["got 1"]);
        check(rule("object.replicas > 1", Some("more"), Some("'got ' + object.replicas")), false, &["more"]);
        let error = "expression 'object.x > 1' resulted in error: no such key: x";
        check(rule("object.x > 1", None, None), false, &[error]);
        check(rule("object.x > 1", None, None), true, &[]);
    }

    #[test]
    fn patches() {
        let check = |operations: Value, expected: Option<Value>| {
            assert_eq!(apply_json_patch(json!({"a": 1}), operations).ok(), expected);
        };
        check(json!([{"op": "add", "path": "/b", "value": 2}]), Some(json!({"a": 1, "b": 2})));
        let tested = json!([{"op": "test", "path": "/a", "value": 3}, {"op": "add", "path": "/b", "value": 2}]);
        check(tested, Some(json!({"a": 1})));
        check(json!([{"op": "remove", "path": "/c"}]), None);
        check(json!({}), None);
    }
}

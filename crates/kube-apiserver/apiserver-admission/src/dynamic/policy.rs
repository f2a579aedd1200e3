//! Compiled admission policies and their bindings. A policy is compiled once per generation.

use std::collections::HashMap;
use std::sync::Arc;

use api::k8s_openapi::Metadata;
use apiserver_model::match_conditions;
use apiserver_storage::cache::Cache;
use k8s_openapi::api::admissionregistration::v1::{
    self, AuditAnnotation, MatchCondition, MatchResources, MutatingAdmissionPolicy, MutatingAdmissionPolicyBinding,
    ParamKind, ParamRef, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding, Variable,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schema::cel::{Expression, Scope};

use super::matching::MatchCriteria;

/// A validating or mutating policy, whose rules have the type `R`.
pub struct Policy<R> {
    pub name: String,
    pub ignores_failure: bool,
    pub criteria: MatchCriteria,
    /// The compiled policy, or why it is invalid. An invalid policy that fails closed denies the requests that it
    /// matches.
    pub body: Result<CompiledBody<R>, String>,
}

pub struct CompiledBody<R> {
    pub param_kind: Option<ParamKind>,
    pub conditions: Vec<Expression>,
    pub variables: Vec<(String, Expression)>,
    pub rules: Vec<R>,
    /// The audit annotations, by key.
    pub annotations: Vec<(String, Expression)>,
    pub reinvokes: bool,
}

pub struct Validation {
    pub expression: Expression,
    pub message: Option<String>,
    pub message_expression: Option<Expression>,
    pub reason: Option<String>,
}

pub enum Mutation {
    Patch(Expression),
    Configuration(Expression),
}

#[derive(Clone)]
pub struct Binding {
    pub name: String,
    /// `None` matches everything that the policy matches.
    pub criteria: Option<MatchCriteria>,
    pub param_ref: Option<ParamRef>,
    pub denies: bool,
    pub warns: bool,
    /// The `validationActions`, in their listed order.
    pub actions: Vec<String>,
}

/// A policy with its bindings.
pub struct BoundPolicy<R> {
    pub policy: Arc<Policy<R>>,
    pub bindings: Vec<Binding>,
    /// Whether it is from a manifest.
    pub(super) is_static: bool,
}

impl<R> Clone for BoundPolicy<R> {
    fn clone(&self) -> Self {
        Self { policy: self.policy.clone(), bindings: self.bindings.clone(), is_static: self.is_static }
    }
}

/// Compiled policies by their UID and generation.
pub type CompiledPolicies<R> = HashMap<(String, i64), Arc<Policy<R>>>;

/// A kind of policy, validating or mutating, and how its cached objects are compiled.
pub trait PolicyKind: Sized {
    type Policy: serde::de::DeserializeOwned + Metadata<Ty = ObjectMeta>;
    type Binding: serde::de::DeserializeOwned;

    fn policy(policy: Self::Policy) -> Policy<Self>;
    /// Converts a binding, and returns it with the name of its policy.
    fn binding(binding: Self::Binding) -> (String, Binding);
}

/// Returns the policies that have a binding, ordered by name, and the compiled policies to reuse after the next change.
pub fn compile_all<R: PolicyKind>(
    policies: &Cache,
    bindings: &Cache,
    known: &CompiledPolicies<R>,
) -> (Vec<BoundPolicy<R>>, CompiledPolicies<R>) {
    let mut bound: HashMap<String, Vec<Binding>> = HashMap::new();
    for entry in bindings.all() {
        match entry.typed::<R::Binding>() {
            Ok(binding) => {
                let (policy, binding) = R::binding(binding);
                bound.entry(policy).or_default().push(binding);
            }
            Err(error) => {
                tracing::error!(name = entry.name(), %error, "failed to decode admission policy binding; skipping it")
            }
        }
    }
    let (mut found, mut now_known) = (Vec::new(), CompiledPolicies::new());
    for entry in policies.all() {
        let typed = match entry.typed::<R::Policy>() {
            Ok(typed) => typed,
            Err(error) => {
                tracing::error!(name = entry.name(), %error, "failed to decode admission policy; it is not enforced");
                continue;
            }
        };
        let metadata = typed.metadata();
        let key = (metadata.uid.clone().unwrap_or_default(), metadata.generation.unwrap_or_default());
        let policy = known.get(&key).cloned().unwrap_or_else(|| Arc::new(R::policy(typed)));
        now_known.insert(key, policy.clone());
        if let Some(bindings) = bound.remove(entry.name()) {
            found.push(BoundPolicy { policy, bindings, is_static: false });
        }
    }
    (found, now_known)
}

/// The fields that validating and mutating policies share.
struct CommonPolicyFields {
    param_kind: Option<ParamKind>,
    conditions: Option<Vec<MatchCondition>>,
    variables: Option<Vec<Variable>>,
    annotations: Vec<AuditAnnotation>,
}

impl CommonPolicyFields {
    fn compile_body<R>(
        self,
        reinvokes: bool,
        makes_objects: bool,
        rules: impl FnOnce(Scope) -> Result<Vec<R>, String>,
    ) -> Result<CompiledBody<R>, String> {
        let plain = Scope { params: self.param_kind.is_some(), ..Scope::default() };
        let scope = Scope { variables: true, ..plain };
        let variable = |variable: Variable| Ok((variable.name, compile(&variable.expression, scope)?));
        let annotation = |one: AuditAnnotation| Ok((one.key, compile(&one.value_expression, scope)?));
        Ok(CompiledBody {
            conditions: match_conditions::compile(&self.conditions, plain)?,
            variables: self.variables.into_iter().flatten().map(variable).collect::<Result<_, String>>()?,
            rules: rules(Scope { makes_objects, ..scope })?,
            annotations: self.annotations.into_iter().map(annotation).collect::<Result<_, String>>()?,
            param_kind: self.param_kind,
            reinvokes,
        })
    }
}

fn compile(text: &str, scope: Scope) -> Result<Expression, String> {
    Expression::compile(text, scope).map_err(|error| error.to_string())
}

fn constraints(given: &Option<MatchResources>) -> MatchCriteria {
    MatchCriteria::of_policy(given.as_ref().unwrap_or(&MatchResources::default()))
}

impl Validation {
    fn new(rule: v1::Validation, scope: Scope) -> Result<Self, String> {
        let filled = |text: Option<String>| text.filter(|text| !text.trim().is_empty());
        Ok(Self {
            expression: compile(&rule.expression, scope)?,
            message: filled(rule.message),
            message_expression: filled(rule.message_expression).map(|text| compile(&text, scope)).transpose()?,
            reason: rule.reason,
        })
    }
}

impl PolicyKind for Validation {
    type Policy = ValidatingAdmissionPolicy;
    type Binding = ValidatingAdmissionPolicyBinding;

    fn policy(policy: Self::Policy) -> Policy<Self> {
        let spec = policy.spec.unwrap_or_default();
        let criteria = constraints(&spec.match_constraints);
        let common = CommonPolicyFields {
            param_kind: spec.param_kind,
            conditions: spec.match_conditions,
            variables: spec.variables,
            annotations: spec.audit_annotations.unwrap_or_default(),
        };
        let rules = spec.validations.into_iter().flatten();
        let body = common.compile_body(false, false, |scope| rules.map(|rule| Self::new(rule, scope)).collect());
        let ignores_failure = spec.failure_policy.as_deref() == Some("Ignore");
        Policy { name: policy.metadata.name.unwrap_or_default(), ignores_failure, criteria, body }
    }

    fn binding(binding: Self::Binding) -> (String, Binding) {
        let spec = binding.spec;
        let has = |action: &str| spec.validation_actions.iter().any(|one| one == action);
        let (denies, warns) = (has("Deny"), has("Warn"));
        let name = binding.metadata.name.unwrap_or_default();
        let criteria = spec.match_resources.as_ref().map(MatchCriteria::of_policy);
        (
            spec.policy_name,
            Binding { name, criteria, param_ref: spec.param_ref, denies, warns, actions: spec.validation_actions },
        )
    }
}

impl PolicyKind for Mutation {
    type Policy = MutatingAdmissionPolicy;
    type Binding = MutatingAdmissionPolicyBinding;

    fn policy(policy: Self::Policy) -> Policy<Self> {
        let spec = policy.spec.unwrap_or_default();
        let criteria = constraints(&spec.match_constraints);
        let common = CommonPolicyFields {
            param_kind: spec.param_kind,
            conditions: spec.match_conditions,
            variables: spec.variables,
            annotations: Vec::new(),
        };
        let reinvokes = spec.reinvocation_policy.as_deref() == Some("IfNeeded");
        let body = common.compile_body(reinvokes, true, |scope| {
            let text = |text: Option<String>| text.unwrap_or_default();
            let given = spec.mutations.into_iter().flatten();
            given
                .map(|rule| match (rule.json_patch, rule.apply_configuration) {
                    (Some(patch), _) => Ok(Self::Patch(compile(&text(patch.expression), scope)?)),
                    (None, configuration) => {
                        let given = text(configuration.and_then(|configuration| configuration.expression));
                        Ok(Self::Configuration(compile(&given, scope)?))
                    }
                })
                .collect()
        });
        let ignores_failure = spec.failure_policy.as_deref() == Some("Ignore");
        Policy { name: policy.metadata.name.unwrap_or_default(), ignores_failure, criteria, body }
    }

    fn binding(binding: Self::Binding) -> (String, Binding) {
        let spec = binding.spec.unwrap_or_default();
        let name = binding.metadata.name.unwrap_or_default();
        let criteria = spec.match_resources.as_ref().map(MatchCriteria::of_policy);
        let binding =
            Binding { name, criteria, param_ref: spec.param_ref, denies: true, warns: false, actions: Vec::new() };
        (spec.policy_name.unwrap_or_default(), binding)
    }
}

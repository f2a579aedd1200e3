//! The `authorizer` variable, with which an expression checks other permissions of the requesting user.
//!
//! A chain such as `authorizer.group('apps').resource('deployments').namespace('a').check('create').allowed()` builds a
//! [`Check`] step by step. The caller of the evaluation supplies the function that decides it.

use std::fmt;
use std::sync::Arc;

use kube_cel::cel::extractors::This;
use kube_cel::cel::objects::Opaque;
use kube_cel::cel::{Context, ExecutionError, ResolveResult, Value};

use super::values::eval_error;

/// An authorization check: a verb on a path or a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// The namespace and name of a ServiceAccount to check instead of the requesting user.
    pub service_account: Option<(String, String)>,
    pub verb: String,
    pub path: String,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    pub field_selector: String,
    pub label_selector: String,
}

/// The result of `check()`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: String,
    /// Set if an authorizer failed.
    pub error: Option<String>,
}

pub type Authorize = Arc<dyn Fn(&Check) -> Decision + Send + Sync>;

/// The state of a check that is being built, which determines the methods that can follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BuilderStage {
    Principal,
    Path,
    Group,
    Resource,
}

#[derive(Clone)]
pub(super) struct CheckBuilder {
    pub decide: Authorize,
    pub stage: BuilderStage,
    pub check: Check,
}

impl fmt::Debug for CheckBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckBuilder").field("check", &self.check).finish_non_exhaustive()
    }
}

impl PartialEq for CheckBuilder {
    fn eq(&self, other: &Self) -> bool {
        (self.stage, &self.check) == (other.stage, &other.check)
    }
}

impl Eq for CheckBuilder {}

impl Opaque for CheckBuilder {
    fn runtime_type_name(&self) -> &str {
        match self.stage {
            BuilderStage::Principal => "kubernetes.authorization.Authorizer",
            BuilderStage::Path => "kubernetes.authorization.PathCheck",
            BuilderStage::Group => "kubernetes.authorization.GroupCheck",
            BuilderStage::Resource => "kubernetes.authorization.ResourceCheck",
        }
    }
}

impl Opaque for Decision {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.authorization.Decision"
    }
}

/// Registers a builder method that takes one string and is valid only in the stage `from`.
fn step(
    context: &mut Context<'_>,
    name: &'static str,
    from: BuilderStage,
    to: BuilderStage,
    set: fn(&mut Check, String),
) {
    context.add_function(name, move |This(this): This<Value>, text: Arc<String>| -> ResolveResult {
        let mut builder = builder(&this).filter(|q| q.stage == from).ok_or(ExecutionError::NoSuchOverload)?.clone();
        if matches!(name, "path" | "resource") && text.trim().is_empty() {
            return Err(eval_error(format!("{name} must not be empty")));
        }
        builder.stage = to;
        set(&mut builder.check, text.to_string());
        Ok(Value::Opaque(Arc::new(builder)))
    });
}

fn check_account(namespace: &str, name: &str) -> Result<(), ExecutionError> {
    match (api::names::dns_1123_subdomain(name).is_empty(), api::names::dns_1123_label(namespace).is_empty()) {
        (false, _) => Err(eval_error("Invalid service account name")),
        (_, false) => Err(eval_error("Invalid service account namespace")),
        _ => Ok(()),
    }
}

fn builder(value: &Value) -> Option<&CheckBuilder> {
    match value {
        Value::Opaque(opaque) => opaque.downcast_ref(),
        _ => None,
    }
}

fn decision(value: &Value) -> Result<&Decision, ExecutionError> {
    match value {
        Value::Opaque(opaque) => opaque.downcast_ref().ok_or(ExecutionError::NoSuchOverload),
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

pub(super) fn register(context: &mut Context<'_>) {
    use BuilderStage::{Group, Path, Principal, Resource};
    step(context, "path", Principal, Path, |check, text| check.path = text);
    step(context, "group", Principal, Group, |check, text| check.group = text);
    step(context, "resource", Group, Resource, |check, text| check.resource = text);
    step(context, "subresource", Resource, Resource, |check, text| check.subresource = text);
    step(context, "namespace", Resource, Resource, |check, text| check.namespace = text);
    step(context, "name", Resource, Resource, |check, text| check.name = text);
    step(context, "fieldSelector", Resource, Resource, |check, text| check.field_selector = text);
    step(context, "labelSelector", Resource, Resource, |check, text| check.label_selector = text);
    context.add_function(
        "serviceAccount",
        |This(this): This<Value>, namespace: Arc<String>, name: Arc<String>| -> ResolveResult {
            let of = builder(&this).filter(|q| q.stage == Principal).ok_or(ExecutionError::NoSuchOverload)?;
            check_account(&namespace, &name)?;
            let check = Check { service_account: Some((namespace.to_string(), name.to_string())), ..Check::default() };
            Ok(Value::Opaque(Arc::new(CheckBuilder { check, ..of.clone() })))
        },
    );
    context.add_function("check", |This(this): This<Value>, verb: Arc<String>| -> ResolveResult {
        let complete = builder(&this).filter(|q| matches!(q.stage, Path | Resource));
        let CheckBuilder { decide, check, .. } = complete.ok_or(ExecutionError::NoSuchOverload)?;
        Ok(Value::Opaque(Arc::new(decide(&Check { verb: verb.to_string(), ..check.clone() }))))
    });
    register_decisions(context);
}

fn register_decisions(context: &mut Context<'_>) {
    context.add_function("allowed", |This(this): This<Value>| -> ResolveResult {
        decision(&this).map(|decision| Value::Bool(decision.allowed))
    });
    context.add_function("reason", |This(this): This<Value>| -> ResolveResult {
        decision(&this).map(|decision| Value::String(Arc::new(decision.reason.clone())))
    });
    context.add_function("errored", |This(this): This<Value>| -> ResolveResult {
        decision(&this).map(|decision| Value::Bool(decision.error.is_some()))
    });
    context.add_function("error", |This(this): This<Value>| -> ResolveResult {
        decision(&this).map(|decision| Value::String(Arc::new(decision.error.clone().unwrap_or_default())))
    });
}

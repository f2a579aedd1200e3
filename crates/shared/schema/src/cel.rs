//! Compiles and evaluates CEL expressions, as used in admission policies, webhooks, CRDs and device selectors.
//!
//! Unknown names are rejected at compile time, not when a request is evaluated. An evaluation that has no result is an
//! error, never `false`.

mod authorizer;
pub(crate) mod bounds;
pub(crate) mod budget;
mod calls;
mod conversions;
mod cost;
pub mod device;
pub mod duration;
pub(crate) mod estimate;
mod evaluate;
mod formats;
mod infer;
mod lazy;
mod lists;
mod literals;
pub(crate) mod macros;
mod models;
mod operators;
mod overloads;
mod printing;
mod quantity;
mod request;
pub(crate) mod shapes;
mod size;
pub(crate) mod source;
pub(crate) mod standard;
pub(crate) mod string_formats;
mod tree;
mod types;
pub(crate) mod url;
pub(crate) mod values;

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use kube_cel::KubeCelExt as _;
use kube_cel::cel::objects::{Key, Map};
use kube_cel::cel::parser::Expression as Tree;
use kube_cel::cel::{Context, ExecutionError, Value};
use serde_json::Value as Json;

pub use authorizer::{Authorize, Check, Decision};
use authorizer::{BuilderStage, CheckBuilder};
use budget::Budget;
pub use budget::{COST_BUDGET, MATCH_CONDITIONS_COST_BUDGET};
use lazy::{LazyVariables, Visible};
pub use models::{CheckError, ResultType, TypeEnvironment};
pub(crate) use overloads::is_declared;
use shapes::SchemaHints;
pub(crate) use types::is_typed;

/// The length limit of a `messageExpression` result.
const MAX_MESSAGE: usize = 5 << 10;
const VARIABLES: &str = "variables";
const AUTHORIZER: &str = "authorizer";
/// An authorization check that is preset to the resource of the request.
const REQUEST_RESOURCE: &str = "authorizer.requestResource";

/// The stack size that the deepest allowed expression needs, even in an unoptimized build.
pub const STACK_BYTES: usize = 16 << 20;

/// The names that an expression may use in addition to `object`, `oldObject`, `request`, `namespaceObject` and
/// `authorizer`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    pub params: bool,
    pub variables: bool,
    /// Allows constructing `Object{}` and `JSONPatch{}`.
    pub makes_objects: bool,
    /// A device selector, which may use only `device`.
    pub device: bool,
    /// A CRD validation rule, which may use only `self` and `oldSelf`.
    pub rule: bool,
    /// A policy's `messageExpression`, which may not use `authorizer`.
    pub message: bool,
    /// An expression in a configuration file, which may use only this variable.
    pub only: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("compilation failed: {0}")]
pub struct CompileError(String);

/// The reason why an evaluation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expression '{expression}' resulted in error: {cause}")]
pub struct EvaluationError {
    expression: String,
    cause: String,
}

impl EvaluationError {
    /// Returns the error message without the expression.
    pub fn cause(&self) -> &str {
        &self.cause
    }
}

/// An expression that can be evaluated.
#[derive(Clone, Debug)]
pub struct Expression {
    text: Arc<str>,
    tree: Arc<Tree>,
    /// Whether it has enough list and map literals to nest a value deeper than the stack allows.
    may_nest_deeply: bool,
    /// Whether upstream knows the types of this expression's variables, which affects the cost of overloaded functions.
    is_typed: bool,
}

impl Expression {
    pub fn compile(text: &str, scope: Scope) -> Result<Self, CompileError> {
        let mut tree = source::parse(text).map_err(CompileError)?;
        tree::check(&mut tree, scope).map_err(|error| CompileError(format!("ERROR: {error}")))?;
        let may_nest_deeply = text.matches(['[', '{']).count() > size::MAX_DEPTH;
        Ok(Self { text: text.into(), tree: Arc::new(tree), may_nest_deeply, is_typed: scope.rule })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn refers_to(&self, name: &str) -> bool {
        self.tree.references().variables().contains(&name)
    }

    pub fn evaluate_bool(&self, with: &Variables) -> Result<bool, EvaluationError> {
        match self.evaluate(with)? {
            Value::Bool(answer) => Ok(answer),
            other => Err(self.evaluation_error(&format!("must evaluate to bool, not to {}", other.type_of()))),
        }
    }

    /// Evaluates a message expression. Returns `None` if the result is empty, too long or has several lines.
    pub fn evaluate_message(&self, with: &Variables) -> Option<String> {
        let Ok(Value::String(text)) = self.evaluate(with) else { return None };
        let text = text.trim();
        let fits = !text.is_empty() && text.len() <= MAX_MESSAGE && !text.contains('\n');
        fits.then(|| text.to_owned())
    }

    /// Evaluates an expression that builds an object or a patch.
    pub fn evaluate_json(&self, with: &Variables) -> Result<Json, EvaluationError> {
        values::to_json(&self.evaluate(with)?).map_err(|cause| self.evaluation_error(&cause))
    }

    fn evaluate(&self, with: &Variables) -> Result<Value, EvaluationError> {
        self.evaluate_with_visible(Visible(usize::MAX), with)
    }

    fn evaluate_with_visible(&self, visible: Visible, with: &Variables) -> Result<Value, EvaluationError> {
        let mut budget = Budget::remaining_after(with.spent.get(), with.cost.get());
        let run = || evaluate::evaluate(self, visible, with, &mut budget);
        // The library panics on some arguments, which must not close the client's connection.
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
        with.spent.set(with.spent.get() + budget.spent());
        with.cost.set(with.cost.get() + budget.cost());
        outcome
            .map_err(|_| self.evaluation_error("internal error during evaluation"))?
            .map_err(|error| self.evaluation_error(&error_message(&error)))
    }

    fn evaluation_error(&self, cause: &str) -> EvaluationError {
        EvaluationError { expression: self.text.to_string(), cause: cause.to_owned() }
    }
}

/// Formats an error without its values, which may be large or secret.
fn error_message(error: &ExecutionError) -> String {
    match error {
        ExecutionError::NoSuchKey(key) => format!("no such key: {key}"),
        ExecutionError::UndeclaredReference(name) => format!("undeclared reference to '{name}'"),
        ExecutionError::FunctionError { message, .. } => message.clone(),
        ExecutionError::DivisionByZero(_) => "division by zero".to_owned(),
        ExecutionError::RemainderByZero(_) => "modulus by zero".to_owned(),
        ExecutionError::Overflow(..) => "integer overflow".to_owned(),
        _ => "no such overload".to_owned(),
    }
}

/// The library of functions; built on first use, then shared.
fn functions() -> &'static Context<'static> {
    static FUNCTIONS: OnceLock<Context<'static>> = OnceLock::new();
    FUNCTIONS.get_or_init(|| {
        let mut functions = Context::default().with_all();
        standard::register(&mut functions);
        authorizer::register(&mut functions);
        macros::register(&mut functions);
        formats::register(&mut functions);
        url::register(&mut functions);
        functions
    })
}

/// The variable bindings for evaluations. All evaluations with the same bindings share one budget.
#[derive(Default)]
pub struct Variables {
    names: BTreeMap<String, Value>,
    pub(crate) shapes: SchemaHints,
    lazy: LazyVariables,
    /// The maps in which a missing key evaluates to an empty map instead of an error.
    lenient: Vec<Map>,
    spent: Cell<usize>,
    /// The part of [`COST_BUDGET`] that is no longer available.
    cost: Cell<usize>,
}

impl Variables {
    /// Returns bindings whose evaluations run out of budget after a little work.
    pub(crate) fn with_small_budget() -> Self {
        Self { spent: Cell::new(budget::SMALL_BUDGET_INITIAL_WORK), ..Self::default() }
    }

    /// Gives the following evaluations a new shared cost budget, of at most [`COST_BUDGET`].
    pub fn with_cost_budget(&self, budget: usize) -> &Self {
        self.cost.set(COST_BUDGET.saturating_sub(budget));
        self
    }

    pub fn bind(&mut self, name: &str, value: &Json) {
        self.bind_value(name, values::from_json(value));
    }

    /// Binds a value whose keys, at any depth, can be written with escapes such as `__dot__` and `__dash__`.
    pub fn bind_object(&mut self, name: &str, value: &Json) {
        let value = values::from_json(value);
        self.shapes.mark_objects_recursively(&value);
        self.bind_value(name, value);
    }

    pub(crate) fn bind_value(&mut self, name: &str, value: Value) {
        self.names.insert(name.to_owned(), value);
    }

    /// Binds `authorizer`. `written` describes the request itself, without a verb, for `authorizer.requestResource`.
    pub fn bind_authorizer(&mut self, decide: Authorize, written: Check) {
        let builder = |stage, check| Value::Opaque(Arc::new(CheckBuilder { decide: decide.clone(), stage, check }));
        self.bind_value(AUTHORIZER, builder(BuilderStage::Principal, Check::default()));
        self.bind_value(REQUEST_RESOURCE, builder(BuilderStage::Resource, written));
    }

    /// Defines `variables.<name>` for later expressions.
    pub fn define(&mut self, name: &str, expression: &Expression) {
        self.lazy.push(name, expression.clone());
    }
}

/// Converts an escaped CEL field name to its JSON name. Reserved words and special characters are escaped with
/// underscores.
pub(crate) fn unescaped(name: &str) -> String {
    let inner = name.strip_prefix("__").and_then(|rest| rest.strip_suffix("__")).filter(|inner| !inner.is_empty());
    let reserved = inner.filter(|inner| inner.chars().all(|c| c.is_ascii_lowercase()));
    match reserved {
        Some(reserved) if !matches!(reserved, "dot" | "dash" | "slash" | "underscores") => reserved.to_owned(),
        _ => replace_escapes(name),
    }
}

/// Replaces escapes from left to right: `x__dash__dot__dash__y` becomes `x-dot-y`.
fn replace_escapes(name: &str) -> String {
    const ESCAPES: [(&str, &str); 4] =
        [("__dot__", "."), ("__dash__", "-"), ("__slash__", "/"), ("__underscores__", "__")];
    let (mut plain, mut rest) = (String::new(), name);
    while let Some(at) = rest.find("__") {
        let (word, sign) = ESCAPES.into_iter().find(|(word, _)| rest[at..].starts_with(word)).unwrap_or(("_", "_"));
        plain.extend([&rest[..at], sign]);
        rest = &rest[at + word.len()..];
    }
    plain + rest
}

fn map(members: HashMap<Key, Value>) -> Value {
    Value::Map(Map { map: Arc::new(members) })
}

#[cfg(test)]
mod tests;

//! Expressions in CEL, as admission policies and webhooks have them.
//!
//! An expression is checked when it is made: a name that nothing here answers to is refused then, not when a request
//! depends on it. What is evaluated without an answer is an error, never `false`.

mod authorizer;
mod budget;
mod infer;
pub(crate) mod macros;
pub(crate) mod size;
pub(crate) mod standard;
mod tree;
mod types;
pub(crate) mod values;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use kube_cel::KubeCelExt as _;
use kube_cel::cel::objects::{Key, Map};
use kube_cel::cel::parser::{Expression as Tree, Parser};
use kube_cel::cel::{Context, ExecutionError, Value};
use serde_json::Value as Json;

pub use authorizer::{Check, Decide, Decision};
use authorizer::{Question, Stage};
pub use infer::{Misfit, Models, Wanted};

/// The longest message that an expression may make.
const MAX_MESSAGE: usize = 5 << 10;
const VARIABLES: &str = "variables";
const AUTHORIZER: &str = "authorizer";
/// A question about what is being written.
const REQUEST_RESOURCE: &str = "authorizer.requestResource";

/// What a thread's stack needs for the deepest expression there may be, also without optimizations.
pub const STACK_BYTES: usize = 16 << 20;

/// What an expression may name beside `object`, `oldObject`, `request`, `namespaceObject` and `authorizer`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    pub params: bool,
    pub variables: bool,
    /// It may make an `Object{}` or a `JSONPatch{}`.
    pub makes_objects: bool,
    /// It selects devices: it may name `device`, and nothing else of all this.
    pub device: bool,
    /// It is a rule of a custom resource: it may name `self` and `oldSelf`, and nothing else of all this.
    pub rule: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("compilation failed: {0}")]
pub struct CompileError(String);

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expression '{expression}' resulted in error: {cause}")]
pub struct EvaluationError {
    expression: String,
    cause: String,
}

impl EvaluationError {
    /// Without the expression.
    pub fn cause(&self) -> &str {
        &self.cause
    }
}

/// An expression that can be evaluated.
#[derive(Debug)]
pub struct Expression {
    text: String,
    tree: Tree,
}

impl Expression {
    pub fn compile(text: &str, scope: Scope) -> Result<Self, CompileError> {
        size::check(text).map_err(|error| CompileError(format!("ERROR: {error}")))?;
        let parser = Parser::default().enable_optional_syntax(true);
        let mut tree = parser.parse(text).map_err(|error| CompileError(error.to_string().replace("\n| ", "\n | ")))?;
        tree::check(&mut tree, scope).map_err(|error| CompileError(format!("ERROR: {error}")))?;
        Ok(Self { text: text.to_owned(), tree })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether a name from outside is in it.
    pub(crate) fn names(&self, name: &str) -> bool {
        self.tree.references().variables().contains(&name)
    }

    /// Of a condition.
    pub fn holds(&self, with: &Variables) -> Result<bool, EvaluationError> {
        match self.evaluate(with)? {
            Value::Bool(answer) => Ok(answer),
            other => Err(self.failed(&format!("must evaluate to bool, not to {}", other.type_of()))),
        }
    }

    /// Of a message; one that is empty, too long or of several lines is none.
    pub fn message(&self, with: &Variables) -> Option<String> {
        let Ok(Value::String(text)) = self.evaluate(with) else { return None };
        let text = text.trim();
        let fits = !text.is_empty() && text.len() <= MAX_MESSAGE && !text.contains('\n');
        fits.then(|| text.to_owned())
    }

    /// Of an object or a patch.
    pub fn json(&self, with: &Variables) -> Result<Json, EvaluationError> {
        values::to_json(&self.evaluate(with)?).map_err(|cause| self.failed(&cause))
    }

    fn evaluate(&self, with: &Variables) -> Result<Value, EvaluationError> {
        let run = || budget::within(|| Value::resolve(&self.tree, &with.context));
        // The evaluator panics on some texts that users write; that is no reason to lose their connection.
        let Ok(outcome) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)) else {
            return Err(self.failed("it could not be evaluated"));
        };
        let outcome = outcome.ok_or_else(|| self.failed(budget::EXCEEDED))?;
        outcome.map_err(|error| match &error {
            ExecutionError::NoSuchKey(key) if with.failed.contains_key(&**key) => self.failed(&with.failed[&**key]),
            _ => self.failed(&words(&error)),
        })
    }

    fn failed(&self, cause: &str) -> EvaluationError {
        EvaluationError { expression: self.text.clone(), cause: cause.to_owned() }
    }
}

/// Without the values: they may be large, and secret.
fn words(error: &ExecutionError) -> String {
    match error {
        ExecutionError::NoSuchKey(key) => format!("no such key: {key}"),
        ExecutionError::UndeclaredReference(name) => format!("undeclared reference to '{name}'"),
        ExecutionError::FunctionError { message, .. } => message.clone(),
        ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => "division by zero".to_owned(),
        ExecutionError::IndexOutOfBounds(_) => "index out of bounds".to_owned(),
        ExecutionError::Overflow(..) => "integer overflow".to_owned(),
        _ => "no such overload".to_owned(),
    }
}

/// Every function that there is; built on first use, then shared.
fn functions() -> &'static Context<'static> {
    static FUNCTIONS: OnceLock<Context<'static>> = OnceLock::new();
    FUNCTIONS.get_or_init(|| {
        let mut functions = Context::default().with_all();
        standard::register(&mut functions);
        authorizer::register(&mut functions);
        macros::register(&mut functions);
        budget::register(&mut functions);
        functions
    })
}

/// What the names in an expression stand for.
pub struct Variables {
    context: Context<'static>,
    composed: HashMap<Key, Value>,
    /// The policy's variables that could not be made, and why. Who does not name them does not care.
    failed: HashMap<String, String>,
}

impl Default for Variables {
    fn default() -> Self {
        let mut context = functions().new_inner_scope();
        context.add_variable_from_value(VARIABLES, map(HashMap::new()));
        Self { context, composed: HashMap::new(), failed: HashMap::new() }
    }
}

impl Variables {
    pub fn bind(&mut self, name: &str, value: &Json) {
        self.bind_value(name, values::from_json(value));
    }

    pub(crate) fn bind_value(&mut self, name: &str, value: Value) {
        self.context.add_variable_from_value(name, value);
    }

    /// Who answers questions of rights; `written` is the one about the request itself, but for its verb.
    pub fn authorize(&mut self, decide: Decide, written: Check) {
        let question = |stage, check| Value::Opaque(Arc::new(Question { decide: decide.clone(), stage, check }));
        self.context.add_variable_from_value(AUTHORIZER, question(Stage::Who, Check::default()));
        self.context.add_variable_from_value(REQUEST_RESOURCE, question(Stage::Resource, written));
    }

    /// `variables.name` from here on.
    pub fn define(&mut self, name: &str, expression: &Expression) {
        match expression.evaluate(self) {
            Ok(value) => {
                self.composed.insert(Key::String(Arc::new(name.to_owned())), value);
                self.context.add_variable_from_value(VARIABLES, map(self.composed.clone()));
            }
            Err(error) => {
                self.failed.insert(name.to_owned(), format!("composited variable {name:?} fails to evaluate: {error}"));
            }
        }
    }
}

/// A field's name as it is in JSON: what CEL keeps for itself or cannot read is written between underscores.
pub(crate) fn unescaped(name: &str) -> String {
    let inner = name.strip_prefix("__").and_then(|rest| rest.strip_suffix("__")).filter(|inner| !inner.is_empty());
    let reserved = inner.filter(|inner| inner.chars().all(|c| c.is_ascii_lowercase()));
    match reserved {
        Some(reserved) if !matches!(reserved, "dot" | "dash" | "slash" | "underscores") => reserved.to_owned(),
        _ => with_signs(name),
    }
}

/// From left to right: `x__dash__dot__dash__y` is `x-dot-y`.
fn with_signs(name: &str) -> String {
    const SIGNS: [(&str, &str); 4] =
        [("__dot__", "."), ("__dash__", "-"), ("__slash__", "/"), ("__underscores__", "__")];
    let (mut plain, mut rest) = (String::new(), name);
    while let Some(at) = rest.find("__") {
        let (word, sign) = SIGNS.into_iter().find(|(word, _)| rest[at..].starts_with(word)).unwrap_or(("_", "_"));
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

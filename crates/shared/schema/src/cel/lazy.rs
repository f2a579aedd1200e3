//! A policy's `variables`. Each is evaluated when it is first needed, at most once, and sees only those before it.

use std::cell::{Cell, OnceCell};
use std::collections::HashMap;

use kube_cel::cel::objects::Opaque;
use kube_cel::cel::{ExecutionError, ResolveResult, Value};

use super::values::eval_error;
use super::{Expression, MAX_MESSAGE, Variables};

/// Limits the recursion of variables that refer to each other. Beyond it, the earlier variables are evaluated in order.
const MAX_RECURSION: usize = 6;

/// The value of `variables`: the number of leading variables that an expression can see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Visible(pub usize);

impl Opaque for Visible {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.variables"
    }
}

struct Variable {
    name: String,
    expression: Expression,
    value: OnceCell<ResolveResult>,
}

#[derive(Default)]
pub(super) struct LazyVariables {
    variables: Vec<Variable>,
    positions: HashMap<String, usize>,
    waiting: Cell<usize>,
}

impl LazyVariables {
    pub fn push(&mut self, name: &str, expression: Expression) {
        self.positions.insert(name.to_owned(), self.variables.len());
        self.variables.push(Variable { name: name.to_owned(), expression, value: OnceCell::new() });
    }

    /// Evaluates a variable. An error also makes `has()` fail; otherwise a policy could admit a request that it failed
    /// to evaluate.
    pub fn get(&self, name: &str, visible: Visible, with: &Variables) -> Result<Option<Value>, ExecutionError> {
        let Some(&at) = self.positions.get(name).filter(|at| **at < visible.0) else { return Ok(None) };
        if self.waiting.get() >= MAX_RECURSION && self.variables[at].value.get().is_none() {
            (0..at).for_each(|earlier| _ = self.value(earlier, with));
        }
        self.value(at, with).clone().map(Some)
    }

    fn value(&self, at: usize, with: &Variables) -> &ResolveResult {
        let Variable { name, expression, value } = &self.variables[at];
        value.get_or_init(|| {
            let before = self.waiting.replace(self.waiting.get() + 1);
            let outcome = expression.evaluate_with_visible(Visible(at), with);
            self.waiting.set(before);
            outcome.map_err(|error| {
                // The message is truncated, because every variable that refers to this one repeats it.
                let cause: String = error.cause.chars().take(MAX_MESSAGE).collect();
                eval_error(format!("composited variable {name:?} fails to evaluate: {cause}"))
            })
        })
    }
}

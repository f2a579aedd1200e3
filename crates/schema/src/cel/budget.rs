//! What one evaluation may cost. Every loop asks for each of its rounds, and for what it goes over: a text that is made
//! larger and larger is counted where it gets a name.

use std::cell::Cell;

use kube_cel::cel::common::ast::{CallExpr, Expr, IdedExpr};
use kube_cel::cel::{Context, ExecutionError, ResolveResult, Value};

/// As upstream's of a single call.
const LIMIT: usize = 1_000_000;
const SPEND: &str = "@spend";
pub(super) const EXCEEDED: &str = "operation cancelled: actual cost limit exceeded";

thread_local! {
    static SPENT: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn register(context: &mut Context<'_>) {
    context.add_function(SPEND, |value: Value| -> ResolveResult {
        SPENT.set(SPENT.get().saturating_add(1 + weight(&value)));
        if exceeded() { Err(ExecutionError::function_error(SPEND, EXCEEDED)) } else { Ok(value) }
    });
}

/// Evaluates, which happens on one thread, and finds out whether it was too much.
pub(super) fn within<T>(evaluate: impl FnOnce() -> T) -> Option<T> {
    SPENT.set(0);
    let outcome = evaluate();
    // Operators such as `||` swallow errors.
    (!exceeded()).then_some(outcome)
}

fn exceeded() -> bool {
    SPENT.get() > LIMIT
}

/// The same value, paid for.
pub(super) fn paid(value: &mut IdedExpr) {
    let args = vec![std::mem::take(value)];
    value.expr = Expr::Call(CallExpr { func_name: SPEND.to_owned(), target: None, args });
}

fn weight(value: &Value) -> usize {
    match value {
        _ if parts(value) > LIMIT => LIMIT,
        Value::List(items) => items.iter().map(length).fold(0, usize::saturating_add),
        _ => length(value),
    }
}

/// Of all levels: a value that is doubled again and again may look small on top.
fn parts(value: &Value) -> usize {
    1 + match value {
        Value::List(items) => items.iter().map(parts).sum(),
        Value::Map(members) => members.map.values().map(parts).sum(),
        _ => length(value),
    }
}

/// A text is read at a tenth of its length.
fn length(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() / 10,
        Value::Bytes(bytes) => bytes.len() / 10,
        Value::List(items) => items.len(),
        _ => 0,
    }
}

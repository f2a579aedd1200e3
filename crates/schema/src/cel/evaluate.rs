//! The walk that finds the value of a checked expression. Errors are values until something needs them: a name may stand
//! for one, and `&&` and `||`, and so `all` and `exists`, drop one when the other side decides.

use std::collections::HashMap;
use std::sync::Arc;

use kube_cel::cel::ExecutionError::{self, NoSuchOverload};
use kube_cel::cel::common::ast::operators::{ADD, CONDITIONAL, LOGICAL_AND, LOGICAL_OR, NOT_STRICTLY_FALSE};
use kube_cel::cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, MapExpr};
use kube_cel::cel::objects::Key;
use kube_cel::cel::{ResolveResult, Value};

use super::budget::{Budget, STEP};
use super::lazy::Visible;
use super::macros::RESULT;
use super::operators::{self, Operators};
use super::values::present;
use super::{Expression, VARIABLES, Variables, calls, standard};

pub(super) fn evaluate(of: &Expression, visible: Visible, with: &Variables, budget: &mut Budget) -> ResolveResult {
    let outcome = Walk { of, visible, with, budget, bound: Vec::new() }.value(&of.tree);
    // Whoever asked may keep the answer, or write it out.
    budget.weigh(outcome.as_ref().unwrap_or(&Value::Null))?;
    outcome
}

struct Walk<'a> {
    of: &'a Expression,
    visible: Visible,
    with: &'a Variables,
    budget: &'a mut Budget,
    /// By the loops around, the innermost last.
    bound: Vec<(&'a str, ResolveResult)>,
}

impl<'a> Walk<'a> {
    fn value(&mut self, node: &'a IdedExpr) -> ResolveResult {
        self.budget.spend(1, STEP)?;
        match &node.expr {
            Expr::Literal(literal) => {
                let value = Value::try_from(literal.to_val().as_ref())?;
                self.budget.spend(operators::bytes(&value), 1).map(|()| value)
            }
            Expr::Ident(name) => self.named(name),
            Expr::Select(select) => {
                self.budget.spend(select.field.len(), 1)?;
                let of = self.value(&select.operand)?;
                let outcome =
                    Operators { with: self.with, budget: self.budget }.select(&of, &select.field, select.test);
                self.or_empty(&of, outcome)
            }
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => self.list(list).and_then(|made| self.written_out(made, 2)),
            Expr::Map(map) => self.map(map).and_then(|made| self.written_out(made, 6)),
            Expr::Struct(_) | Expr::Unspecified => Err(NoSuchOverload),
        }
    }

    fn or_empty(&self, of: &Value, found: ResolveResult) -> ResolveResult {
        match (of, &found) {
            (Value::Map(of), Err(ExecutionError::NoSuchKey(_)))
                if self.with.lenient.iter().any(|map| Arc::ptr_eq(&map.map, &of.map)) =>
            {
                Ok(super::map(HashMap::new()))
            }
            _ => found,
        }
    }

    /// `[object]` shares the object, and pays for its own allocation only.
    fn written_out(&mut self, value: Value, steps: usize) -> ResolveResult {
        if self.of.may_nest_deeply {
            self.budget.weigh(&value)?;
        }
        self.budget.spend(steps, STEP).map(|()| value)
    }

    fn truth(&mut self, node: &'a IdedExpr) -> Result<bool, ExecutionError> {
        match self.value(node)? {
            Value::Bool(truth) => Ok(truth),
            _ => Err(NoSuchOverload),
        }
    }

    fn named(&mut self, name: &str) -> ResolveResult {
        let Some((_, bound)) = self.bound.iter().rfind(|(bound, _)| *bound == name) else {
            if name == VARIABLES {
                return Ok(Value::Opaque(Arc::new(self.visible)));
            }
            let outside = self.with.names.get(name).cloned();
            let outside = outside.or_else(|| standard::is_type(name).then(|| standard::type_named(name)));
            return outside.ok_or_else(|| ExecutionError::undeclared_reference(name));
        };
        if let Err(ExecutionError::FunctionError { message, .. }) = bound {
            self.budget.spend(message.len(), 1)?;
        }
        bound.clone()
    }

    /// Those that need not look at all their arguments are here.
    fn call(&mut self, call: &'a CallExpr) -> ResolveResult {
        match (call.func_name.as_str(), call.target.as_deref(), &call.args[..]) {
            (LOGICAL_AND, _, [a, b]) => self.decided_by(false, a, b).map(Value::Bool),
            (LOGICAL_OR, _, [a, b]) => self.decided_by(true, a, b).map(Value::Bool),
            (NOT_STRICTLY_FALSE, _, [a]) => Ok(Value::Bool(self.truth(a).unwrap_or(true))),
            (CONDITIONAL, _, [condition, a, b]) => {
                let chosen = if self.truth(condition)? { a } else { b };
                self.value(chosen)
            }
            (name @ ("or" | "orValue"), Some(optional), [other]) => {
                let optional = self.value(optional)?;
                match present(&optional)? {
                    Some(value) => Ok(if name == "or" { optional } else { value }),
                    None => self.value(other),
                }
            }
            (ADD, _, [a, b]) => match (&a.expr, &b.expr) {
                (Expr::Ident(name), Expr::List(more)) if name == RESULT => self.collect(more),
                _ => self.strict(call),
            },
            _ => self.strict(call),
        }
    }

    fn strict(&mut self, call: &'a CallExpr) -> ResolveResult {
        let mut operands = Vec::with_capacity(call.args.len() + 1);
        for operand in call.target.as_deref().into_iter().chain(&call.args) {
            operands.push(self.value(operand)?);
        }
        if operators::is_one(&call.func_name) {
            let outcome = Operators { with: self.with, budget: self.budget }.apply(&call.func_name, &operands);
            return self.or_empty(&operands[0], outcome);
        }
        calls::call(&call.func_name, call.target.is_some(), &operands, self.budget)
    }

    fn decided_by(&mut self, decisive: bool, a: &'a IdedExpr, b: &'a IdedExpr) -> Result<bool, ExecutionError> {
        let first = self.truth(a);
        if first == Ok(decisive) {
            return first;
        }
        let second = self.truth(b);
        if second == Ok(decisive) { second } else { first.and(second) }
    }

    /// A loop's list is taken from its name, so that it grows in place.
    fn collect(&mut self, more: &'a ListExpr) -> ResolveResult {
        let more = self.list(more);
        let (_, so_far) = self.bound.iter_mut().rfind(|(name, _)| *name == RESULT).ok_or(NoSuchOverload)?;
        std::mem::replace(so_far, Ok(Value::Null))? + more?
    }

    fn comprehension(&mut self, of: &'a ComprehensionExpr) -> ResolveResult {
        let items = match self.value(&of.iter_range)? {
            Value::List(items) => items,
            other => Arc::new(calls::keys(&other, self.budget)?),
        };
        let (first, at) = (self.value(&of.accu_init), self.bound.len());
        self.bound.push((&of.accu_var, first));
        for item in items.iter() {
            if self.truth(&of.loop_cond) != Ok(true) {
                break;
            }
            self.bound.push((&of.iter_var, Ok(item.clone())));
            self.bound[at].1 = self.value(&of.loop_step);
            self.bound.pop();
        }
        let result = self.value(&of.result);
        self.bound.pop();
        result
    }

    /// Of a list or map that is written out; `[?a]` has none if `a` is none.
    fn item(&mut self, node: &'a IdedExpr, optional: bool) -> Result<Option<Value>, ExecutionError> {
        let value = self.value(node)?;
        if optional { present(&value) } else { Ok(Some(value)) }
    }

    fn list(&mut self, list: &'a ListExpr) -> ResolveResult {
        let mut items = Vec::with_capacity(list.elements.len());
        for (at, element) in list.elements.iter().enumerate() {
            items.extend(self.item(element, list.optional_indices.binary_search(&at).is_ok())?);
        }
        Ok(Value::List(Arc::new(items)))
    }

    fn map(&mut self, map: &'a MapExpr) -> ResolveResult {
        let mut members = HashMap::new();
        for entry in &map.entries {
            let EntryExpr::MapEntry(entry) = &entry.expr else { return Err(NoSuchOverload) };
            let key = self.value(&entry.key)?;
            self.budget.spend(1, 2 * STEP + operators::bytes(&key))?;
            let key: Key = key.try_into().map_err(|_| NoSuchOverload)?;
            members.extend(self.item(&entry.value, entry.optional)?.map(|value| (key, value)));
        }
        Ok(super::map(members))
    }
}

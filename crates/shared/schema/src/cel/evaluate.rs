//! Evaluates a checked expression. Errors propagate as values: a variable can hold one, and `&&`, `||`, `all` and
//! `exists` ignore one if the other operand decides the result.

use std::collections::HashMap;
use std::sync::Arc;

use kube_cel::cel::ExecutionError::{self, NoSuchOverload};
use kube_cel::cel::common::ast::operators::{
    ADD, CONDITIONAL, IN, INDEX, LOGICAL_AND, LOGICAL_OR, NOT_STRICTLY_FALSE, OPT_INDEX, OPT_SELECT,
};
use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, LiteralValue, MapExpr, SelectExpr,
};
use kube_cel::cel::objects::Key;
use kube_cel::cel::{ResolveResult, Value};

use super::budget::{Budget, BudgetResult, WORK_PER_STEP};
use super::lazy::Visible;
use super::macros::{RESULT, TARGET};
use super::operators::{self, Operators};
use super::values::{as_optional, optional_content};
use super::{Expression, VARIABLES, Variables, calls, cost, standard};

pub(super) fn evaluate(of: &Expression, visible: Visible, with: &Variables, budget: &mut Budget) -> ResolveResult {
    let outcome = Evaluator { of, visible, with, budget, bound: Vec::new(), is_root_free: false }.value(&of.tree);
    // The result is charged by size, because the caller may store or serialize it.
    budget.spend_by_size(outcome.as_ref().unwrap_or(&Value::Null))?;
    outcome
}

struct Evaluator<'a> {
    of: &'a Expression,
    visible: Visible,
    with: &'a Variables,
    budget: &'a mut Budget,
    /// The variables of the enclosing comprehensions, innermost last.
    bound: Vec<(&'a str, ResolveResult)>,
    /// Whether the next path, such as `a.b[c]`, is charged only for its fields and indexes, and not for its root `a`.
    is_root_free: bool,
}

fn is_lookup(call: &CallExpr) -> bool {
    matches!(call.func_name.as_str(), INDEX | OPT_INDEX | OPT_SELECT)
}

/// Returns whether the node is a path such as `a.b[c]`, which costs 1 for its root and 1 for each field or index.
fn is_path(node: &IdedExpr) -> bool {
    match &node.expr {
        Expr::Ident(_) | Expr::Select(_) => true,
        Expr::Call(call) => is_lookup(call),
        _ => false,
    }
}

fn is_from_macro(node: &IdedExpr) -> bool {
    node.id == 0
}

impl<'a> Evaluator<'a> {
    fn value(&mut self, node: &'a IdedExpr) -> ResolveResult {
        self.budget.spend_work(1, WORK_PER_STEP)?;
        match &node.expr {
            Expr::Literal(literal) => {
                let value = match literal {
                    LiteralValue::Boolean(value) => Value::Bool(**value),
                    LiteralValue::Int(value) => Value::Int(**value),
                    LiteralValue::String(text) => Value::from(&**text),
                    _ => Value::try_from(literal.to_val().as_ref())?,
                };
                self.budget.spend_work(operators::string_len(&value), 1).map(|()| value)
            }
            Expr::Ident(name) => self.lookup_identifier(name),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) if is_lookup(call) => self.lookup(call, is_from_macro(node)),
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => self.list(list, is_from_macro(node)).and_then(|made| self.charge_collection(made, 2)),
            Expr::Map(map) => self.map(map, is_from_macro(node)).and_then(|made| self.charge_collection(made, 6)),
            Expr::Struct(_) | Expr::Unspecified => Err(NoSuchOverload),
        }
    }

    fn charge_path_root(&mut self, is_free: bool) -> BudgetResult {
        let is_free = std::mem::take(&mut self.is_root_free) || is_free;
        self.budget.charge(usize::from(!is_free))
    }

    /// Evaluates the operand of a field selection or an index.
    fn evaluate_container(&mut self, node: &'a IdedExpr) -> ResolveResult {
        if !is_path(node) {
            self.charge_path_root(matches!(&node.expr, Expr::Call(call) if call.func_name == CONDITIONAL))?;
        }
        self.value(node)
    }

    /// Evaluates an index or a branch of a conditional, where upstream does not charge for the root of a path.
    fn evaluate_without_root_cost(&mut self, node: &'a IdedExpr) -> ResolveResult {
        self.is_root_free = is_path(node);
        self.value(node)
    }

    fn select(&mut self, select: &'a SelectExpr) -> ResolveResult {
        self.budget.spend_work(select.field.len(), 1)?;
        self.is_root_free |= select.test;
        let of = self.evaluate_container(&select.operand)?;
        let outcome = Operators { with: self.with, budget: self.budget }.select(&of, &select.field, select.test);
        self.charge_lookup(&outcome)?;
        self.default_to_empty_map(&of, outcome)
    }

    fn lookup(&mut self, call: &'a CallExpr, is_free: bool) -> ResolveResult {
        let [of, key] = &call.args[..] else { return Err(NoSuchOverload) };
        let operands = [self.evaluate_container(of)?, self.evaluate_without_root_cost(key)?];
        let outcome = Operators { with: self.with, budget: self.budget }.apply(&call.func_name, &operands);
        if !is_free {
            self.charge_lookup(&outcome)?;
        }
        self.default_to_empty_map(&operands[0], outcome)
    }

    /// An optional lookup that finds nothing is free.
    fn charge_lookup(&mut self, found: &ResolveResult) -> BudgetResult {
        let is_absent = found.as_ref().ok().and_then(as_optional).is_some_and(|found| found.value().is_none());
        self.budget.charge(usize::from(!is_absent))
    }

    /// Charges for building a list or map. If its elements were free, it is a constant and free too.
    fn charge_literal(&mut self, cost: usize, cost_before: usize, is_free: bool) -> BudgetResult {
        self.budget.charge(if is_free || self.budget.cost() == cost_before { 0 } else { cost })
    }

    fn default_to_empty_map(&self, of: &Value, found: ResolveResult) -> ResolveResult {
        match (of, &found) {
            (Value::Map(of), Err(ExecutionError::NoSuchKey(_)))
                if self.with.lenient.iter().any(|map| Arc::ptr_eq(&map.map, &of.map)) =>
            {
                Ok(super::map(HashMap::new()))
            }
            _ => found,
        }
    }

    /// Charges for a list or map literal. `[object]` shares the object, and costs only its own allocation.
    fn charge_collection(&mut self, value: Value, steps: usize) -> ResolveResult {
        if self.of.may_nest_deeply {
            self.budget.spend_by_size(&value)?;
        }
        self.budget.spend_work(steps, WORK_PER_STEP).map(|()| value)
    }

    fn boolean(&mut self, node: &'a IdedExpr) -> Result<bool, ExecutionError> {
        match self.value(node)? {
            Value::Bool(truth) => Ok(truth),
            _ => Err(NoSuchOverload),
        }
    }

    fn lookup_identifier(&mut self, name: &str) -> ResolveResult {
        self.charge_path_root(name == TARGET || standard::is_type(name))?;
        let Some((_, bound)) = self.bound.iter().rfind(|(bound, _)| *bound == name) else {
            if name == VARIABLES {
                return Ok(Value::Opaque(Arc::new(self.visible)));
            }
            let outside = self.with.names.get(name).cloned();
            let outside = outside.or_else(|| standard::is_type(name).then(|| standard::type_named(name)));
            return outside.ok_or_else(|| ExecutionError::undeclared_reference(name));
        };
        if let Err(ExecutionError::FunctionError { message, .. }) = bound {
            self.budget.spend_work(message.len(), 1)?;
        }
        bound.clone()
    }

    /// Evaluates a call. Operators that short-circuit are handled here.
    fn call(&mut self, call: &'a CallExpr) -> ResolveResult {
        match (call.func_name.as_str(), call.target.as_deref(), &call.args[..]) {
            (LOGICAL_AND, _, [a, b]) => self.short_circuit(false, a, b).map(Value::Bool),
            (LOGICAL_OR, _, [a, b]) => self.short_circuit(true, a, b).map(Value::Bool),
            (NOT_STRICTLY_FALSE, _, [a]) => {
                self.budget.charge(1).map(|()| Value::Bool(self.boolean(a).unwrap_or(true)))
            }
            (CONDITIONAL, _, [condition, a, b]) => {
                let chosen = if self.boolean(condition)? { a } else { b };
                self.evaluate_without_root_cost(chosen)
            }
            (name @ ("or" | "orValue"), Some(optional), [other]) => {
                let optional = self.value(optional)?;
                match optional_content(&optional)? {
                    Some(value) => Ok(if name == "or" { optional } else { value }),
                    None => self.value(other),
                }
            }
            (ADD, _, [a, b]) => match (&a.expr, &b.expr) {
                (Expr::Ident(name), Expr::List(more)) if name == RESULT => self.collect(more, is_from_macro(b)),
                _ => self.eager_call(call),
            },
            _ => self.eager_call(call),
        }
    }

    fn eager_call(&mut self, call: &'a CallExpr) -> ResolveResult {
        let mut operands = Vec::with_capacity(call.args.len() + 1);
        let mut cost_before_last = 0;
        for operand in call.target.as_deref().into_iter().chain(&call.args) {
            cost_before_last = self.budget.cost();
            operands.push(self.value(operand)?);
        }
        self.apply(call, &operands, self.budget.cost() == cost_before_last)
    }

    fn apply(&mut self, call: &CallExpr, operands: &[Value], is_last_constant: bool) -> ResolveResult {
        let (name, is_method) = (call.func_name.as_str(), call.target.is_some());
        let outcome = if operators::is_operator(name) {
            Operators { with: self.with, budget: self.budget }.apply(name, operands)
        } else {
            calls::call(name, is_method, operands, self.budget)
        };
        // Upstream precomputes conversions of constants, and turns a constant list after `in` into a set.
        if !(is_last_constant && (name == IN || cost::is_conversion(name))) {
            self.budget.charge(cost::call_cost(name, is_method, self.of.is_typed, operands, outcome.as_ref().ok()))?;
        }
        outcome
    }

    fn short_circuit(&mut self, decisive: bool, a: &'a IdedExpr, b: &'a IdedExpr) -> Result<bool, ExecutionError> {
        let first = self.boolean(a);
        if first == Ok(decisive) {
            return first;
        }
        let second = self.boolean(b);
        if second == Ok(decisive) { second } else { first.and(second) }
    }

    /// Appends to a comprehension's accumulator. The list is moved out of its variable, so that it grows in place.
    fn collect(&mut self, more: &'a ListExpr, is_free: bool) -> ResolveResult {
        // Reading the accumulator and adding to it cost 1 each.
        self.budget.charge(2)?;
        let more = self.list(more, is_free);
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
            if self.boolean(&of.loop_cond) != Ok(true) {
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

    /// Evaluates an item of a list or map literal. `[?a]` has no item if `a` is empty.
    fn item(&mut self, node: &'a IdedExpr, optional: bool) -> Result<Option<Value>, ExecutionError> {
        let value = self.value(node)?;
        if optional { optional_content(&value) } else { Ok(Some(value)) }
    }

    fn list(&mut self, list: &'a ListExpr, is_free: bool) -> ResolveResult {
        let cost_before = self.budget.cost();
        let mut items = Vec::with_capacity(list.elements.len());
        for (at, element) in list.elements.iter().enumerate() {
            items.extend(self.item(element, list.optional_indices.binary_search(&at).is_ok())?);
        }
        self.charge_literal(cost::LIST_COST, cost_before, is_free)?;
        Ok(Value::List(Arc::new(items)))
    }

    fn map(&mut self, map: &'a MapExpr, is_free: bool) -> ResolveResult {
        let cost_before = self.budget.cost();
        let mut members = HashMap::new();
        for entry in &map.entries {
            let EntryExpr::MapEntry(entry) = &entry.expr else { return Err(NoSuchOverload) };
            let key = self.value(&entry.key)?;
            self.budget.spend_work(1, 2 * WORK_PER_STEP + operators::string_len(&key))?;
            let key: Key = key.try_into().map_err(|_| NoSuchOverload)?;
            members.extend(self.item(&entry.value, entry.optional)?.map(|value| (key, value)));
        }
        self.charge_literal(cost::MAP_COST, cost_before, is_free)?;
        Ok(super::map(members))
    }
}

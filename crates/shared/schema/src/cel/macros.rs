//! Expands the macros that the parser lacks into comprehensions. A comprehension over an empty list binds a variable.
//! `m.all(key, value, ...)` iterates over the keys or indexes, and binds the value for each.
//!
//! No argument is duplicated, so each macro grows an expression only by a constant.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use kube_cel::cel::common::ast::operators::{
    ADD, CONDITIONAL, EQUALS, INDEX, LOGICAL_AND, LOGICAL_NOT, LOGICAL_OR, NOT_STRICTLY_FALSE, OPT_INDEX,
};
use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, ListExpr, LiteralValue, MapEntryExpr,
    MapExpr,
};
use kube_cel::cel::extractors::This;
use kube_cel::cel::objects::OptionalValue;
use kube_cel::cel::{Context, ExecutionError, ResolveResult, Value};

use super::standard::KEYS;

/// The accumulator variable, with the name that the parser uses in its own macros.
pub(super) const RESULT: &str = "@result";
/// The variable that holds the macro's receiver.
pub(super) const TARGET: &str = "@target";
pub(super) const LISTED: &str = "@listed";
const MERGED: &str = "@merged";
pub(super) const SORTED: &str = "@sorted";

/// Returns the expansion of a call, or `None` if it is not a macro.
pub(crate) fn expand(call: &CallExpr) -> Result<Option<IdedExpr>, String> {
    let Some(target) = call.target.as_deref() else { return Ok(None) };
    let name = call.func_name.as_str();
    let body = match (name, &call.args[..]) {
        ("bind", args) if matches!(&target.expr, Expr::Ident(namespace) if namespace == "cel") => {
            let [name, value, body] = args else {
                return Err("cel.bind() requires a name, a value and an expression".to_owned());
            };
            let name = variable(name).map_err(|_| "cel.bind() variable names must be simple identifiers")?;
            return Ok(Some(bind(name, value.clone(), body.clone())));
        }
        ("all" | "exists" | "existsOne" | "exists_one", [key, value, predicate]) => {
            quantifier_loop(name, predicate.clone()).into_pair_comprehension(key, value)?
        }
        ("transformList" | "transformMap" | "transformMapEntry", [key, value, filter @ .., transform])
            if filter.len() < 2 =>
        {
            let item = if name == "transformMap" { entry(key.clone(), transform.clone()) } else { transform.clone() };
            let end = if name == "transformList" { ident(RESULT) } else { function(MERGED, [ident(RESULT)]) };
            list_building_loop(filter.first().cloned(), item, end).into_pair_comprehension(key, value)?
        }
        ("sortBy", [item, key]) => {
            let end = function(SORTED, [ident(TARGET), ident(RESULT)]);
            list_building_loop(None, key.clone(), end).over(variable(item)?, ident(TARGET), RESULT)
        }
        ("optMap", [value, transform]) => return map_optional(target, value, list([transform.clone()])).map(Some),
        ("optFlatMap", [value, transform]) => {
            return map_optional(target, value, function(LISTED, [transform.clone()])).map(Some);
        }
        _ => return Ok(None),
    };
    Ok(Some(bind(TARGET, target.clone(), body)))
}

/// Returns the error if a two-variable macro has invalid variable names.
pub(super) fn variable_name_error(call: &CallExpr) -> Option<String> {
    let [key, value, _, ..] = &call.args[..] else { return None };
    match (variable(key).ok()?, variable(value).ok()?) {
        _ if call.func_name == "bind" => None,
        ("__result__", _) | (_, "__result__") => Some("iteration variable overwrites accumulator variable".to_owned()),
        (key, value) => (key == value).then(|| format!("duplicate variable name: {key}")),
    }
}

pub(super) fn register(context: &mut Context<'_>) {
    context.add_function(LISTED, |optional: Value| unwrap_optionals(&[optional]));
    context.add_function("optional.unwrap", |optionals: Arc<Vec<Value>>| unwrap_optionals(&optionals));
    context.add_function("unwrapOpt", |This(optionals): This<Arc<Vec<Value>>>| unwrap_optionals(&optionals));
}

/// Implements the helper functions of the expansions. The library would copy list items, which loses their schema
/// information.
pub(super) fn call(name: &str, operands: &[Value]) -> Option<ResolveResult> {
    Some(match (name, operands) {
        ("optional.unwrap" | "unwrapOpt", [Value::List(optionals)]) => unwrap_optionals(optionals),
        (MERGED, [Value::List(maps)]) => merge_maps(maps),
        (SORTED, [Value::List(items), Value::List(keys)]) => sort_by_keys(items, keys),
        (MERGED | SORTED, _) => Err(ExecutionError::NoSuchOverload),
        _ => return None,
    })
}

struct Loop {
    first: IdedExpr,
    condition: IdedExpr,
    step: IdedExpr,
    end: IdedExpr,
}

impl Loop {
    fn over(self, item: &str, range: IdedExpr, collects: &str) -> IdedExpr {
        generated_node(Expr::Comprehension(Box::new(ComprehensionExpr {
            iter_range: range,
            iter_var: item.to_owned(),
            iter_var2: None,
            accu_var: collects.to_owned(),
            accu_init: self.first,
            loop_cond: self.condition,
            loop_step: self.step,
            result: self.end,
        })))
    }

    fn into_pair_comprehension(self, key: &IdedExpr, value: &IdedExpr) -> Result<IdedExpr, String> {
        let step = bind(variable(value)?, function(INDEX, [ident(TARGET), key.clone()]), self.step);
        Ok(Loop { step, ..self }.over(variable(key)?, function(KEYS, [ident(TARGET)]), RESULT))
    }
}

fn bind(name: &str, value: IdedExpr, body: IdedExpr) -> IdedExpr {
    Loop { first: value, condition: boolean(false), step: ident(name), end: body }.over("@unused", list([]), name)
}

fn quantifier_loop(name: &str, predicate: IdedExpr) -> Loop {
    let result = || ident(RESULT);
    let (first, undecided, joined) = match name {
        "all" => (boolean(true), result(), LOGICAL_AND),
        "exists" => (boolean(false), function(LOGICAL_NOT, [result()]), LOGICAL_OR),
        _ => {
            let step = function(CONDITIONAL, [predicate, function(ADD, [result(), number(1)]), result()]);
            return Loop {
                first: number(0),
                condition: boolean(true),
                step,
                end: function(EQUALS, [result(), number(1)]),
            };
        }
    };
    let condition = function(NOT_STRICTLY_FALSE, [undecided]);
    Loop { first, condition, step: function(joined, [result(), predicate]), end: result() }
}

fn list_building_loop(filter: Option<IdedExpr>, item: IdedExpr, end: IdedExpr) -> Loop {
    let more = function(ADD, [ident(RESULT), list([item])]);
    let step = match filter {
        Some(filter) => function(CONDITIONAL, [filter, more, ident(RESULT)]),
        None => more,
    };
    Loop { first: list([]), condition: boolean(true), step, end }
}

/// Returns a comprehension that maps a list of at most one item to another such list.
fn map_optional(optional: &IdedExpr, value: &IdedExpr, transform: IdedExpr) -> Result<IdedExpr, String> {
    let once = Loop { first: list([]), condition: boolean(true), step: transform, end: ident(RESULT) };
    Ok(function(OPT_INDEX, [once.over(variable(value)?, function(LISTED, [optional.clone()]), RESULT), number(0)]))
}

fn unwrap_optionals(optionals: &[Value]) -> ResolveResult {
    let mut values = Vec::new();
    for optional in optionals {
        values.extend(<&OptionalValue>::try_from(optional)?.value().cloned());
    }
    Ok(Value::List(Arc::new(values)))
}

fn merge_maps(maps: &[Value]) -> ResolveResult {
    let mut all = HashMap::new();
    for map in maps {
        let Value::Map(members) = map else { return Err(ExecutionError::NoSuchOverload) };
        for (key, value) in members.map.iter() {
            if all.insert(key.clone(), value.clone()).is_some() {
                return Err(ExecutionError::function_error(MERGED, format!("insert failed: key {key} already exists")));
            }
        }
    }
    Ok(super::map(all))
}

fn sort_by_keys(items: &[Value], keys: &[Value]) -> ResolveResult {
    if keys.iter().any(|key| key.partial_cmp(&keys[0]).is_none()) {
        return Err(ExecutionError::function_error(SORTED, "list elements must be comparable"));
    }
    let mut pairs: Vec<_> = keys.iter().zip(items).collect();
    pairs.sort_by(|(a, _), (b, _)| a.partial_cmp(b).unwrap_or(Ordering::Equal));
    Ok(Value::List(Arc::new(pairs.into_iter().map(|(_, item)| item.clone()).collect())))
}

fn variable(argument: &IdedExpr) -> Result<&str, String> {
    match &argument.expr {
        Expr::Ident(name) => Ok(name),
        _ => Err("argument must be a simple name".to_owned()),
    }
}

fn generated_node(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}

fn ident(name: &str) -> IdedExpr {
    generated_node(Expr::Ident(name.to_owned()))
}

fn number(value: i64) -> IdedExpr {
    generated_node(Expr::Literal(LiteralValue::Int(value.into())))
}

fn boolean(value: bool) -> IdedExpr {
    generated_node(Expr::Literal(LiteralValue::Boolean(value.into())))
}

fn list<const N: usize>(items: [IdedExpr; N]) -> IdedExpr {
    generated_node(Expr::List(ListExpr::new(items.into())))
}

/// Returns a map literal with one entry.
fn entry(key: IdedExpr, value: IdedExpr) -> IdedExpr {
    let expr = EntryExpr::MapEntry(MapEntryExpr { key, value, optional: false });
    generated_node(Expr::Map(MapExpr { entries: vec![IdedEntryExpr { id: 0, expr }] }))
}

fn function<const N: usize>(name: &str, args: [IdedExpr; N]) -> IdedExpr {
    generated_node(Expr::Call(CallExpr { func_name: name.to_owned(), target: None, args: args.into() }))
}

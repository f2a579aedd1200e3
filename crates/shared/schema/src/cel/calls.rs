//! Dispatches function calls. The library copies all arguments and has no budget, so this module implements the
//! functions that should be free and those whose result can be far larger than their input.

use std::sync::Arc;

use kube_cel::cel::ExecutionError::{self, NoSuchOverload};
use kube_cel::cel::{ResolveResult, Value};

use super::budget::{Budget, BudgetResult, WORK_PER_BYTE, WORK_PER_STEP};
use super::macros::LISTED;
use super::operators::string_len;
use super::standard::{self, KEYS};
use super::values::{eval_error, optional, optional_content};
use super::{conversions, lists, macros, printing, quantity};
use crate::re2::Pattern;

/// The functions implemented here that the library does not declare.
pub(super) const LOCAL_FUNCTIONS: [&str; 2] = ["dyn", "type"];
const ALLOCATED_ITEM: usize = 3 * WORK_PER_STEP;

/// Calls a function. For a method, the first operand is the receiver.
pub(super) fn call(name: &str, is_method: bool, operands: &[Value], budget: &mut Budget) -> ResolveResult {
    match (name, operands) {
        ("dyn", [value]) => Ok(value.clone()),
        ("type", [value]) => Ok(standard::type_named(standard::type_of(value))),
        ("size", [value]) => budget.spend_work(string_len(value) / 8, 1).and_then(|()| standard::size(value)),
        (KEYS, [value]) => keys(value, budget).map(Value::from),
        ("optional.of", [value]) => Ok(optional(Some(value.clone()))),
        (LISTED, [value]) => Ok(Value::List(Arc::new(optional_content(value)?.into_iter().collect()))),
        ("optional.ofNonZeroValue", [value]) => Ok(optional((!is_zero(value)).then(|| value.clone()))),
        ("first", [Value::List(items)]) => Ok(optional(items.first().cloned())),
        ("last", [Value::List(items)]) => Ok(optional(items.last().cloned())),
        ("hasValue", [value]) => Ok(Value::Bool(optional_content(value)?.is_some())),
        ("value", [value]) => optional_content(value)?.ok_or_else(|| eval_error("optional.none() dereference")),
        ("join", [Value::List(items)]) => join(items, "", budget),
        ("join", [Value::List(items), Value::String(separator)]) => join(items, separator, budget),
        ("startsWith" | "endsWith", [Value::String(text), Value::String(part)]) => {
            budget.spend_work(part.len(), 1)?;
            Ok(Value::Bool(if name == "endsWith" { text.ends_with(&**part) } else { text.starts_with(&**part) }))
        }
        ("matches" | "find" | "findAll", [Value::String(text), Value::String(pattern), rest @ ..]) => {
            regex_call(name, text, pattern, optional_limit(rest)?, budget)
        }
        ("replace", [Value::String(text), Value::String(from), Value::String(to), rest @ ..]) => {
            replace(text, from, to, optional_limit(rest)?, budget)
        }
        ("split", [Value::String(text), Value::String(at), rest @ ..]) => {
            split(text, at, optional_limit(rest)?, budget)
        }
        ("format", [Value::String(text), Value::List(with)]) => printing::format(text, with, budget).map(Value::from),
        ("format" | "join" | "matches" | "find" | "findAll" | "replace" | "split", _) => Err(NoSuchOverload),
        ("contains", [Value::List(_) | Value::Map(_), _]) => Err(NoSuchOverload),
        _ => call_library(name, is_method, operands, budget),
    }
}

/// As in Go, the zero timestamp is the start of year 1.
fn is_zero(value: &Value) -> bool {
    value.is_zero() || matches!(value, Value::Timestamp(time) if time.timestamp_micros() == -62_135_596_800_000_000)
}

/// Returns the indexes of a list, or the keys of a map.
pub(super) fn keys(value: &Value, budget: &mut Budget) -> Result<Vec<Value>, ExecutionError> {
    let keys: Vec<Value> = match value {
        Value::List(items) => (0..).take(items.len()).map(Value::Int).collect(),
        Value::Map(members) => members.map.keys().map(Value::from).collect(),
        _ => return Err(NoSuchOverload),
    };
    budget.spend_work(keys.len(), WORK_PER_STEP).map(|()| keys)
}

fn call_library(name: &str, is_method: bool, operands: &[Value], budget: &mut Budget) -> ResolveResult {
    let before = budget.spent();
    operands.iter().try_for_each(|operand| budget.spend_by_size(operand))?;
    charge_extra_work(name, operands, budget.spent() - before, budget)?;
    let own = quantity::call(name, operands).or_else(|| sum(name, operands));
    let own = own.or_else(|| conversions::call(name, operands)).or_else(|| index_of_out_of_range(name, operands));
    let own = own.or_else(|| lists::call(name, operands).map(Ok)).or_else(|| macros::call(name, operands));
    let own = own.or_else(|| contains(name, is_method, operands));
    let result = own.unwrap_or_else(|| standard::call_in(super::functions(), name, is_method, operands))?;
    budget.spend_by_size(&result).map(|()| result)
}

/// Avoids the library's costly dispatch for a common call.
fn contains(name: &str, is_method: bool, operands: &[Value]) -> Option<ResolveResult> {
    let ("contains", true, [Value::String(text), Value::String(part)]) = (name, is_method, operands) else {
        return None;
    };
    Some(Ok(Value::Bool(text.contains(&**part))))
}

/// Implements `sum()`. As with `+`, overflow is an error. Unlike upstream, the sum of an empty list is the integer 0,
/// which can be used with doubles and durations.
fn sum(name: &str, operands: &[Value]) -> Option<ResolveResult> {
    let ("sum", [Value::List(items)]) = (name, operands) else { return None };
    let [first @ (Value::Duration(_) | Value::Int(_) | Value::UInt(_)), rest @ ..] = &items[..] else { return None };
    Some(rest.iter().try_fold(first.clone(), |sum, item| sum + item.clone()))
}

/// Handles `indexOf` and `lastIndexOf` with an offset outside the string.
fn index_of_out_of_range(name: &str, operands: &[Value]) -> Option<ResolveResult> {
    let ("indexOf" | "lastIndexOf", [Value::String(text), Value::String(part), Value::Int(from)]) = (name, operands)
    else {
        return None;
    };
    match usize::try_from(*from) {
        _ if part.is_empty() => None,
        Ok(from) => (from >= text.chars().count()).then_some(Ok(Value::Int(-1))),
        Err(_) => Some(Err(eval_error(format!("index out of range: {from}")))),
    }
}

/// Charges extra for functions whose work is not proportional to the `weight` of their operands.
fn charge_extra_work(name: &str, operands: &[Value], weight: usize, budget: &mut Budget) -> BudgetResult {
    match (name, operands) {
        ("lists.range", [Value::Int(count), ..]) => {
            budget.spend_work(usize::try_from(*count).unwrap_or(0), ALLOCATED_ITEM)
        }
        ("distinct", [Value::List(items), ..]) => budget.spend_work(items.len(), weight / 8),
        ("sets.contains" | "sets.equivalent" | "sets.intersects", [Value::List(a), Value::List(b), ..]) => {
            budget.spend_work(a.len().min(b.len()), weight / 8)
        }
        ("contains" | "indexOf" | "lastIndexOf", [text, part, ..]) => {
            budget.spend_work(string_len(text), string_len(part) / 64)
        }
        _ => Ok(()),
    }
}

/// Reads the optional count argument. A negative count means no limit.
fn optional_limit(rest: &[Value]) -> Result<usize, ExecutionError> {
    match rest {
        [] => Ok(usize::MAX),
        [Value::Int(limit)] => Ok(usize::try_from(*limit).unwrap_or(usize::MAX)),
        _ => Err(NoSuchOverload),
    }
}

fn regex_call(name: &str, text: &str, pattern: &str, limit: usize, budget: &mut Budget) -> ResolveResult {
    budget.spend_work(text.len() + 1, pattern.len() + 1)?;
    let (pattern, compiled_bytes) = Pattern::for_rule(pattern);
    budget.spend_work(compiled_bytes / 4, 1)?;
    let pattern = pattern.map_err(eval_error)?;
    match name {
        "matches" => Ok(Value::Bool(pattern.is_match(text))),
        "find" => Ok(pattern.find_all(text, |found| found.next()).unwrap_or_default().into()),
        _ => pattern.find_all(text, |found| collect_pieces(found.take(limit), budget)),
    }
}

fn replace(text: &str, from: &str, to: &str, limit: usize, budget: &mut Budget) -> ResolveResult {
    budget.spend_work(text.len() + from.len(), WORK_PER_BYTE)?;
    budget.spend_work(text.matches(from).take(limit).count(), to.len() * WORK_PER_BYTE)?;
    Ok(text.replacen(from, to, limit).into())
}

fn split(text: &str, at: &str, limit: usize, budget: &mut Budget) -> ResolveResult {
    budget.spend_work(text.len() + at.len(), WORK_PER_BYTE)?;
    if at.is_empty() && limit > 0 {
        // An empty separator splits into characters. Rust also yields an empty string at each end.
        return collect_pieces(text.splitn(limit.saturating_add(1), at).filter(|piece| !piece.is_empty()), budget);
    }
    collect_pieces(text.splitn(limit, at), budget)
}

fn collect_pieces<'t>(pieces: impl Iterator<Item = &'t str>, budget: &mut Budget) -> ResolveResult {
    let charged = pieces.map(|piece| budget.spend_work(1, ALLOCATED_ITEM).map(|()| Value::from(piece)));
    Ok(Value::List(Arc::new(charged.collect::<Result<_, _>>()?)))
}

fn join(items: &[Value], separator: &str, budget: &mut Budget) -> ResolveResult {
    let charged = items.iter().map(|item| match item {
        Value::String(text) => {
            budget.spend_work(1 + text.len() + separator.len(), WORK_PER_BYTE).map(|()| text.as_str())
        }
        _ => Err(NoSuchOverload),
    });
    Ok(charged.collect::<Result<Vec<_>, _>>()?.join(separator).into())
}

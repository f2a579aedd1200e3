//! The runtime cost of function calls, in upstream's units.
//!
//! Where upstream's price depends on something unknown at run time, the lower price applies, so that an expression
//! within upstream's limit is within ours.
//!
//! `transformList`, `transformMapEntry`, `sortBy`, format validation and some overloaded functions can cost less than
//! upstream.

use kube_cel::cel::Value;
use kube_cel::cel::common::ast::operators as op;

use super::macros::SORTED;
use super::values::as_optional;

/// The cost of building a list that is not constant.
pub(super) const LIST_COST: usize = 10;
/// The cost of building a map that is not constant.
pub(super) const MAP_COST: usize = 30;
/// The cost of an authorization check. An expression's cost limit allows two.
const AUTHORIZATION_CHECK: usize = 350_000;

/// Returns whether upstream evaluates this function at compile time if its argument is constant.
pub(super) fn is_conversion(name: &str) -> bool {
    matches!(name, "bool" | "bytes" | "double" | "duration" | "dyn" | "int" | "string" | "timestamp" | "type" | "uint")
}

/// Returns the cost of a call, without that of its operands. A method's receiver is the first operand.
///
/// `is_typed` is false if operands can be `dyn`. Upstream then charges 1 for an overloaded function.
pub(super) fn call_cost(
    name: &str,
    is_method: bool,
    is_typed: bool,
    operands: &[Value],
    result: Option<&Value>,
) -> usize {
    // The size of a failed call's operands may not have been charged, so measuring them could take unbounded time.
    let Some(result) = result else { return 1 };
    let search = |text: &Value, pattern: &Value| scan(size(text) + 1).saturating_mul(size(pattern).div_ceil(4));
    match (name, operands) {
        (op::EQUALS | op::NOT_EQUALS, [a, b]) => scan(smaller_size(a, b)),
        (op::LESS | op::LESS_EQUALS | op::GREATER | op::GREATER_EQUALS, [a, b]) if is_typed => scan(smaller_size(a, b)),
        (op::ADD, [a @ (Value::String(_) | Value::Bytes(_)), b]) if is_typed => scan(size(a) + size(b)),
        (op::IN, [_, Value::List(items)]) if is_typed => items.len(),
        ("bytes", [text @ Value::String(_)]) | ("string", [text @ Value::Bytes(_)]) if is_typed => scan(size(text)),
        ("check", _) => AUTHORIZATION_CHECK,
        ("contains", [text, part]) => scan(size(text)).saturating_mul(scan(size(part))),
        ("matches" | "find" | "findAll", [text, pattern, ..]) if is_method => search(text, pattern),
        ("startsWith" | "endsWith" | "format" | "strings.quote" | "jsonpatch.escapeKey", [text, ..])
        | ("lowerAscii" | "upperAscii" | "substring" | "trim" | "url", [text, ..])
        | ("ip" | "isIP" | "cidr" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver", [text, ..])
        | ("containsIP" | "containsCIDR" | "validate" | "fieldSelector" | "labelSelector", [_, text]) => {
            scan(size(text))
        }
        ("replace" | "split" | "ip.isCanonical", [text, ..]) => scan(2 * size(text)),
        ("join", _) => scan(2 * size(result)),
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", [of, ..]) => traversal(of),
        ("sets.contains" | "sets.intersects", [a, b]) => 1 + size(a) * size(b),
        ("sets.equivalent", [a, b]) => 1 + 2 * size(a) * size(b),
        ("slice" | "reverse" | "lists.range", _) => 1 + LIST_COST + size(result),
        ("flatten", [list]) => 1 + LIST_COST + size(list),
        ("distinct", [Value::List(items)]) => pairwise_compare_cost(items),
        ("sort" | SORTED, [.., Value::List(keys)]) if is_typed => pairwise_compare_cost(keys),
        // The helper functions of our macro expansions cost nothing.
        _ if name.starts_with('@') && name != op::IN => 0,
        _ => 1,
    }
}

fn scan(size: usize) -> usize {
    size.div_ceil(10)
}

fn pairwise_compare_cost(items: &[Value]) -> usize {
    let pairs = items.len() * items.len();
    let text = if matches!(items.first(), Some(Value::String(_) | Value::Bytes(_))) { pairs / 10 } else { 0 };
    1 + LIST_COST + 2 * pairs + text
}

fn size(value: &Value) -> usize {
    size_up_to(value, usize::MAX)
}

fn size_up_to(value: &Value, limit: usize) -> usize {
    match unwrap_optional(value) {
        Value::String(text) if text.len() <= limit => text.chars().count(),
        Value::String(text) => text.chars().take(limit).count(),
        other => length(other).min(limit),
    }
}

/// Reads no more of a long string than the other value's length.
fn smaller_size(a: &Value, b: &Value) -> usize {
    size_up_to(a, size_up_to(b, length(unwrap_optional(a))))
}

fn length(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::List(items) => items.len(),
        Value::Map(members) => members.map.len(),
        _ => 1,
    }
}

fn unwrap_optional(value: &Value) -> &Value {
    as_optional(value).and_then(|optional| optional.value()).unwrap_or(value)
}

fn traversal(value: &Value) -> usize {
    match value {
        Value::String(_) | Value::Bytes(_) => length(value) / 10,
        Value::List(items) => items.iter().map(traversal).sum(),
        Value::Map(members) => members.map.iter().map(|(key, member)| traversal(&key.into()) + traversal(member)).sum(),
        _ => 1,
    }
}

//! List functions that return items of their input. The library would copy the items, and a copy loses its entry in
//! `SchemaHints`: escaped fields would not be found, and sets would become ordered.

use std::sync::Arc;

use kube_cel::cel::Value;

/// Returns `None` for other functions and for invalid arguments, which the library then reports.
pub(super) fn call(name: &str, operands: &[Value]) -> Option<Value> {
    let [Value::List(items), rest @ ..] = operands else { return None };
    let count = |number: &i64| usize::try_from(*number).ok();
    let made: Vec<Value> = match (name, rest) {
        ("reverse", []) => items.iter().rev().cloned().collect(),
        ("slice", [Value::Int(from), Value::Int(to)]) => items.get(count(from)?..count(to)?)?.to_vec(),
        ("flatten", []) => flattened(items, 1),
        ("flatten", [Value::Int(depth)]) => flattened(items, count(depth)?),
        ("distinct", []) => distinct(items),
        _ => return None,
    };
    Some(Value::List(Arc::new(made)))
}

fn flattened(items: &[Value], depth: usize) -> Vec<Value> {
    let mut all = Vec::new();
    for item in items {
        match item {
            Value::List(inner) if depth > 0 => all.extend(flattened(inner, depth - 1)),
            _ => all.push(item.clone()),
        }
    }
    all
}

fn distinct(items: &[Value]) -> Vec<Value> {
    let mut all = Vec::new();
    for item in items {
        if !all.contains(item) {
            all.push(item.clone());
        }
    }
    all
}

//! What operators make of their operands, and how fields, keys and items are found.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use kube_cel::cel::ExecutionError::{self, NoSuchOverload};
use kube_cel::cel::common::ast::operators as op;
use kube_cel::cel::objects::{KeyRef, Map, Opaque};
use kube_cel::cel::{ResolveResult, Value};

use super::budget::{BYTE, Budget, STEP};
use super::values::{as_optional, fault, optional};
use super::{Variables, unescaped};

type Found = Result<Option<Value>, ExecutionError>;
type Answer = Result<bool, ExecutionError>;

/// In the place of a policy's variable that could not be made. Any way of asking for it fails, `has()` too: were it
/// merely absent, a policy would let through what it could not judge.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failed(pub String);

impl Opaque for Failed {
    fn runtime_type_name(&self) -> &str {
        "error"
    }
}

pub(super) fn is_one(name: &str) -> bool {
    name.starts_with(['_', '!', '-']) || name == op::IN
}

pub(super) struct Operators<'a> {
    pub with: &'a Variables,
    pub budget: &'a mut Budget,
}

impl Operators<'_> {
    pub fn apply(&mut self, name: &str, operands: &[Value]) -> ResolveResult {
        match (name, operands) {
            (op::EQUALS, [a, b]) => self.equal(a, b).map(Value::Bool),
            (op::NOT_EQUALS, [a, b]) => self.equal(a, b).map(|equal| Value::Bool(!equal)),
            (op::LOGICAL_NOT, [Value::Bool(a)]) => Ok(Value::Bool(!a)),
            (op::NEGATE, [Value::Float(a)]) => Ok(Value::Float(-a)),
            (op::NEGATE, [a]) => Value::Int(0) - a.clone(),
            (op::IN, [a, Value::List(items)]) => self.is_among(a, items.iter()).map(Value::Bool),
            (op::ADD, [Value::List(a), Value::List(b)]) => {
                self.budget.spend(a.len() + b.len(), STEP)?;
                Ok(Value::List(Arc::new([&a[..], &b[..]].concat())))
            }
            (_, [a, b]) => self.budget.spend(bytes(a) + bytes(b), BYTE).and_then(|()| binary(name, a, b)),
            _ => Err(NoSuchOverload),
        }
    }

    fn is_among<'v>(&mut self, wanted: &Value, items: impl Iterator<Item = &'v Value>) -> Answer {
        Ok(!all(items, |item| Ok(!self.equal(wanted, item)?))?)
    }

    fn equal(&mut self, a: &Value, b: &Value) -> Answer {
        self.budget.spend(1, STEP / 4 + bytes(a).min(bytes(b)))?;
        match (a, b) {
            (Value::List(a), Value::List(b)) if a.len() != b.len() => Ok(false),
            (Value::List(a), Value::List(b)) if self.with.is_unordered(a) => {
                Ok(self.is_subset(a, b)? && self.is_subset(b, a)?)
            }
            (Value::List(a), Value::List(b)) => all(a.iter().zip(b.iter()), |(a, b)| self.equal(a, b)),
            (Value::Map(a), Value::Map(b)) if a.map.len() != b.map.len() => Ok(false),
            (Value::Map(a), Value::Map(b)) => all(a.map.iter(), |(key, a)| {
                self.budget.spend(bytes(&key.into()), 1)?;
                b.get(key).map_or(Ok(false), |b| self.equal(a, b))
            }),
            _ => match [a, b].map(|side| as_optional(side)?.value()) {
                [Some(a), Some(b)] => self.equal(a, b),
                _ => Ok(a == b),
            },
        }
    }

    fn is_subset(&mut self, a: &[Value], b: &[Value]) -> Answer {
        b.iter().chain(a).try_for_each(|item| self.budget.weigh(item))?;
        let mut alike: HashMap<u64, Vec<&Value>> = HashMap::new();
        b.iter().for_each(|item| alike.entry(digest(item)).or_default().push(item));
        all(a.iter(), |item| self.is_among(item, alike.get(&digest(item)).into_iter().flatten().copied()))
    }
}

fn all<T>(items: impl Iterator<Item = T>, holds: impl FnMut(T) -> Answer) -> Answer {
    items.map(holds).find(|answer| *answer != Ok(true)).unwrap_or(Ok(true))
}

/// The same for equal values, in whatever order their parts are.
fn digest(value: &Value) -> u64 {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    match value {
        Value::String(text) => hasher.hash_one(text),
        Value::Int(number) => hasher.hash_one(*number),
        Value::UInt(number) => hasher.hash_one(*number as i64),
        Value::Float(number) => hasher.hash_one(*number as i64),
        Value::List(items) => items.iter().map(digest).fold(0, u64::wrapping_add),
        Value::Map(members) => members.map.values().map(digest).fold(0, u64::wrapping_add),
        _ => 0,
    }
}

/// The length of a text; nothing for other values.
pub(super) fn bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        _ => 0,
    }
}

fn binary(name: &str, a: &Value, b: &Value) -> ResolveResult {
    match (name, a, b) {
        (op::LESS, ..) => ordered(a, b, Ordering::is_lt),
        (op::LESS_EQUALS, ..) => ordered(a, b, Ordering::is_le),
        (op::GREATER, ..) => ordered(a, b, Ordering::is_gt),
        (op::GREATER_EQUALS, ..) => ordered(a, b, Ordering::is_ge),
        (op::ADD, Value::Bytes(a), Value::Bytes(b)) => Ok([&a[..], &b[..]].concat().into()),
        (op::ADD, ..) => a.clone() + b.clone(),
        (op::SUBSTRACT, ..) => a.clone() - b.clone(),
        (op::MULTIPLY, ..) => a.clone() * b.clone(),
        (op::DIVIDE, ..) => a.clone() / b.clone(),
        (op::MODULO, ..) => a.clone() % b.clone(),
        (op::IN, _, Value::Map(_)) => Ok(Value::Bool(find(b, key(a)?)?.is_some())),
        (op::INDEX, ..) if as_optional(a).is_none() => find(a, key(b)?)?.ok_or_else(|| missing(a, b)),
        (op::INDEX | op::OPT_INDEX, ..) => find(a, key(b)?).map(optional),
        (op::OPT_SELECT, _, Value::String(name)) => field(a, name).map(optional),
        _ => Err(NoSuchOverload),
    }
}

fn ordered(a: &Value, b: &Value, is: fn(Ordering) -> bool) -> ResolveResult {
    let order = match (a, b) {
        (Value::Bytes(a), Value::Bytes(b)) => Some(a.cmp(b)),
        (Value::Null, _) => None,
        _ => a.partial_cmp(b),
    };
    order.map(|order| Value::Bool(is(order))).ok_or(NoSuchOverload)
}

/// `of.name`, or with `test`, `has(of.name)`. The field of an optional is optional.
pub(super) fn select(of: &Value, name: &str, test: bool) -> ResolveResult {
    match field(of, name)? {
        found if test => Ok(Value::Bool(found.is_some())),
        found if as_optional(of).is_some() => Ok(optional(found)),
        found => found.ok_or_else(|| ExecutionError::no_such_key(name)),
    }
}

/// An object's fields are escaped and a map's keys are not, but both are maps here.
fn field(of: &Value, name: &str) -> Found {
    match find(of, KeyRef::String(name))? {
        None if name.contains("__") => find(of, KeyRef::String(&unescaped(name))),
        found => Ok(found),
    }
}

fn key(value: &Value) -> Result<KeyRef<'_>, ExecutionError> {
    KeyRef::try_from(value).map_err(|_| NoSuchOverload)
}

/// In null, as in any scalar, nothing is found.
fn find(of: &Value, key: KeyRef<'_>) -> Found {
    let item = |items: &[Value], at: Option<usize>| Ok(at.and_then(|at| items.get(at)).cloned());
    match (of, key) {
        (Value::Map(members), _) => member(members, key),
        (Value::List(items), KeyRef::Int(at)) => item(items, at.try_into().ok()),
        (Value::List(items), KeyRef::Uint(at)) => item(items, at.try_into().ok()),
        (Value::List(_), _) => Err(NoSuchOverload),
        _ => as_optional(of).and_then(|of| of.value()).map_or(Ok(None), |of| find(of, key)),
    }
}

fn member(members: &Map, key: KeyRef<'_>) -> Found {
    let found = members.get(&key);
    if let Some(Value::Opaque(opaque)) = found
        && let Some(Failed(why)) = opaque.downcast_ref()
    {
        return Err(fault(why));
    }
    Ok(found.cloned())
}

fn missing(of: &Value, key: &Value) -> ExecutionError {
    match (of, key) {
        (Value::List(_), Value::Int(at)) => fault(format!("index out of bounds: {at}")),
        (_, Value::Int(key)) => ExecutionError::no_such_key(&key.to_string()),
        (_, Value::String(key)) => ExecutionError::NoSuchKey(key.clone()),
        _ => fault("no such key"),
    }
}

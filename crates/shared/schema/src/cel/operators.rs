//! Evaluates operators, field selection and indexing.
//!
//! Unlike upstream, sums and differences of durations can exceed 292 years.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use kube_cel::cel::ExecutionError::{self, NoSuchOverload};
use kube_cel::cel::common::ast::operators as op;
use kube_cel::cel::objects::KeyRef;
use kube_cel::cel::{ResolveResult, Value};

use super::budget::{Budget, WORK_PER_BYTE, WORK_PER_STEP};
use super::lazy::Visible;
use super::values::{as_optional, eval_error, optional};
use super::{Variables, unescaped};

type LookupResult = Result<Option<Value>, ExecutionError>;
/// Values with their positions in a list, by digest.
type Index = HashMap<u64, Vec<(Value, usize)>>;
type BoolResult = Result<bool, ExecutionError>;

pub(super) fn is_operator(name: &str) -> bool {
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
            (op::IN, [a, Value::List(items)]) => self.is_in(a, items.iter()).map(Value::Bool),
            (op::ADD, [Value::List(a), Value::List(b)]) => {
                self.budget.spend_work(a.len() + b.len(), WORK_PER_STEP)?;
                match self.with.shapes.keys_of(a) {
                    Some(keys) => Ok(self.with.shapes.unordered_list(self.union(a, b, &keys)?, keys)),
                    None => Ok(Value::List(Arc::new([&a[..], &b[..]].concat()))),
                }
            }
            (_, [a, b]) => self
                .budget
                .spend_work(string_len(a) + string_len(b), WORK_PER_BYTE)
                .and_then(|()| self.apply_binary_operator(name, a, b)),
            _ => Err(NoSuchOverload),
        }
    }

    fn is_in<'v>(&mut self, wanted: &Value, items: impl Iterator<Item = &'v Value>) -> BoolResult {
        Ok(!all(items, |item| Ok(!self.equal(wanted, item)?))?)
    }

    fn equal(&mut self, a: &Value, b: &Value) -> BoolResult {
        self.budget.spend_work(1, WORK_PER_STEP / 4 + string_len(a).min(string_len(b)))?;
        match (a, b) {
            (Value::List(a), Value::List(b)) if a.len() != b.len() => Ok(false),
            (Value::List(a), Value::List(b)) if self.with.shapes.keys_of(a).is_some() => self.has_all(a, b),
            (Value::List(a), Value::List(b)) => all(a.iter().zip(b.iter()), |(a, b)| self.equal(a, b)),
            (Value::Map(a), Value::Map(b)) if a.map.len() != b.map.len() => Ok(false),
            (Value::Map(a), Value::Map(b)) => all(a.map.iter(), |(key, a)| {
                self.budget.spend_work(string_len(&key.into()), 1)?;
                b.get(key).map_or(Ok(false), |b| self.equal(a, b))
            }),
            _ => match [a, b].map(|side| as_optional(side)?.value()) {
                [Some(a), Some(b)] => self.equal(a, b),
                _ => Ok(a == b
                    || zero_of_same_type(a, b).as_ref() == Some(b)
                    || zero_of_same_type(b, a).as_ref() == Some(a)),
            },
        }
    }

    /// Whether each item of `b` equals another item of `a`. Those of `a` stay on the left of `==`, as only that side may
    /// be unordered.
    fn has_all(&mut self, a: &[Value], b: &[Value]) -> BoolResult {
        b.iter().chain(a).try_for_each(|item| self.budget.spend_by_size(item))?;
        let mut index = Index::new();
        a.iter().enumerate().for_each(|(at, item)| index.entry(digest(item)).or_default().push((item.clone(), at)));
        all(b.iter(), |item| {
            let found = self.position(&index, item)?;
            index.entry(digest(item)).or_default().retain(|(_, at)| Some(*at) != found);
            Ok(found.is_some())
        })
    }

    /// Merges two unordered lists. An item of `b` replaces the item of `a` with the same keys, or else is appended.
    fn union(&mut self, a: &[Value], b: &[Value], keys: &[String]) -> Result<Vec<Value>, ExecutionError> {
        self.budget.spend_work(8, WORK_PER_STEP)?;
        let (mut items, mut index) = (Vec::new(), Index::new());
        for item in a.iter().chain(b) {
            let key = |name: &String| self.find(item, KeyRef::String(name)).ok().flatten().unwrap_or(Value::Null);
            let identity = if keys.is_empty() { item.clone() } else { keys.iter().map(key).collect::<Vec<_>>().into() };
            self.budget.spend_by_size(&identity)?;
            if let Some(at) = self.position(&index, &identity)? {
                items[at] = item.clone();
            } else {
                index.entry(digest(&identity)).or_default().push((identity, items.len()));
                items.push(item.clone());
            }
        }
        Ok(items)
    }

    fn position(&mut self, index: &Index, wanted: &Value) -> Result<Option<usize>, ExecutionError> {
        for (known, at) in index.get(&digest(wanted)).into_iter().flatten() {
            if self.equal(known, wanted)? {
                return Ok(Some(*at));
            }
        }
        Ok(None)
    }

    fn apply_binary_operator(&self, name: &str, a: &Value, b: &Value) -> ResolveResult {
        match (name, b) {
            (op::IN, Value::Map(_) | Value::Opaque(_)) if as_optional(b).is_none() => {
                // A value that cannot be a map key is not in the map.
                Ok(Value::Bool(key(a).map_or(Ok(None), |key| self.find(b, key))?.is_some()))
            }
            (op::INDEX, _) if as_optional(a).is_none() => self.find(a, key(b)?)?.ok_or_else(|| missing_key_error(a, b)),
            (op::INDEX | op::OPT_INDEX | op::OPT_SELECT, _) => self.find(a, key(b)?).map(optional),
            _ => binary(name, a, b),
        }
    }

    /// `of.name`, or with `test`, `has(of.name)`. The field of an optional is optional.
    pub fn select(&self, of: &Value, name: &str, test: bool) -> ResolveResult {
        match self.find(of, KeyRef::String(name))? {
            found if test => Ok(Value::Bool(found.is_some())),
            found if as_optional(of).is_some() => Ok(optional(found)),
            found => found.ok_or_else(|| ExecutionError::no_such_key(name)),
        }
    }

    /// Looks up a key or index. Null and other scalars contain nothing.
    fn find(&self, of: &Value, key: KeyRef<'_>) -> LookupResult {
        let item = |items: &[Value], at: Option<usize>| Ok(at.and_then(|at| items.get(at)).cloned());
        match (of, key) {
            (Value::Map(fields), KeyRef::String(name)) if name.contains("__") && self.with.shapes.is_object(fields) => {
                Ok(fields.get(&KeyRef::String(&unescaped(name))).cloned())
            }
            (Value::Map(members), _) => Ok(members.get(&key).cloned()),
            (Value::List(items), KeyRef::Int(at)) => item(items, at.try_into().ok()),
            (Value::List(items), KeyRef::Uint(at)) => item(items, at.try_into().ok()),
            (Value::List(_), _) => Err(NoSuchOverload),
            (Value::Opaque(opaque), KeyRef::String(name)) if as_optional(of).is_none() => {
                opaque.downcast_ref::<Visible>().map_or(Ok(None), |seen| self.with.lazy.get(name, *seen, self.with))
            }
            _ => as_optional(of).and_then(|of| of.value()).map_or(Ok(None), |of| self.find(of, key)),
        }
    }
}

fn all<T>(items: impl Iterator<Item = T>, holds: impl FnMut(T) -> BoolResult) -> BoolResult {
    items.map(holds).find(|answer| *answer != Ok(true)).unwrap_or(Ok(true))
}

/// Returns a hash that does not depend on the order of items or entries.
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

/// Returns the length of a string, or zero for other values.
pub(super) fn string_len(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        _ => 0,
    }
}

fn binary(name: &str, a: &Value, b: &Value) -> ResolveResult {
    let zeros = (zero_of_same_type(a, b), zero_of_same_type(b, a));
    let (a, b) = (zeros.0.as_ref().unwrap_or(a), zeros.1.as_ref().unwrap_or(b));
    match (name, a, b) {
        (op::LESS, ..) => compare_order(a, b, Ordering::is_lt),
        (op::LESS_EQUALS, ..) => compare_order(a, b, Ordering::is_le),
        (op::GREATER, ..) => compare_order(a, b, Ordering::is_gt),
        (op::GREATER_EQUALS, ..) => compare_order(a, b, Ordering::is_ge),
        (op::ADD, Value::Bytes(a), Value::Bytes(b)) => Ok([&a[..], &b[..]].concat().into()),
        (op::ADD, ..) => a.clone() + b.clone(),
        (op::SUBSTRACT, ..) => a.clone() - b.clone(),
        (op::MULTIPLY, ..) => a.clone() * b.clone(),
        (op::DIVIDE, ..) => a.clone() / b.clone(),
        (op::MODULO, ..) => a.clone() % b.clone(),
        _ => Err(NoSuchOverload),
    }
}

/// Converts the integer 0 to the type of `other`. An empty list sums to 0, because its item type is unknown at run
/// time.
fn zero_of_same_type(zero: &Value, other: &Value) -> Option<Value> {
    match (zero, other) {
        (Value::Int(0), Value::Float(_)) => Some(Value::Float(0.0)),
        (Value::Int(0), Value::UInt(_) | Value::Duration(_)) => (other.clone() - other.clone()).ok(),
        _ => None,
    }
}

fn compare_order(a: &Value, b: &Value, is: fn(Ordering) -> bool) -> ResolveResult {
    let order = match (a, b) {
        (Value::Bytes(a), Value::Bytes(b)) => Some(a.cmp(b)),
        (Value::Null, _) => None,
        _ => a.partial_cmp(b),
    };
    order.map(|order| Value::Bool(is(order))).ok_or(NoSuchOverload)
}

fn key(value: &Value) -> Result<KeyRef<'_>, ExecutionError> {
    match value {
        Value::Float(number) if number.fract() == 0.0 => Ok(KeyRef::Int(*number as i64)),
        _ => KeyRef::try_from(value).map_err(|_| NoSuchOverload),
    }
}

fn missing_key_error(of: &Value, key: &Value) -> ExecutionError {
    match (of, key) {
        (Value::List(_), Value::Int(at)) => eval_error(format!("index out of bounds: {at}")),
        (_, Value::Int(key)) => ExecutionError::no_such_key(&key.to_string()),
        (_, Value::String(key)) => ExecutionError::NoSuchKey(key.clone()),
        _ => eval_error("no such key"),
    }
}

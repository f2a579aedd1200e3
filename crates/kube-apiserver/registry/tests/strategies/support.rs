//! Helpers that run a strategy and check its result.

use api::ErrorList;
use features::Features;
use registry::{Checked, Context, Decoded, Erased};
use serde_json::{Error, Map, Value};

/// Runs each step of a strategy on its own, without the typed objects of an earlier step.
#[derive(Clone, Copy)]
pub struct Rules(pub &'static dyn Erased);

impl std::ops::Deref for Rules {
    type Target = dyn Erased;

    fn deref(&self) -> &Self::Target {
        self.0
    }
}

impl Rules {
    pub fn find(features: Features, group: &str, version: &str, kind: &str) -> Option<Self> {
        registry::strategy_for(features, group, version, kind).map(Self)
    }

    pub fn prepare_create(self, object: &mut Value, ctx: &Context) -> Result<(), Error> {
        self.0.prepare_create(object, ctx, &mut Decoded::default())
    }

    pub fn prepare_update(self, new: &mut Value, old: &Value, ctx: &Context) -> Result<(), Error> {
        self.0.prepare_update(new, old, ctx, &mut Decoded::default())
    }

    pub fn check(self, new: &Value, old: Option<&Value>, ctx: &Context) -> Result<Checked, Error> {
        self.0.check(new, old, ctx, &mut Decoded::default())
    }

    pub fn validate_create(self, object: &Value, ctx: &Context) -> Result<ErrorList, Error> {
        Ok(self.check(object, None, ctx)?.0)
    }

    pub fn validate_update(self, new: &Value, old: &Value, ctx: &Context) -> Result<ErrorList, Error> {
        Ok(self.check(new, Some(old), ctx)?.0)
    }
}

pub fn context() -> Context {
    Context {
        now: "2026-01-02T03:04:05Z".parse().expect("a time"),
        namespace: "default".to_owned(),
        status: false,
        approval: false,
    }
}

fn status_context() -> Context {
    Context { status: true, ..context() }
}

pub fn approval_context() -> Context {
    Context { approval: true, ..status_context() }
}

/// Returns the strategy of a kind, preferring the core group if several have that name.
pub fn rules(kind: &str) -> Rules {
    rules_of(registry::TABLE.iter().find(|row| row.kind == kind).expect("the kind has a row"))
}

pub fn rules_of(row: &registry::Row) -> Rules {
    Rules::find(Features::DEFAULT, row.group, row.version, row.kind).expect("the table finds its own rows")
}

/// The object with one field, named by its JSON pointer, set; `null` takes it away.
pub fn with(mut object: Value, pointer: &str, value: Value) -> Value {
    let (parents, last) = pointer.rsplit_once('/').expect("a pointer starts with a slash");
    let mut place = &mut object;
    for part in parents.split('/').skip(1) {
        place = match place {
            Value::Array(items) => &mut items[part.parse::<usize>().expect("an index")],
            _ => into_map(place).entry(part).or_insert(Value::Null),
        };
    }
    match place {
        Value::Array(items) => match last.parse::<usize>() {
            Ok(index) => items[index] = value,
            Err(_) => items.push(value),
        },
        _ if value.is_null() => {
            into_map(place).remove(last);
        }
        _ => {
            into_map(place).insert(last.to_owned(), value);
        }
    }
    object
}

fn into_map(place: &mut Value) -> &mut Map<String, Value> {
    if place.is_null() {
        *place = Value::Object(Map::new());
    }
    place.as_object_mut().expect("an object on the way")
}

pub fn defaulted(kind: &str, mut object: Value) -> Value {
    rules(kind).default(&mut object).expect("decodes");
    object
}

/// Returns the object as the server would hold it just before the write.
pub fn prepared(kind: &str, object: Value) -> Value {
    let mut object = defaulted(kind, object);
    rules(kind).prepare_create(&mut object, &context()).expect("decodes");
    object
}

/// Checks the errors of a create. `expected` is empty for success.
pub fn check(kind: &str, object: Value, expected: &str) {
    let object = prepared(kind, object);
    let errors = rules(kind).validate_create(&object, &context()).expect("decodes");
    let found = if errors.is_empty() { String::new() } else { errors.to_string() };
    assert_eq!(found, expected, "{object:#}");
}

/// Checks the errors of an update.
pub fn check_update(kind: &str, old: Value, new: Value, expected: &str) {
    refused(kind, old, new, &context(), expected);
}

/// Checks the errors of a write to `/status`.
pub fn check_status(kind: &str, old: Value, new: Value, expected: &str) {
    refused(kind, old, new, &status_context(), expected);
}

pub fn refused(kind: &str, old: Value, new: Value, ctx: &Context, expected: &str) {
    let (old, mut new) = (prepared(kind, old), defaulted(kind, new));
    rules(kind).prepare_update(&mut new, &old, ctx).expect("decodes");
    let errors = rules(kind).validate_update(&new, &old, ctx).expect("decodes");
    let found = if errors.is_empty() { String::new() } else { errors.to_string() };
    // Diffs have their own tests.
    assert_eq!(found.split("\n@@").next(), Some(expected));
}

/// Returns the new object after the strategy has restored the fields that the write may not change.
pub fn updated(kind: &str, old: &Value, new: Value, status: bool) -> Value {
    let mut new = defaulted(kind, new);
    let ctx = if status { status_context() } else { context() };
    rules(kind).prepare_update(&mut new, old, &ctx).expect("decodes");
    new
}

pub fn check_warnings(kind: &str, object: Value, expected: &[&str]) {
    assert_eq!(rules(kind).warnings(&defaulted(kind, object)).expect("decodes"), expected);
}

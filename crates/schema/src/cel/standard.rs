//! Functions of CEL's standard library that the evaluator does not have, or has otherwise: lengths are those of letters,
//! times are of a zone, and every value can be asked for its type.

use std::sync::{Arc, OnceLock};

use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, Zoned};
use kube_cel::KubeCelExt as _;
use kube_cel::cel::common::ast::{CallExpr, Expr, IdedExpr};
use kube_cel::cel::extractors::{Arguments, This};
use kube_cel::cel::objects::{Key, Opaque};
use kube_cel::cel::{Context, ExecutionError, ResolveResult, Value};

use crate::re2::Pattern;

const DURATION: &str = "google.protobuf.Duration";
const TIMESTAMP: &str = "google.protobuf.Timestamp";
/// What `type()` can be compared with.
const TYPES: [&str; 15] = [
    "bool",
    "bytes",
    "double",
    "int",
    "list",
    "map",
    "null_type",
    "string",
    "type",
    "uint",
    "optional_type",
    "net.IP",
    "net.CIDR",
    DURATION,
    TIMESTAMP,
];
/// The items of a list by number, or the members of a map by key.
pub(super) const KEYS: &str = "@keys";

#[derive(Debug, PartialEq, Eq)]
struct Type(String);

impl Opaque for Type {
    fn runtime_type_name(&self) -> &str {
        "type"
    }
}

pub(super) fn is_type(name: &str) -> bool {
    TYPES.contains(&name)
}

fn type_named(name: &str) -> Value {
    Value::Opaque(Arc::new(Type(name.to_owned())))
}

fn type_of(value: &Value) -> &str {
    match value {
        Value::Bool(_) => "bool",
        Value::Bytes(_) => "bytes",
        Value::Float(_) => "double",
        Value::Int(_) => "int",
        Value::List(_) => "list",
        Value::Map(_) => "map",
        Value::Null => "null_type",
        Value::String(_) => "string",
        Value::UInt(_) => "uint",
        Value::Timestamp(_) => TIMESTAMP,
        Value::Duration(_) => DURATION,
        Value::Opaque(opaque) => opaque.runtime_type_name(),
        Value::Function(..) => "function",
    }
}

pub(super) fn register(context: &mut Context<'_>) {
    for name in TYPES {
        context.add_variable_from_value(name, type_named(name));
    }
    context.add_function("type", |value: Value| -> ResolveResult { Ok(type_named(type_of(&value))) });
    context.add_function("dyn", |value: Value| -> ResolveResult { Ok(value) });
    context.add_function("bool", |value: Value| -> ResolveResult { to_bool(&value) });
    context.add_function("size", |This(value): This<Value>| -> ResolveResult { size(&value) });
    context.add_function("string", |value: Value| -> ResolveResult { to_string(value) });
    context.add_function("int", |value: Value| -> ResolveResult { to_int(value) });
    context.add_function("timestamp", |value: Value| -> ResolveResult { to_timestamp(value) });
    context.add_function("duration", |value: Value| -> ResolveResult {
        if matches!(value, Value::Duration(_)) { Ok(value) } else { evaluators_own("duration", value) }
    });
    context.add_function("matches", |This(text): This<Arc<String>>, pattern: Arc<String>| -> ResolveResult {
        let pattern = Pattern::new(&pattern).map_err(|error| ExecutionError::function_error("matches", error))?;
        Ok(Value::Bool(pattern.is_match(&text)))
    });
    context.add_function(KEYS, |value: Value| -> ResolveResult { keys(&value) });
    part(context, "getFullYear", |time| time.year().into());
    part(context, "getMonth", |time| i64::from(time.month()) - 1);
    part(context, "getDayOfYear", |time| i64::from(time.day_of_year()) - 1);
    part(context, "getDayOfMonth", |time| i64::from(time.day()) - 1);
    part(context, "getDate", |time| time.day().into());
    part(context, "getDayOfWeek", |time| time.weekday().to_sunday_zero_offset().into());
    part(context, "getHours", |time| time.hour().into());
    part(context, "getMinutes", |time| time.minute().into());
    part(context, "getSeconds", |time| time.second().into());
    part(context, "getMilliseconds", |time| time.millisecond().into());
}

/// A part of a time, in UTC or in the zone that is asked for; or the whole of a duration in that unit.
fn part(context: &mut Context<'_>, name: &'static str, of: fn(&Zoned) -> i64) {
    context.add_function(name, move |This(this): This<Value>, Arguments(args): Arguments| -> ResolveResult {
        let failed = |why: &str| ExecutionError::function_error(name, why);
        let number = match (&this, &args[..]) {
            (Value::Duration(length), []) => match name {
                "getHours" => length.num_hours(),
                "getMinutes" => length.num_minutes(),
                "getSeconds" => length.num_seconds(),
                "getMilliseconds" => length.num_milliseconds(),
                _ => return Err(ExecutionError::NoSuchOverload),
            },
            (Value::Timestamp(_), []) => of(&instant(&this)?.to_zoned(TimeZone::UTC)),
            (Value::Timestamp(_), [Value::String(zone)]) => {
                let zone = time_zone(zone).ok_or_else(|| failed(&format!("unknown time zone {zone}")))?;
                of(&instant(&this)?.to_zoned(zone))
            }
            _ => return Err(ExecutionError::NoSuchOverload),
        };
        Ok(Value::Int(number))
    });
}

fn instant(value: &Value) -> Result<Timestamp, ExecutionError> {
    let Value::Timestamp(time) = value else { return Err(ExecutionError::NoSuchOverload) };
    let nanoseconds = i32::try_from(time.timestamp_subsec_nanos()).unwrap_or_default();
    Timestamp::new(time.timestamp(), nanoseconds)
        .map_err(|_| ExecutionError::function_error("timestamp", "out of range"))
}

/// `America/New_York`, `-05:00` or `05:00`
fn time_zone(name: &str) -> Option<TimeZone> {
    let Some((hours, minutes)) = name.split_once(':') else {
        return if name.is_empty() { Some(TimeZone::UTC) } else { TimeZone::get(name).ok() };
    };
    let (hours, minutes): (i32, i32) = (hours.parse().ok()?, minutes.parse().ok()?);
    let minutes = if name.starts_with('-') { -minutes } else { minutes };
    Some(TimeZone::fixed(Offset::from_seconds(hours * 3600 + minutes * 60).ok()?))
}

fn size(value: &Value) -> ResolveResult {
    let size = match value {
        Value::String(text) => text.chars().count(),
        Value::Bytes(bytes) => bytes.len(),
        Value::List(items) => items.len(),
        Value::Map(members) => members.map.len(),
        _ => return Err(ExecutionError::NoSuchOverload),
    };
    Ok(Value::Int(i64::try_from(size).unwrap_or(i64::MAX)))
}

fn keys(value: &Value) -> ResolveResult {
    let all: Vec<Value> = match value {
        Value::List(items) => (0..items.len()).map(|at| Value::Int(i64::try_from(at).unwrap_or(i64::MAX))).collect(),
        Value::Map(members) => members.map.keys().map(key).collect(),
        _ => return Err(ExecutionError::NoSuchOverload),
    };
    Ok(Value::List(Arc::new(all)))
}

fn key(key: &Key) -> Value {
    match key {
        Key::Int(number) => Value::Int(*number),
        Key::Uint(number) => Value::UInt(*number),
        Key::Bool(value) => Value::Bool(*value),
        Key::String(text) => Value::String(text.clone()),
    }
}

fn to_bool(value: &Value) -> ResolveResult {
    match value {
        Value::Bool(_) => Ok(value.clone()),
        Value::String(text) => match text.as_str() {
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(Value::Bool(false)),
            _ => Err(ExecutionError::function_error("bool", "type conversion error from 'string' to 'bool'")),
        },
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

fn to_string(value: Value) -> ResolveResult {
    let text = match &value {
        Value::Bool(value) => value.to_string(),
        Value::Timestamp(_) => instant(&value)?.to_string(),
        Value::Duration(length) => {
            let whole = length.num_seconds();
            let rest = f64::from(length.subsec_nanos()) / 1e9;
            format!("{}s", whole as f64 + rest)
        }
        _ => return evaluators_own("string", value),
    };
    Ok(Value::String(Arc::new(text)))
}

fn to_int(value: Value) -> ResolveResult {
    match value {
        Value::Timestamp(time) => Ok(Value::Int(time.timestamp())),
        other => evaluators_own("int", other),
    }
}

fn to_timestamp(value: Value) -> ResolveResult {
    match value {
        Value::Timestamp(_) => Ok(value),
        Value::Int(seconds) => {
            let time = Timestamp::from_second(seconds);
            let time = time.map_err(|_| ExecutionError::function_error("timestamp", "timestamp overflow"))?;
            evaluators_own("timestamp", Value::String(Arc::new(time.to_string())))
        }
        other => evaluators_own("timestamp", other),
    }
}

/// A function by the name of one that is here, as it was before.
pub(crate) fn evaluators_own(function: &str, argument: Value) -> ResolveResult {
    static OWN: OnceLock<Context<'static>> = OnceLock::new();
    let own = OWN.get_or_init(|| Context::default().with_all());
    let mut scope = own.new_inner_scope();
    scope.add_variable_from_value("it", argument);
    let args = vec![IdedExpr { id: 0, expr: Expr::Ident("it".to_owned()) }];
    let call = CallExpr { func_name: function.to_owned(), target: None, args };
    Value::resolve(&IdedExpr { id: 0, expr: Expr::Call(call) }, &scope)
}

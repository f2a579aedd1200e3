//! The functions of CEL's standard library that the `cel` crate lacks or implements differently: `size()` counts
//! characters, time accessors take a zone, and `type()` accepts every value.

use std::sync::{Arc, OnceLock};

use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, Zoned};
use kube_cel::KubeCelExt as _;
use kube_cel::cel::common::ast::{CallExpr, Expr, IdedExpr};
use kube_cel::cel::extractors::{Arguments, This};
use kube_cel::cel::objects::Opaque;
use kube_cel::cel::{Context, ExecutionError, ResolveResult, Value};

use super::conversions::conversion_error;
use super::{duration, printing};

const DURATION: &str = "google.protobuf.Duration";
pub(super) const TIMESTAMP: &str = "google.protobuf.Timestamp";
/// The type names that `type()` can be compared with.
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
/// An internal function that returns the indexes of a list, or the keys of a map.
pub(crate) const KEYS: &str = "@keys";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Type(pub String);

impl Opaque for Type {
    fn runtime_type_name(&self) -> &str {
        "type"
    }
}

pub(super) fn is_type(name: &str) -> bool {
    TYPES.contains(&name)
}

pub(super) fn type_named(name: &str) -> Value {
    Value::Opaque(Arc::new(Type(name.to_owned())))
}

pub(super) fn type_of(value: &Value) -> &str {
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
    context.add_function("bool", |value: Value| -> ResolveResult { to_bool(&value) });
    context.add_function("string", |value: Value| -> ResolveResult { to_string(value) });
    context.add_function("int", |value: Value| -> ResolveResult { to_int(value) });
    context.add_function("timestamp", |value: Value| -> ResolveResult { to_timestamp(value) });
    context.add_function("duration", |value: Value| -> ResolveResult { to_duration(value) });
    register_time_accessor(context, "getFullYear", |time| time.year().into());
    register_time_accessor(context, "getMonth", |time| i64::from(time.month()) - 1);
    register_time_accessor(context, "getDayOfYear", |time| i64::from(time.day_of_year()) - 1);
    register_time_accessor(context, "getDayOfMonth", |time| i64::from(time.day()) - 1);
    register_time_accessor(context, "getDate", |time| time.day().into());
    register_time_accessor(context, "getDayOfWeek", |time| time.weekday().to_sunday_zero_offset().into());
    register_time_accessor(context, "getHours", |time| time.hour().into());
    register_time_accessor(context, "getMinutes", |time| time.minute().into());
    register_time_accessor(context, "getSeconds", |time| time.second().into());
    register_time_accessor(context, "getMilliseconds", |time| time.millisecond().into());
}

/// Registers an accessor such as `getHours`. It returns a part of a timestamp, in UTC or a given zone, or a whole
/// duration in that unit.
fn register_time_accessor(context: &mut Context<'_>, name: &'static str, of: fn(&Zoned) -> i64) {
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
            (Value::Timestamp(_), []) => of(&as_timestamp(&this)?.to_zoned(TimeZone::UTC)),
            (Value::Timestamp(_), [Value::String(zone)]) => {
                let zone = time_zone(zone).ok_or_else(|| failed(&format!("unknown time zone {zone}")))?;
                of(&as_timestamp(&this)?.to_zoned(zone))
            }
            _ => return Err(ExecutionError::NoSuchOverload),
        };
        Ok(Value::Int(number))
    });
}

fn as_timestamp(value: &Value) -> Result<Timestamp, ExecutionError> {
    let Value::Timestamp(time) = value else { return Err(ExecutionError::NoSuchOverload) };
    let nanoseconds = i32::try_from(time.timestamp_subsec_nanos()).unwrap_or_default();
    Timestamp::new(time.timestamp(), nanoseconds)
        .map_err(|_| ExecutionError::function_error("timestamp", "out of range"))
}

/// Parses a time zone such as `America/New_York`, `-05:00` or `05:00`.
fn time_zone(name: &str) -> Option<TimeZone> {
    let Some((hours, minutes)) = name.split_once(':') else {
        return if name.is_empty() { Some(TimeZone::UTC) } else { TimeZone::get(name).ok() };
    };
    let (hours, minutes) = (i32::from(hours.parse::<i16>().ok()?), i32::from(minutes.parse::<i16>().ok()?));
    let minutes = if name.starts_with('-') { -minutes } else { minutes };
    Some(TimeZone::fixed(Offset::from_seconds(hours * 3600 + minutes * 60).ok()?))
}

pub(super) fn size(value: &Value) -> ResolveResult {
    let size = match value {
        Value::String(text) => text.chars().count(),
        Value::Bytes(bytes) => bytes.len(),
        Value::List(items) => items.len(),
        Value::Map(members) => members.map.len(),
        _ => return Err(ExecutionError::NoSuchOverload),
    };
    Ok(Value::Int(i64::try_from(size).unwrap_or(i64::MAX)))
}

fn to_duration(value: Value) -> ResolveResult {
    match &value {
        Value::Duration(_) => Ok(value),
        Value::String(text) => match duration::strict(text) {
            Some(nanoseconds) => duration::value(nanoseconds),
            None => Err(conversion_error(DURATION)),
        },
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

fn to_bool(value: &Value) -> ResolveResult {
    match value {
        Value::Bool(_) => Ok(value.clone()),
        Value::String(text) => gosyntax::boolean(text).map(Value::Bool).ok_or_else(|| conversion_error("bool")),
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

pub(super) fn to_string(value: Value) -> ResolveResult {
    let text = match &value {
        Value::Bool(value) => value.to_string(),
        Value::Float(number) => printing::format_double(*number),
        Value::Timestamp(time) => match Offset::from_seconds(time.offset().local_minus_utc()) {
            Ok(offset) if offset != Offset::UTC => as_timestamp(&value)?.display_with_offset(offset).to_string(),
            _ => as_timestamp(&value)?.to_string(),
        },
        Value::Duration(length) => {
            let whole = length.num_seconds();
            let rest = f64::from(length.subsec_nanos()) / 1e9;
            format!("{}s", whole as f64 + rest)
        }
        _ => return call_builtin("string", value),
    };
    Ok(Value::String(Arc::new(text)))
}

fn to_int(value: Value) -> ResolveResult {
    match value {
        Value::Timestamp(time) => Ok(Value::Int(time.timestamp())),
        other => call_builtin("int", other),
    }
}

fn to_timestamp(value: Value) -> ResolveResult {
    match value {
        Value::Timestamp(_) => Ok(value),
        Value::Int(seconds) => {
            let time = Timestamp::from_second(seconds);
            let time = time.map_err(|_| ExecutionError::function_error("timestamp", "timestamp overflow"))?;
            call_builtin("timestamp", Value::String(Arc::new(time.to_string())))
        }
        other => call_builtin("timestamp", other),
    }
}

/// Calls the library's version of a function that this module overrides.
pub(crate) fn call_builtin(function: &str, argument: Value) -> ResolveResult {
    static OWN: OnceLock<Context<'static>> = OnceLock::new();
    call_in(OWN.get_or_init(|| Context::default().with_all()), function, false, &[argument])
}

/// Calls a library function by building an expression, which is the only way to reach it.
pub(super) fn call_in(library: &Context<'_>, function: &str, is_method: bool, operands: &[Value]) -> ResolveResult {
    let mut scope = library.new_inner_scope();
    let mut names = operands.iter().enumerate().map(|(at, operand)| {
        scope.add_variable_from_value(at.to_string(), operand);
        IdedExpr { id: 0, expr: Expr::Ident(at.to_string()) }
    });
    let target = if is_method { names.next().map(Box::new) } else { None };
    let call = CallExpr { func_name: function.to_owned(), target, args: names.collect() };
    Value::resolve(&IdedExpr { id: 0, expr: Expr::Call(call) }, &scope)
}

//! Validates literal arguments at compile time.

use kube_cel::cel::Value;
use kube_cel::cel::common::ast::{CallExpr, Expr, IdedExpr, LiteralValue};

use super::budget::Budget;
use super::types::{BOOL, INT, OPTIONAL, STRING, Type};
use super::{calls, error_message, functions, printing};
use crate::re2::Pattern;

pub(super) fn type_of(literal: &LiteralValue) -> Type<'static> {
    match literal {
        LiteralValue::Boolean(_) => BOOL,
        LiteralValue::Bytes(_) => Type::Plain("bytes"),
        LiteralValue::Double(_) => Type::Plain("double"),
        LiteralValue::Int(_) => INT,
        LiteralValue::Null => Type::Null,
        LiteralValue::String(_) => STRING,
        LiteralValue::UInt(_) => Type::Plain("uint"),
    }
}

pub(super) fn text(node: &IdedExpr) -> Option<&str> {
    match &node.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}

/// Returns the error for an invalid regular expression, or a constant that cannot be converted.
pub(super) fn bad_argument(call: &CallExpr) -> Option<String> {
    let name = call.func_name.as_str();
    let invalid = || format!("invalid {name} argument");
    match (name, &call.target, &call.args[..]) {
        ("matches" | "find" | "findAll", Some(_), [pattern, ..]) | ("matches", None, [_, pattern]) => text(pattern)
            .is_some_and(|pattern| !Pattern::is_well_formed(pattern) || Pattern::check_dialect(pattern).is_err())
            .then(invalid),
        ("duration" | "timestamp", None, [given]) => failed_conversion(name, given).map(|_| invalid()),
        ("bool" | "int" | "uint" | "double", None, [given]) => failed_conversion(name, given),
        _ => None,
    }
}

fn failed_conversion(name: &str, given: &IdedExpr) -> Option<String> {
    let Expr::Literal(_) = &given.expr else { return None };
    let convert = |value| calls::call(name, false, &[value], &mut Budget::remaining_after(0, 0));
    std::panic::catch_unwind(|| Value::resolve(given, functions()).and_then(convert).err().as_ref().map(error_message))
        .unwrap_or_else(|_| Some("type conversion error".to_owned()))
}

/// Checks the clauses of `'%s has %d'.format([a, b])` against the argument types.
pub(super) fn check_template(mut template: &str, arguments: &[Type<'_>]) -> Result<(), String> {
    let mut used = 0;
    while let Some((_, after)) = template.split_once('%') {
        let (_, verb, rest_after) = printing::parse_clause(after).ok_or("unexpected end of string")?;
        template = rest_after;
        if verb != '%' {
            check_clause(verb, arguments.get(used).ok_or_else(|| format!("index {used} out of range"))?)?;
            used += 1;
        }
    }
    if used < arguments.len() {
        return Err(format!("too many arguments supplied to string.format (expected {used}, got {})", arguments.len()));
    }
    Ok(())
}

fn check_clause(verb: char, of: &Type<'_>) -> Result<(), String> {
    const PRINTABLE: &str = "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, \
                             durations, and timestamps";
    let is = |names: &[&'static str]| names.iter().any(|name| of.is_compatible_with(&Type::Plain(name)));
    let (fits, why) = match (verb, of) {
        ('s', Type::Plain(name)) => (!name.contains('.'), PRINTABLE),
        ('s', _) => (!matches!(of, Type::Object(_) | Type::Of(OPTIONAL, _)), PRINTABLE),
        ('d', _) => (is(&["int", "uint"]), "decimal clause can only be used on integers"),
        ('o', _) => (is(&["int", "uint"]), "octal clause can only be used on integers"),
        ('b', _) => (is(&["int", "uint", "bool"]), "only integers and bools can be formatted as binary"),
        ('f', _) => (is(&["double", "string"]), "fixed-point clause can only be used on doubles"),
        ('e', _) => (is(&["double", "string"]), "scientific clause can only be used on doubles"),
        ('x' | 'X', _) => (
            is(&["int", "uint", "string", "bytes"]),
            "only integers, byte buffers, and strings can be formatted as hex",
        ),
        _ => return Err(format!("could not parse formatting clause: unrecognized formatting clause \"{verb}\"")),
    };
    if fits { Ok(()) } else { Err(format!("error during formatting: {why}, was given {of}")) }
}

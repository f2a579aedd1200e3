//! Conversions to numbers, strings, times, versions and CIDRs for which the library accepts other input than upstream
//! does.

use std::net::IpAddr;

use kube_cel::cel::{ExecutionError, ResolveResult, Value};

use super::standard::{TIMESTAMP, call_builtin};
use super::values::eval_error;

/// Returns `None` if the library's result is correct.
pub(super) fn call(name: &str, operands: &[Value]) -> Option<ResolveResult> {
    Some(match (name, operands) {
        ("int", [Value::Duration(length)]) => {
            length.num_nanoseconds().map(Value::Int).ok_or_else(|| eval_error("integer overflow"))
        }
        ("int", [Value::Float(number)]) if overflows_bits(*number, 63) => Err(eval_error("integer overflow")),
        ("uint", [Value::Float(number)]) if overflows_bits(*number, 64) => Err(eval_error("unsigned integer overflow")),
        ("bytes", [bytes @ Value::Bytes(_)]) => Ok(bytes.clone()),
        ("string", [Value::Bytes(bytes)]) if std::str::from_utf8(bytes).is_err() => {
            Err(eval_error("invalid UTF-8 in bytes, cannot convert to string"))
        }
        ("int", [Value::String(text)]) => text.parse().map(Value::Int).map_err(|_| conversion_error(name)),
        ("uint", [Value::String(text)]) => text.parse().map(Value::UInt).map_err(|_| conversion_error(name)),
        ("double", [Value::String(text)]) => text.parse().map(Value::Float).map_err(|_| conversion_error(name)),
        ("timestamp", [Value::String(text)]) if text.contains(['t', 'z', ' ']) || text.get(17..19) == Some("60") => {
            Err(conversion_error(TIMESTAMP))
        }
        ("timestamp", [text @ Value::String(_)]) => {
            call_builtin(name, text.clone()).map_err(|_| conversion_error(TIMESTAMP))
        }
        ("isCIDR", [Value::String(text)]) if !is_plain_cidr(text) => Ok(Value::Bool(false)),
        ("cidr", [Value::String(text)]) | ("containsCIDR", [_, Value::String(text)]) if !is_plain_cidr(text) => {
            Err(eval_error("network address parse error during conversion from string"))
        }
        ("semver", _) => version(operands)?,
        ("isSemver", _) => Ok(Value::Bool(version(operands)?.is_ok())),
        _ => return None,
    })
}

pub(super) fn conversion_error(to: &str) -> ExecutionError {
    eval_error(format!("type conversion error from 'string' to '{to}'"))
}

fn overflows_bits(number: f64, bits: i32) -> bool {
    number.is_nan() || number.abs() >= 2_f64.powi(bits)
}

/// Returns whether a CIDR has no number with a leading zero, which some programs read as octal.
fn is_plain_cidr(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else { return false };
    address.parse::<IpAddr>().is_ok() && bits.parse::<u8>().is_ok_and(|number| number.to_string() == bits)
}

fn version(operands: &[Value]) -> Option<ResolveResult> {
    match operands {
        [Value::String(text)] | [Value::String(text), Value::Bool(false)] => Some(parse_semver(text)),
        [Value::String(text), Value::Bool(true)] => Some(parse_semver(&normalize_semver(text))),
        _ => None,
    }
}

/// Parses a version. Build metadata after `+` must be valid, but is ignored in comparisons.
fn parse_semver(text: &str) -> ResolveResult {
    let whole = call_builtin("semver", text.into())?;
    text.split_once('+').map_or(Ok(whole), |(bare, _)| call_builtin("semver", bare.into()))
}

/// Normalizes a version, so that `v01.2` becomes `1.2.0`.
fn normalize_semver(text: &str) -> String {
    let mut parts: Vec<&str> = text.strip_prefix('v').unwrap_or(text).splitn(3, '.').map(strip_leading_zeros).collect();
    parts.resize(3, "0");
    parts.join(".")
}

fn strip_leading_zeros(mut part: &str) -> &str {
    while matches!(part.as_bytes(), [b'0', b'0'..=b'9', ..]) {
        part = &part[1..];
    }
    part
}

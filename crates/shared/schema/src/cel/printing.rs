//! Implements `'%s has %d'.format([a, b])` with upstream's formatting.

use kube_cel::cel::{ExecutionError, Value};

use super::budget::{Budget, WORK_PER_BYTE};
use super::standard::{self, type_of};
use super::values::eval_error;

type Text = Result<String, ExecutionError>;

pub(super) fn format(template: &str, arguments: &[Value], budget: &mut Budget) -> Text {
    budget.spend_work(template.len(), WORK_PER_BYTE)?;
    let (mut out, mut rest, mut at) = (String::new(), template, 0);
    while let Some((before, after)) = rest.split_once('%') {
        out.push_str(before);
        let (precision, verb, rest_after) =
            parse_clause(after).ok_or_else(|| eval_error("could not parse formatting clause"))?;
        rest = rest_after;
        if verb == '%' {
            out.push('%');
            continue;
        }
        let argument = arguments.get(at).ok_or_else(|| eval_error(format!("index {at} out of range")))?;
        budget.spend_by_size(argument)?;
        let text = format_by_verb(verb, precision.into(), argument, budget)?;
        budget.spend_work(text.len(), WORK_PER_BYTE)?;
        out.push_str(&text);
        at += 1;
    }
    Ok(out + rest)
}

/// Parses a clause. Returns its precision, its verb and the remaining text.
pub(super) fn parse_clause(text: &str) -> Option<(u16, char, &str)> {
    let (precision, rest) = match text.strip_prefix('.') {
        Some(text) => text.split_at(text.find(|c: char| !c.is_ascii_digit())?),
        None => ("6", text),
    };
    let mut rest = rest.chars();
    Some((precision.parse().ok()?, rest.next()?, rest.as_str()))
}

fn format_by_verb(verb: char, precision: usize, value: &Value, budget: &mut Budget) -> Text {
    Ok(match (verb, value) {
        ('s', Value::List(_) | Value::Map(_)) => literal(value, budget)?,
        ('s', _) => scalar(value)?,
        ('X', _) => format_by_verb('x', precision, value, budget)?.to_uppercase(),
        ('x', Value::String(text)) => hex::encode(text.as_bytes()),
        ('x', Value::Bytes(bytes)) => hex::encode(bytes.as_slice()),
        ('b', Value::Bool(truth)) => u8::from(*truth).to_string(),
        ('b' | 'o' | 'd' | 'x', Value::Int(number)) if *number < 0 => {
            format!("-{}", format_integer(verb, number.unsigned_abs()))
        }
        ('b' | 'o' | 'd' | 'x', Value::Int(number)) => format_integer(verb, number.unsigned_abs()),
        ('b' | 'o' | 'd' | 'x', Value::UInt(number)) => format_integer(verb, *number),
        ('f' | 'e', Value::Float(number)) if !number.is_finite() => number.to_string().replace("inf", "∞"),
        ('f' | 'e', Value::String(text)) if matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity") => {
            text.replace("Infinity", "∞")
        }
        ('f', Value::Float(number)) => with_thousands_separators(format!("{number:.precision$}")),
        ('e', Value::Float(number)) => scientific(*number),
        _ => return Err(wrong_verb(verb, value)),
    })
}

fn wrong_verb(verb: char, value: &Value) -> ExecutionError {
    eval_error(format!("error during formatting: %{verb} cannot be used on {}", type_of(value)))
}

fn format_integer(verb: char, number: u64) -> String {
    match verb {
        'b' => format!("{number:b}"),
        'o' => format!("{number:o}"),
        'x' => format!("{number:x}"),
        _ => number.to_string(),
    }
}

/// Groups the digits with commas, as in `-1,234.50`.
fn with_thousands_separators(mut number: String) -> String {
    let (first, point) = (usize::from(number.starts_with('-')), number.find('.').unwrap_or(number.len()));
    (first + 1..=point).rev().step_by(3).skip(1).for_each(|at| number.insert(at, ','));
    number
}

fn split_exponent(text: &str) -> (&str, i32) {
    text.split_once('e').map_or((text, 0), |(mantissa, exponent)| (mantissa, exponent.parse().unwrap_or(0)))
}

/// Formats a number like `1.500000×10⁰³`.
fn scientific(number: f64) -> String {
    let text = format!("{number:.6e}");
    let (mantissa, exponent) = split_exponent(&text);
    let superscript = |digit: u8| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(usize::from(digit - b'0'));
    let power: String = format!("{:02}", exponent.abs()).bytes().filter_map(superscript).collect();
    format!("{mantissa}×10{}{power}", if exponent < 0 { "⁻" } else { "" })
}

/// Formats a number like Go's `%g`.
pub(super) fn format_double(number: f64) -> String {
    match split_exponent(&format!("{number:e}")) {
        _ if number.is_infinite() => format!("{number:+}").replace('i', "I"),
        (_, -4..6) => number.to_string(),
        (mantissa, exponent) => format!("{mantissa}e{exponent:+03}"),
    }
}

fn scalar(value: &Value) -> Text {
    match value {
        Value::Null => Ok("null".to_owned()),
        Value::Opaque(of) => {
            of.downcast_ref::<standard::Type>().map(|of| of.0.clone()).ok_or_else(|| wrong_verb('s', value))
        }
        _ => match standard::to_string(value.clone())? {
            Value::String(text) => Ok(text.to_string()),
            _ => Err(wrong_verb('s', value)),
        },
    }
}

/// Formats a value inside a list or map, where it appears as a CEL literal.
fn literal(value: &Value, budget: &mut Budget) -> Text {
    let mut inner = |value: &Value| literal(value, budget);
    let text = match value {
        Value::String(text) => format!("{text:?}"),
        Value::Bytes(_) => format!("b{:?}", scalar(value)?),
        Value::Duration(_) => format!("duration({:?})", scalar(value)?),
        Value::Timestamp(_) => format!("timestamp({:?})", scalar(value)?),
        Value::Float(number) if number.is_finite() => format!("{number:.6}"),
        Value::Float(number) => format!("{:?}", format_double(*number)),
        Value::List(items) => format!("[{}]", items.iter().map(inner).collect::<Result<Vec<_>, _>>()?.join(", ")),
        Value::Map(members) => {
            let entries = members.map.iter().map(|(key, of)| Ok(format!("{}:{}", inner(&key.into())?, inner(of)?)));
            let mut entries = entries.collect::<Result<Vec<_>, ExecutionError>>()?;
            entries.sort();
            format!("{{{}}}", entries.join(", "))
        }
        _ => scalar(value)?,
    };
    budget.spend_work(text.len(), 1).map(|()| text)
}

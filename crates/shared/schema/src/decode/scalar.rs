//! Decodes scalars: checks a JSON value against its type, and returns its canonical form.

use api::meta;
use api::quantity::Quantity;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Number, Value};

use super::go;
use crate::node::Scalar;

/// A JSON value in the place of a scalar.
pub(super) enum JsonScalar<'a> {
    Bool(bool),
    Number(Number),
    String(&'a str),
    /// An array or an object, by the name of its JSON type.
    Composite(&'a str),
}

impl JsonScalar<'_> {
    /// Returns the name of the JSON type in Go's error messages.
    pub fn go_name(&self) -> &str {
        match self {
            Self::Bool(_) => "bool",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Composite(name) => name,
        }
    }

    /// Like `go_name`, and includes the value of a number that does not fit a numeric type.
    fn go_name_with_value(&self) -> String {
        match self {
            Self::Number(number) => format!("number {number}"),
            other => other.go_name().to_owned(),
        }
    }
}

pub(super) enum ScalarError {
    /// The JSON type does not fit the field. The caller adds the field to the message.
    Mismatch(String),
    /// The complete message of a type with a custom decoder.
    Text(String),
}

pub(super) fn read(wanted: Scalar, found: &JsonScalar<'_>) -> Result<Value, ScalarError> {
    let mismatch = || Err(ScalarError::Mismatch(found.go_name_with_value()));
    match (wanted, found) {
        (Scalar::String, JsonScalar::String(text)) => Ok((*text).into()),
        (Scalar::String | Scalar::Bytes | Scalar::Boolean, JsonScalar::Number(_)) => {
            Err(ScalarError::Mismatch("number".to_owned()))
        }
        (Scalar::Boolean, JsonScalar::Bool(value)) => Ok((*value).into()),
        // `-0` is parsed as a float, so, unlike upstream, it is not an integer.
        (Scalar::Int32, JsonScalar::Number(number)) => match number.as_i64().map(i32::try_from) {
            Some(Ok(value)) => Ok(value.into()),
            _ => mismatch(),
        },
        (Scalar::Int64, JsonScalar::Number(number)) => number.as_i64().map_or_else(mismatch, |value| Ok(value.into())),
        (Scalar::Double, JsonScalar::Number(number)) => Ok(number.clone().into()),
        (Scalar::Bytes, JsonScalar::String(text)) => bytes(text),
        (Scalar::Quantity, found) => quantity(found),
        (Scalar::IntOrString, found) => int_or_string(found),
        (Scalar::Time | Scalar::MicroTime, found) => time(wanted, found),
        _ => mismatch(),
    }
}

/// Returns the zero value that Go uses for a null in a list or map.
pub(super) fn zero(scalar: Scalar) -> Option<Value> {
    match scalar {
        Scalar::String => Some("".into()),
        Scalar::Boolean => Some(false.into()),
        Scalar::Int32 | Scalar::Int64 | Scalar::Double | Scalar::IntOrString => Some(0.into()),
        Scalar::Quantity => Some("0".into()),
        Scalar::Bytes => Some("".into()),
        Scalar::Time | Scalar::MicroTime => None,
    }
}

/// Secrets can be large, and are nearly always canonical already. Then only their last group needs decoding.
fn bytes(text: &str) -> Result<Value, ScalarError> {
    let length = text.len().saturating_sub(1) / 4 * 4;
    // Without early exits, the compiler checks many bytes at once.
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() | (*byte == b'+') | (*byte == b'/');
    if text.as_bytes()[..length].iter().fold(true, |all, byte| all & is_digit(byte))
        && let Ok(last) = canonical_base64(&text[length..])
    {
        return Ok([&text[..length], &last].concat().into());
    }
    canonical_base64(text).map(Value::from).map_err(ScalarError::Text)
}

/// Returns the text as Go writes it back: without line breaks, and without bits beyond the last byte.
fn canonical_base64(text: &str) -> Result<String, String> {
    if let Some(at) = go::base64_error(text) {
        return Err(format!("illegal base64 data at input byte {at}"));
    }
    let bytes = gosyntax::base64(text).map_err(|error| error.to_string())?;
    Ok(STANDARD.encode(bytes))
}

fn quantity(found: &JsonScalar<'_>) -> Result<Value, ScalarError> {
    let text = match found {
        JsonScalar::String(text) => text.trim().to_owned(),
        JsonScalar::Number(number) => number.to_string(),
        JsonScalar::Bool(_) | JsonScalar::Composite(_) => String::new(),
    };
    match text.parse::<Quantity>() {
        Ok(quantity) => Ok(quantity.to_string().into()),
        Err(error) => Err(ScalarError::Text(error.to_string())),
    }
}

fn int_or_string(found: &JsonScalar<'_>) -> Result<Value, ScalarError> {
    match found {
        JsonScalar::String(text) => Ok((*text).into()),
        JsonScalar::Number(number) if number.as_i64().is_some_and(|n| i32::try_from(n).is_ok()) => {
            Ok(number.clone().into())
        }
        other => {
            let found = other.go_name_with_value();
            Err(ScalarError::Text(format!("json: cannot unmarshal {found} into Go value of type int32")))
        }
    }
}

fn time(wanted: Scalar, found: &JsonScalar<'_>) -> Result<Value, ScalarError> {
    let JsonScalar::String(text) = found else {
        let found = found.go_name();
        return Err(ScalarError::Text(format!("json: cannot unmarshal {found} into Go value of type string")));
    };
    match go::parse_time(text, wanted == Scalar::MicroTime) {
        Ok(time) if time.as_second() < meta::MIN_RFC3339_SECOND => {
            Err(ScalarError::Text("timestamp must not be before the year 0".to_owned()))
        }
        Ok(time) if wanted == Scalar::MicroTime => Ok(meta::format_micro_time(time).into()),
        Ok(time) => Ok(meta::format_time(time).into()),
        Err(text) => Err(ScalarError::Text(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortcut_for_base64_changes_no_result() {
        const ALPHABET: [char; 5] = ['A', '/', '=', '\n', 'é'];
        for (length, number) in (0..=6).flat_map(|length| (0..5_usize.pow(length)).map(move |n| (length, n))) {
            let tail = String::from_iter((0..length).map(|place| ALPHABET[number / 5_usize.pow(place) % 5]));
            for text in [format!("QUJD{tail}"), format!("{tail}QQ=="), tail] {
                let found = bytes(&text).map_err(|(ScalarError::Text(why) | ScalarError::Mismatch(why))| why);
                assert_eq!(found, canonical_base64(&text).map(Value::from), "{text:?}");
            }
        }
    }
}

//! Validates values against their schema, with the messages of upstream's OpenAPI validator.

use std::cmp::Ordering;

use api::ErrorList;
use api::field::{Error, Path};
use serde_json::{Map, Value};

use super::compiled::{AdditionalProperties, Limit, Range, Subschema, ValueConstraints};
use super::{embedded, ratcheting};
use crate::cel::string_formats;

/// Validates a value. Parts that are unchanged from `old` are skipped.
pub(super) fn check(value: &Value, old: Option<&Value>, subschema: &Subschema, path: &str) -> ErrorList {
    let mut errors = ErrorList::new();
    if !ratcheting::is_unchanged(value, old, subschema) {
        check_value(value, old, subschema, path, &mut errors);
    }
    errors
}

/// Checks a value on its own. Messages name fields relative to it, and the errors' paths begin with `parent`.
pub(super) fn check_below(value: &Value, old: Option<&Value>, subschema: &Subschema, parent: &Path) -> ErrorList {
    let mut errors = prefix_paths(parent, &check(value, old, subschema, ""));
    if subschema.embedded && value.is_object() && Some(value) != old {
        errors.extend(embedded::check(value, parent));
    }
    errors
}

/// Returns the errors with `parent` prepended to their paths.
pub(super) fn prefix_paths(parent: &Path, errors: &ErrorList) -> ErrorList {
    let prefixed = |mut error: Error| {
        error.path = if error.path.as_str().is_empty() { parent.clone() } else { parent.child(error.path.as_str()) };
        error
    };
    errors.iter().cloned().map(prefixed).collect()
}

fn check_value(value: &Value, old: Option<&Value>, subschema: &Subschema, path: &str, errors: &mut ErrorList) {
    if value.is_null() {
        if !subschema.types.is_empty() && !subschema.nullable {
            errors.push(wrong_type(path, &subschema.types.join(","), "null"));
        } else {
            // Unlike upstream, a null that `enum` lists is accepted.
            check_enum(value, &subschema.checks, path, errors);
        }
        return;
    }
    let checks = &subschema.checks;
    if !subschema.types.is_empty() && !subschema.types.iter().any(|wanted| has_type(value, wanted)) {
        errors.push(wrong_type(path, &subschema.types.join(","), type_name(value)));
    }
    check_junctors(value, checks, path, errors);
    match value {
        Value::String(text) => check_string(text, checks, path, errors),
        Value::Number(number) => {
            let number = number.as_f64().unwrap_or_default();
            check_format_range(number, subschema, path, errors);
            check_number_limits(value, number, checks, path, errors);
        }
        Value::Array(items) => check_list(items, old, subschema, path, errors),
        Value::Object(members) => {
            // The root object's metadata is validated elsewhere, like that of any kind.
            if subschema.embedded && !path.is_empty() {
                errors.extend(embedded::check(value, &Path::new(path)));
            }
            check_object(members, old, subschema, path, errors);
        }
        Value::Null | Value::Bool(_) => {}
    }
    check_enum(value, checks, path, errors);
}

fn check_enum(value: &Value, checks: &ValueConstraints, path: &str, errors: &mut ErrorList) {
    if !checks.allowed.is_empty() && !checks.allowed.contains(value) {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let allowed: Vec<String> = checks.allowed.iter().map(text).collect();
        let allowed: Vec<&str> = allowed.iter().map(String::as_str).collect();
        errors.push(Error::not_supported(&Path::new(path), value.clone(), &allowed));
    }
}

fn check_list(items: &[Value], old: Option<&Value>, subschema: &Subschema, path: &str, errors: &mut ErrorList) {
    check_size(items.len(), &subschema.checks.items, "items", path, errors);
    let Some(of) = &subschema.items else { return };
    for (at, (item, old)) in items.iter().zip(ratcheting::of_items(items, old, subschema)).enumerate() {
        errors.extend(check(item, old, of, &format!("{path}[{at}]")));
        if errors.is_full() {
            return;
        }
    }
}

fn check_object(
    members: &Map<String, Value>,
    old: Option<&Value>,
    subschema: &Subschema,
    path: &str,
    errors: &mut ErrorList,
) {
    check_size(members.len(), &subschema.checks.properties, "properties", path, errors);
    for name in subschema.checks.required.iter().filter(|name| !members.contains_key(*name)) {
        errors.push(Error::required(&Path::new(&join(path, name)), ""));
    }
    for (name, member) in members {
        if let Some(of) = subschema.member(name) {
            errors.extend(check(member, old.and_then(|old| old.get(name)), of, &join(path, name)));
        } else if matches!(subschema.others, AdditionalProperties::Forbidden) {
            let why = format!("{} in body is a forbidden property", join(path, name));
            errors.push(Error::invalid(&Path::new(path), name.as_str(), &why));
        }
    }
}

pub(super) fn join(path: &str, step: &str) -> String {
    let step = api::field::shortened(step);
    if path.is_empty() { step.to_owned() } else { [path, ".", step].concat() }
}

fn wrong_type(path: &str, wanted: &str, found: &str) -> Error {
    Error::type_invalid(&Path::new(path), found, &format!("{path} in body must be of type {wanted}: {found:?}"))
}

fn invalid(path: &str, value: &Value, why: &str) -> Error {
    Error::invalid(&Path::new(path), value.clone(), &format!("{path} in body {why}"))
}

/// Returns whether a value has an OpenAPI type. A whole float counts as an integer within the range where floats are
/// exact.
fn has_type(value: &Value, wanted: &str) -> bool {
    let found = type_name(value);
    let whole = || value.as_f64().is_some_and(|number| number.fract() == 0.0 && number.abs() < 2_f64.powi(53));
    found == wanted
        || (wanted == "number" && found == "integer")
        || (wanted == "integer" && value.is_number() && whole())
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if !number.is_i64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn check_string(text: &str, checks: &ValueConstraints, path: &str, errors: &mut ErrorList) {
    let length = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
    let value = Value::from(text);
    if let Some(max) = checks.length.max.filter(|max| length > *max) {
        errors.push(Error::too_long(&Path::new(path), usize::try_from(max).unwrap_or(0)));
    } else if let Some(min) = checks.length.min.filter(|min| length < *min) {
        errors.push(invalid(path, &value, &format!("should be at least {min} chars long")));
    } else if let Some(pattern) = checks.pattern.as_ref().filter(|pattern| !pattern.is_match(text)) {
        errors.push(invalid(path, &value, &format!("should match '{pattern}'")));
    }
    if !string_formats::matches_format(&checks.format, text) {
        errors.push(wrong_type(path, &checks.format, text));
    }
}

/// Checks the range of a number's format. A typed client could not decode a larger number, or any list that contains
/// the object.
fn check_format_range(number: f64, subschema: &Subschema, path: &str, errors: &mut ErrorList) {
    let ([type_], format) = (&subschema.types[..], subschema.checks.format.as_str()) else { return };
    let fits = match (type_.as_str(), format) {
        ("integer", "int32") => (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&number),
        ("number", "float") => (number as f32).is_finite(),
        _ => true,
    };
    if !fits {
        let why = format!("Checked value must be of type {type_} with format {format} in {path}");
        errors.push(Error::invalid(&Path::default(), "", &why));
    }
}

fn check_number_limits(value: &Value, number: f64, checks: &ValueConstraints, path: &str, errors: &mut ErrorList) {
    if let Some(factor) = checks.multiple_of.filter(|factor| *factor > 0.0 && !is_multiple(value, *factor)) {
        errors.push(invalid(path, value, &format!("should be a multiple of {factor}")));
    }
    if let Some(factor) = checks.multiple_of.filter(|factor| *factor <= 0.0) {
        let why = format!("factor MultipleOf declared for {path} must be positive: {factor}");
        errors.push(Error::invalid_json(&Path::new(path), &factor.to_string(), &why));
    }
    let or_equal = |exclusive: bool| if exclusive { "" } else { " or equal to" };
    // Distinct large integers can be equal as floats.
    let compare = |limit: &Limit| {
        let exactly = || value.as_i64().map_or(Ordering::Equal, |whole| i128::from(whole).cmp(&(limit.value as i128)));
        number.partial_cmp(&limit.value).unwrap_or(Ordering::Equal).then_with(exactly)
    };
    let above = |limit: &Limit| compare(limit).is_gt() || (limit.exclusive && compare(limit).is_eq());
    if let Some(Limit { value: max, exclusive }) = checks.maximum.filter(above) {
        errors.push(invalid(path, value, &format!("should be less than{} {max}", or_equal(exclusive))));
    }
    let below = |limit: &Limit| compare(limit).is_lt() || (limit.exclusive && compare(limit).is_eq());
    if let Some(Limit { value: min, exclusive }) = checks.minimum.filter(below) {
        errors.push(invalid(path, value, &format!("should be greater than{} {min}", or_equal(exclusive))));
    }
}

/// Allows a rounding error, because in floating point 0.3 is not exactly three times 0.1. Unlike upstream, an integer
/// can be a multiple of a fraction such as 0.1.
fn is_multiple(value: &Value, factor: f64) -> bool {
    if let Some(whole) = value.as_i64().filter(|_| factor.fract() == 0.0) {
        return whole % factor as i64 == 0;
    }
    let times = value.as_f64().unwrap_or_default() / factor;
    (times - times.round()).abs() <= times.abs() * 1e-9
}

fn check_size(size: usize, range: &Range<i64>, unit: &str, path: &str, errors: &mut ErrorList) {
    let count = i64::try_from(size).unwrap_or(i64::MAX);
    if let Some(max) = range.max.filter(|max| count > *max) {
        errors.push(Error::too_many(&Path::new(path), size, usize::try_from(max).unwrap_or(0)));
    }
    if let Some(min) = range.min.filter(|min| count < *min) {
        errors.push(invalid(path, &count.into(), &format!("should have at least {min} {unit}")));
    }
}

/// Checks `allOf`, `anyOf`, `oneOf` and `not`. On failure, it also reports the errors of the closest alternative.
fn check_junctors(value: &Value, checks: &ValueConstraints, path: &str, errors: &mut ErrorList) {
    let results = |subschemas: &[Subschema]| {
        subschemas.iter().map(|subschema| check(value, None, subschema, path)).collect::<Vec<_>>()
    };
    let reject = |why: String| Error::invalid(&Path::default(), "", &format!("{path:?} {why}"));
    let all = results(&checks.all_of);
    let failed = all.iter().filter(|found| !found.is_empty()).count();
    if failed > 0 {
        let none = if failed == all.len() { ". None validated" } else { "" };
        errors.push(reject(format!("must validate all the schemas (allOf){none}")));
        all.into_iter().for_each(|found| errors.extend(found));
    }
    let any = results(&checks.any_of);
    if !any.is_empty() && !any.iter().any(ErrorList::is_empty) {
        errors.push(reject("must validate at least one schema (anyOf)".to_owned()));
        errors.extend(closest_alternative_errors(value, &checks.any_of, any));
    }
    let one = results(&checks.one_of);
    let valid = one.iter().filter(|found| found.is_empty()).count();
    if !one.is_empty() && valid != 1 {
        let found = if valid == 0 { "none valid".to_owned() } else { format!("{valid} valid alternatives") };
        errors.push(reject(format!("must validate one and only one schema (oneOf). Found {found}")));
        if valid == 0 {
            errors.extend(closest_alternative_errors(value, &checks.one_of, one));
        }
    }
    if checks.not.as_ref().is_some_and(|not| check(value, None, not, path).is_empty()) {
        errors.push(reject("must not validate the schema (not)".to_owned()));
    }
}

/// The errors of the first alternative that describes most of the value.
fn closest_alternative_errors(value: &Value, alternatives: &[Subschema], results: Vec<ErrorList>) -> ErrorList {
    let best = alternatives.iter().zip(results).rev().max_by_key(|(subschema, _)| described(value, subschema));
    best.map(|(_, errors)| errors).unwrap_or_default()
}

fn described(value: &Value, subschema: &Subschema) -> usize {
    let members = value.as_object().into_iter().flatten();
    members.filter_map(|(name, member)| Some(1 + described(member, subschema.member(name)?))).sum()
}

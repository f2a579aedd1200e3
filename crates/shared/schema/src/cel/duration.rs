//! Parses durations into nanoseconds.

pub use gosyntax::duration::nanoseconds as strict;
use kube_cel::cel::ResolveResult;

use super::standard::call_builtin;

const SECOND: i64 = 1_000_000_000;
const HOUR: i64 = 3600 * SECOND;
/// For each unit: Go's names, the extra names of the OpenAPI format, the prefix of its full word, and its nanoseconds.
const UNITS: [(&[&str], &[&str], &str, i64); 8] = [
    (&["ns"], &[], "nano", 1),
    (&["us", "µs", "μs"], &[], "micro", 1_000),
    (&["ms"], &[], "milli", 1_000_000),
    (&["s"], &[], "sec", SECOND),
    (&["m"], &[], "min", 60 * SECOND),
    (&["h"], &["hr"], "hour", HOUR),
    (&[], &["d"], "day", 24 * HOUR),
    (&[], &["w", "wk"], "week", 7 * 24 * HOUR),
];

/// Parses the OpenAPI `duration` format, which also accepts `1d` and `5 minutes`, and ignores surrounding text.
pub(crate) fn parse_openapi_duration(text: &str) -> Option<i64> {
    let length = |(number, rest): (&str, &str)| {
        let word = rest.trim_start().split(|c: char| !c.is_alphabetic()).next()?.to_lowercase();
        let among = |names: &[&str]| names.contains(&word.as_str());
        let (.., length) =
            UNITS.iter().find(|(go, more, stem, _)| among(go) || among(more) || word.starts_with(stem))?;
        Some(number.parse::<i64>().ok()?.saturating_mul(*length))
    };
    strict(text).or_else(|| {
        split_number_unit_pairs(text, |c| c.is_ascii_digit()).filter_map(length).reduce(i64::saturating_add)
    })
}

pub(crate) fn value(nanoseconds: i64) -> ResolveResult {
    // The library reads numbers as floats, which hold each of the two parts exactly.
    let part = |text: String| call_builtin("duration", text.into());
    part(format!("{}s", nanoseconds / SECOND))? + part(format!("{}ns", nanoseconds % SECOND))?
}

/// Splits text into pairs of a number and the text up to the next number.
fn split_number_unit_pairs(mut rest: &str, in_number: fn(char) -> bool) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        let (number, after) = rest.split_at(rest.find(|c| !in_number(c)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(in_number).unwrap_or(after.len()));
        (!std::mem::replace(&mut rest, after).is_empty()).then_some((number, unit))
    })
}

//! Durations such as `300ms`, `1.5h` or `2h45m`. The units are `ns`, `us` (or `µs`), `ms`, `s`, `m` and `h`.

use std::time::Duration;

use jiff::SignedDuration;
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};

/// Later digits of a fraction are worth less than a nanosecond in every unit.
const FRACTION_DIGITS: usize = 18;

/// A text that is not an acceptable duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is malformed or overflows.
    #[error("invalid duration {0:?}: expected a value such as 500ms, 90s or 1h30m")]
    Invalid(String),
    /// The duration is negative where that is not allowed.
    #[error("negative duration {0:?}")]
    Negative(String),
}

/// Parses a duration with an optional sign. Returns `None` if it is malformed or beyond Go's limit of 292 years.
pub fn nanoseconds(text: &str) -> Option<i64> {
    parse_nanoseconds(text)?.try_into().ok()
}

fn parse_nanoseconds(text: &str) -> Option<i128> {
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if matches!(rest, "" | "0") {
        return (rest == "0").then_some(0);
    }
    let in_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut sum = 0_i128;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c| !in_number(c))?);
        let (unit, after) = after.split_at(after.find(in_number).unwrap_or(after.len()));
        sum = sum.checked_add(to_nanoseconds(number, unit)?)?;
        rest = after;
    }
    Some(if text.starts_with('-') { -sum } else { sum })
}

fn to_nanoseconds(number: &str, unit: &str) -> Option<i128> {
    let scale: i128 = match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
    let value = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u64>().ok().map(i128::from) };
    Some(value(whole)? * scale + value(fraction)? * scale / 10_i128.pow(fraction.len() as u32))
}

/// Parses a duration that is not negative; it may exceed Go's limit. Use it as the `value_parser` of a flag.
pub fn parse(text: &str) -> Result<Duration, Error> {
    parse_signed(text)?.try_into().map_err(|_| Error::Negative(text.to_owned()))
}

/// Deserializes a configuration field with [`parse`], into a `Duration` or an `Option` of one.
pub fn deserialize<'de, D: Deserializer<'de>, T: From<Duration>>(from: D) -> Result<T, D::Error> {
    parse(&String::deserialize(from)?).map(T::from).map_err(D::Error::custom)
}

/// Parses a duration with an optional sign; it may exceed Go's limit.
pub fn parse_signed(text: &str) -> Result<SignedDuration, Error> {
    parse_nanoseconds(text).and_then(SignedDuration::try_from_nanos_i128).ok_or_else(|| Error::Invalid(text.to_owned()))
}

/// Deserializes a configuration field with [`parse_signed`].
pub fn deserialize_signed<'de, D: Deserializer<'de>>(from: D) -> Result<SignedDuration, D::Error> {
    parse_signed(&String::deserialize(from)?).map_err(D::Error::custom)
}

/// Like [`deserialize_signed`], for a field that may be null.
pub fn deserialize_optional<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SignedDuration>, D::Error> {
    Option::<String>::deserialize(from)?.as_deref().map(parse_signed).transpose().map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn accepts_fractions_signs_and_units_in_any_order() {
        for (text, expected) in [
            ("0", 0),
            ("-0", 0),
            ("1.5h", 5_400_000_000_000),
            ("+.5s", 500_000_000),
            ("2.s1m", 62_000_000_000),
            ("1µs1μs1us", 3_000),
            ("1.9ns", 1),
            ("0.100000000000000000000000000001s", 100_000_000),
            ("9223372036854775807ns", i64::MAX),
            ("-9223372036854775808ns", i64::MIN),
        ] {
            assert_eq!(nanoseconds(text), Some(expected), "{text}");
        }
    }

    #[test]
    fn refuses_other_syntax_and_overflow() {
        for text in ["", "-", "5", "s", ".s", "1..2s", "1d", "1h 2m", "1h-2m", "PT1S", "1e3s", "9999999999999999h"] {
            assert_eq!(parse(text), Err(Error::Invalid(text.into())));
        }
        assert_eq!(nanoseconds("2562048h"), None);
        assert_eq!(parse("-1s"), Err(Error::Negative("-1s".into())));
    }

    #[test]
    fn flags_may_exceed_the_limit_of_go() {
        assert_eq!(parse("8760000h"), Ok(Duration::from_secs(8_760_000 * 3600)));
    }

    #[test]
    fn concatenation_adds() {
        let mut rng = StdRng::seed_from_u64(1);
        let parts = ["1", "07", "99999999999", ".", ".25", "h", "m", "s", "µs", "ns", "é"];
        let mut valid = 0;
        for _ in 0..60_000 {
            let text: String = (0..rng.random_range(0..6)).map(|_| parts[rng.random_range(0..parts.len())]).collect();
            let Some(value) = nanoseconds(&text) else { continue };
            let added = rng.random_range(0..1_000_000_000_i64);
            assert_eq!(nanoseconds(&format!("{text}0.{added:09}s")), value.checked_add(added), "{text}");
            assert_eq!(nanoseconds(&format!("-{text}")), Some(-value), "{text}");
            valid += 1;
        }
        assert!(valid > 1_000);
    }
}

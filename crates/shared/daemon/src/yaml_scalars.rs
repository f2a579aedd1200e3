//! Rewrites the unquoted YAML scalars that serde-saphyr reads differently from Go.

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// How to rewrite a decimal number that is not a 64-bit integer, such as `08` or one with 20 digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonIntegerDigits {
    /// Reads it as a float, as Go does for a document without a type.
    Float,
    /// Reads it as a string, because the document's type may expect one there, which must keep its digits.
    Text,
}

/// Quotes or rewrites such scalars. Syntax errors are left for the parser to report.
pub fn normalize(yaml: &str, odd_decimal: NonIntegerDigits) -> String {
    let (mut out, mut copied) = (String::with_capacity(yaml.len()), 0);
    for (event, span) in Parser::new_from_str(yaml).map_while(Result::ok) {
        if let Event::Scalar { value: word, style: ScalarStyle::Plain { .. }, tag: None, .. } = event
            && (needs_quoting(&word) || is_invalid_integer(&word))
            && let Some(at) = span.byte_range()
            && let Some(before) = yaml.get(copied..at.start)
        {
            let is_key = yaml[at.end..].trim_start_matches(' ').starts_with(':');
            let float = word.replace('_', "").parse::<f64>().ok().filter(|float| float.is_finite());
            out += before;
            out += &match float {
                Some(float) if odd_decimal == NonIntegerDigits::Float && !is_key => format!("{float:e}"),
                _ => format!("'{word}'"),
            };
            copied = at.end;
        }
    }
    out + &yaml[copied..]
}

/// Whether a word must be read as a string: a number that overflows, such as the commit `123e456`, or a keyword in
/// mixed case.
fn needs_quoting(word: &str) -> bool {
    let is_keyword =
        ["null", "true", "false", "yes", "no", "on", "off"].iter().any(|known| word.eq_ignore_ascii_case(known));
    let is_mixed = || word.contains(char::is_lowercase) && word[1..].contains(char::is_uppercase);
    is_keyword && is_mixed() || word.parse().is_ok_and(f64::is_infinite)
}

/// Whether a word looks like an integer, but needs more than 64 bits, or has an 8 or a 9 after a leading zero.
fn is_invalid_integer(word: &str) -> bool {
    let unsigned = word.strip_prefix(['-', '+']).unwrap_or(word);
    if !unsigned.starts_with(|first: char| first.is_ascii_digit()) {
        return false;
    }
    let unsigned = unsigned.replace('_', "");
    let (digits, radix) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', _, ..] => (&unsigned[2..], 16),
        [b'0', b'o' | b'O', _, ..] => (&unsigned[2..], 8),
        [b'0', b'b' | b'B', _, ..] => (&unsigned[2..], 2),
        [b'0', ..] => (&unsigned[..], 8),
        _ => (&unsigned[..], 10),
    };
    let max = if word.starts_with('-') { i64::MIN.unsigned_abs() } else { u64::MAX };
    digits.chars().all(|digit| digit.is_digit(radix.max(10)))
        && !u64::from_str_radix(digits, radix).is_ok_and(|number| number <= max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_integers_that_go_cannot_parse_change() {
        let hex = "0x71C7656EC7ab88b098defB751B7401B5";
        for (word, untyped) in [
            ("08", "8e0"),
            ("-0800", "-8e2"),
            ("100_000_000_000_000_000_000", "1e20"),
            ("-10000000000000000000", "-1e19"),
            (hex, &format!("'{hex}'")),
        ] {
            let yaml = format!("{word}: [{word}]");
            assert_eq!(normalize(&yaml, NonIntegerDigits::Float), format!("'{word}': [{untyped}]"));
            assert_eq!(normalize(&yaml, NonIntegerDigits::Text), format!("'{word}': ['{word}']"));
        }
        let plain = "[0, 0644, 0xff, 0x, 0é, 08a, 0.8, '08', 18446744073709551615, -9223372036854775808, 2027-01-08]";
        assert_eq!(normalize(plain, NonIntegerDigits::Float), plain);
    }
}

//! Replaces the lists in JSON text with `null`, so that a decoder has less to read.

use crate::scanner::{find_quote_or_backslash, text_length};

/// Well below the decoder's limit of 128, counting the levels inside and outside a list.
const MAX_DEPTH: usize = 64;
/// An integer with this many digits is in the range of every decoder.
const MAX_DIGITS: usize = 18;

/// Returns `json` with each outermost list replaced by `null`. The result is valid JSON only if `json` is.
///
/// Lists are validated strictly, but only in the compact form that encoders write. White space, fractions, surrogates
/// and deep nesting give `None`, as errors do: the caller must then decode the whole text.
pub fn without_lists(json: &str) -> Option<String> {
    let bytes = json.as_bytes();
    // Control characters are invalid in strings. Without an early exit, this loop is vectorized.
    if bytes.iter().fold(u8::MAX, |least, byte| least.min(*byte)) < b' ' {
        return None;
    }
    let (mut out, mut copied, mut at, mut depth) = (String::with_capacity(json.len() / 4), 0, 0, 0_usize);
    while let Some(byte) = bytes.get(at) {
        match byte {
            b'"' => at += text_length(&bytes[at..]).ok()?.0,
            b'[' => {
                out.extend([json.get(copied..at)?, "null"]);
                at = value_end(bytes, at, depth)?;
                copied = at;
            }
            b'{' => (at, depth) = (at + 1, depth + 1),
            b'}' => (at, depth) = (at + 1, depth.checked_sub(1)?),
            _ => at += 1,
        }
    }
    out.push_str(json.get(copied..)?);
    Some(out)
}

/// Validates the value at an offset, and returns the offset after it.
#[inline]
fn value_end(json: &[u8], at: usize, depth: usize) -> Option<usize> {
    match json.get(at..)? {
        [b'"', ..] => string_end(json, at + 1),
        [b'{' | b'[', ..] if depth >= MAX_DEPTH => None,
        [b'{', b'}', ..] | [b'[', b']', ..] => Some(at + 2),
        [b'{', ..] => container_end(json, at + 1, b'}', depth + 1),
        [b'[', ..] => container_end(json, at + 1, b']', depth + 1),
        [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => Some(at + 4),
        [b'f', b'a', b'l', b's', b'e', ..] => Some(at + 5),
        // The caller rejects further digits, as it does a fraction or an exponent.
        [b'0', ..] => Some(at + 1),
        [b'-', b'1'..=b'9', rest @ ..] | [b'1'..=b'9', rest @ ..] => Some(
            json.len() - rest.len() + rest.iter().take(MAX_DIGITS - 1).take_while(|it| it.is_ascii_digit()).count(),
        ),
        _ => None,
    }
}

/// `at` is the offset of the first item or member.
fn container_end(json: &[u8], mut at: usize, close: u8, depth: usize) -> Option<usize> {
    let after = |at: usize, byte: u8| (json.get(at) == Some(&byte)).then_some(at + 1);
    loop {
        if close == b'}' {
            at = after(string_end(json, after(at, b'"')?)?, b':')?;
        }
        at = value_end(json, at, depth)?;
        match after(at, b',') {
            Some(next) => at = next,
            None => return after(at, close),
        }
    }
}

/// `at` is the offset after the opening quote.
#[inline]
fn string_end(json: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += find_quote_or_backslash(json.get(at..)?)?;
        at += match &json[at..] {
            [b'"', ..] => return Some(at + 1),
            [_, b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [_, b'u', b'0'..=b'9', rest @ ..] if rest.get(..3)?.iter().all(u8::is_ascii_hexdigit) => 6,
            _ => return None,
        };
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;
    use serde_json::Value;

    use super::*;

    const SAMPLE: &str =
        r#"{"a":{"b":"[\"","c":[{"é\n":{},"e":[[],"\u003c\\"]},-12,0,true,false,null]},"f":[],"g":1.5}"#;

    fn nulled(value: Value) -> Value {
        match value {
            Value::Array(_) => Value::Null,
            Value::Object(members) => members.into_iter().map(|(name, value)| (name, nulled(value))).collect(),
            other => other,
        }
    }

    #[test]
    fn only_plain_lists_are_replaced() {
        assert_eq!(without_lists(SAMPLE).as_deref(), Some(r#"{"a":{"b":"[\"","c":null},"f":null,"g":1.5}"#));
        let (deep, long) = ("[".repeat(200) + &"]".repeat(200), format!("[{}]", "9".repeat(400)));
        for json in [r#"["\ud800"]"#, "[1e999]", "[01]", "[1,]", "[\"\n\"]", &deep, &long] {
            assert_eq!(without_lists(json), None, "{json}");
        }
    }

    #[test]
    fn damaged_text_is_valid_exactly_if_the_result_is() {
        let alphabet = Vec::from_iter("{}[]\",:\\-019.edu \n".chars());
        for seed in 0..20_000 {
            let (mut rng, mut text) = (StdRng::seed_from_u64(seed), Vec::from_iter(SAMPLE.chars()));
            for _ in 0..rng.random_range(1..3) {
                let (at, removed) = (rng.random_range(0..text.len()), rng.random_range(0..2_usize));
                text.splice(at..at + removed, alphabet.get(rng.random_range(0..alphabet.len() + 5)).copied());
            }
            let text = String::from_iter(text);
            if let Some(short) = without_lists(&text) {
                let expected = serde_json::from_str(&text).ok().map(nulled);
                assert_eq!(serde_json::from_str::<Value>(&short).ok(), expected, "{text}");
            }
        }
    }
}

//! Parses YAML request bodies and writes YAML responses.

mod duplicate_keys;

use daemon::yaml_scalars::{self, NonIntegerDigits};
use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser};
use serde_saphyr::{DuplicateKeyPolicy, Error};

use super::body::MAX_BODY_BYTES;

/// The most nodes in a document with its aliases expanded. Each takes up to 300 bytes of memory.
const MAX_NODES: usize = 250_000;
const ERRORS_HEADING: &str = "yaml: unmarshal errors:";

/// Parses the first document, which is all that upstream reads. Also returns an error message that lists its duplicate
/// keys, of which the last counts.
pub fn read(bytes: &[u8]) -> Result<(Value, Option<String>), String> {
    let text = daemon::config::first_document(std::str::from_utf8(bytes).map_err(|error| error.to_string())?);
    if has_too_many_scalars(text) {
        return Err(format!("the document has more than {MAX_NODES} nodes"));
    }
    daemon::indentation::check(text)?;
    let text = &yaml_scalars::normalize(text, NonIntegerDigits::Float);
    let words = |error: Error| daemon::config::yaml_error_message(&error);
    let (mut value, repeated) = match parse(text, DuplicateKeyPolicy::Error) {
        Err(error) if matches!(error.without_snippet(), Error::DuplicateMappingKey { .. }) => (
            parse(text, DuplicateKeyPolicy::LastWins).map_err(words)?,
            duplicate_keys(text).or_else(|| Some(words(error))),
        ),
        parsed => (parsed.map_err(words)?, None),
    };
    api::meta::normalize_whole_floats(&mut value);
    Ok((value, repeated))
}

/// Stops at the limit, unlike the passes that precede decoding. Text with few separators is not parsed.
fn has_too_many_scalars(text: &str) -> bool {
    let mut separators = text.bytes().filter(|byte| matches!(byte, b'\n' | b'\r' | b',' | b':'));
    let events = Parser::new_from_str(text).map_while(Result::ok);
    let mut scalars = events.filter(|(event, _)| matches!(event, Event::Scalar { .. }));
    separators.nth(MAX_NODES).is_some() && scalars.nth(MAX_NODES).is_some()
}

/// Returns the duplicate key message without the heading that it has in an error.
pub fn without_error_heading(repeated: &str) -> &str {
    repeated.trim_start_matches(ERRORS_HEADING).trim_start()
}

/// Splits the error message about duplicate keys into one warning for each key.
pub fn warnings(repeated: &str) -> impl Iterator<Item = &str> {
    without_error_heading(repeated).lines().map(str::trim)
}

/// Returns an error message that lists the duplicate keys of a document, if it has any.
pub fn duplicate_keys(yaml: &str) -> Option<String> {
    let found = duplicate_keys::find(yaml);
    (!found.is_empty()).then(|| format!("{ERRORS_HEADING}\n  {}", found.join("\n  ")))
}

/// Aliases are limited by their expanded size, not by their number per anchor.
fn parse(text: &str, repeated: DuplicateKeyPolicy) -> Result<Value, Error> {
    let bounds = serde_saphyr::budget! { enforce_alias_anchor_ratio: false, max_nodes: MAX_NODES, max_total_scalar_bytes: 2 * MAX_BODY_BYTES };
    let options = serde_saphyr::options! { legacy_octal_numbers: true, duplicate_keys: repeated, budget: bounds };
    serde_saphyr::from_str_with_options(text, options)
}

/// Multi-line strings are quoted, because Go cannot parse a block scalar that starts with a tab.
pub fn write(value: &Value) -> Vec<u8> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    serde_saphyr::to_string_with_options(value, options).expect("all JSON is YAML").into_bytes()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_last_of_two_keys_counts() {
        let (value, repeated) = read(b"a: 1\na: 2.0\n").expect("YAML");
        assert_eq!(value, json!({"a": 2}));
        assert!(repeated.is_some_and(|words| words.ends_with("line 2: key \"a\" already set in map")));
    }

    #[test]
    fn aliases_are_bounded_by_what_they_come_to() {
        let aliased = |bytes: usize| read(format!("- &a {}\n{}", "x".repeat(bytes), "- *a\n".repeat(150)).as_bytes());
        assert!(aliased(1).is_ok() && aliased(100_000).is_err());
    }

    #[test]
    fn a_long_list_is_refused_without_reading_its_end() {
        let error = read(format!("{}- [", "- 1\n".repeat(MAX_NODES + 10)).as_bytes()).expect_err("too long");
        assert_eq!(error, "the document has more than 250000 nodes");
        assert!(!has_too_many_scalars(&format!("a: '{}'", ",".repeat(MAX_NODES + 1))));
    }

    #[test]
    fn lines_are_quoted() {
        assert_eq!(write(&json!({"a": "\ta\nb"})), b"a: \"\\ta\\nb\"\n");
    }

    #[test]
    fn words_are_what_they_are_to_go() {
        let (value, _) = read("\u{feff}[é, &a 123e456, *a, oN, On, ON, nULL, 1e2, 08]".as_bytes()).expect("YAML");
        assert_eq!(value, json!(["é", "123e456", "123e456", "oN", true, true, "nULL", 100, 8]));
    }
}

//! Configuration files: Kubernetes component configuration in YAML, checked strictly before anything is started.

use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_saphyr::granit_parser::{Event, Parser};

use crate::null_collections::NullAsEmpty;
use crate::yaml_scalars::{self, NonIntegerDigits};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the configuration file {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The parser's message names line, column and field.
    #[error("invalid configuration file {}", path.display())]
    Parse {
        path: PathBuf,
        #[source]
        source: Box<serde_saphyr::Error>,
    },
    #[error("{}: expected apiVersion {expected_version} and kind {expected_kind}, found {found_version} and {found_kind}", path.display())]
    WrongKind {
        path: PathBuf,
        expected_version: &'static str,
        expected_kind: &'static str,
        found_version: String,
        found_kind: String,
    },
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct TypeMeta {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
}

/// Reads a component configuration of one kind. `T` should `deny_unknown_fields` and hold `apiVersion` and `kind`.
pub fn load<T: DeserializeOwned>(path: &Path, api_version: &'static str, kind: &'static str) -> Result<T, Error> {
    let text = crate::text::read(path).map_err(|source| Error::Read { path: path.to_owned(), source })?;
    let parse = |source: serde_saphyr::Error| Error::Parse { path: path.to_owned(), source: Box::new(source) };
    let meta: TypeMeta = yaml(&text).map_err(parse)?;
    if meta.api_version != api_version || meta.kind != kind {
        return Err(Error::WrongKind {
            path: path.to_owned(),
            expected_version: api_version,
            expected_kind: kind,
            found_version: meta.api_version,
            found_kind: meta.kind,
        });
    }
    yaml(&text).map_err(parse)
}

/// Like [`load`], for a kind whose API versions have the same fields. `versions` starts with the newest.
pub fn load_any<T: DeserializeOwned>(path: &Path, versions: &[&'static str], kind: &'static str) -> Result<T, Error> {
    let mut loaded = load(path, versions[0], kind);
    for version in &versions[1..] {
        if matches!(&loaded, Err(Error::WrongKind { found_version, .. }) if found_version == version) {
            loaded = load(path, version, kind);
        }
    }
    loaded
}

/// Splits text into lines that end with LF, CRLF or CR, as YAML does.
///
/// Use it for files that people edit. With [`str::lines`], a leading comment hides all of a file with CR line ends.
pub fn lines(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split_terminator('\n').flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'))
}

/// Returns the `---` of each document, or `None` for a document without one. It ends at the first syntax error.
fn document_markers(yaml: &str) -> impl Iterator<Item = Option<Range<usize>>> {
    Parser::new_from_str(yaml).map_while(Result::ok).filter_map(|(event, span)| match event {
        Event::DocumentStart { explicit, .. } => Some(span.byte_range().filter(|_| explicit)),
        _ => None,
    })
}

/// Returns the text up to the second document, whose content does not matter.
pub fn first_document(yaml: &str) -> &str {
    // Most request bodies have no marker, and need not be parsed twice.
    let second = yaml.contains("---").then(|| document_markers(yaml).skip(1).flatten().next());
    second.flatten().map_or(yaml, |marker| &yaml[..marker.start])
}

/// Returns the text of each YAML document that is not empty, with the number of lines above it. A document with a
/// syntax error extends to the end of the text, and fails when it is decoded.
///
/// serde-saphyr's `from_str_multiple` needs one type for all documents, but callers choose the type by `kind`, or keep
/// the text with its comments.
pub fn documents(text: &str) -> Vec<(usize, String)> {
    // Concatenated files have a byte order mark in the middle.
    let text = String::from_iter(lines(text).flat_map(|line| [line.trim_start_matches('\u{feff}'), "\n"]));
    let (mut all, mut start, mut above) = (Vec::new(), 0, 0);
    for marker in document_markers(&text).flatten().chain(std::iter::once(text.len()..text.len())) {
        let document = &text[start..marker.start];
        let document = if start == 0 { document } else { document.trim_start_matches([' ', '\t']) };
        if document.lines().map(str::trim).any(|line| !line.is_empty() && !line.starts_with('#')) {
            all.push((above, document.to_owned()));
        }
        (start, above) = (marker.end, above + document.matches('\n').count());
    }
    all
}

/// YAML as Kubernetes reads it: YAML 1.1 booleans and octal numbers, null for an empty collection, duplicate keys refused.
pub fn yaml<T: DeserializeOwned>(text: &str) -> Result<T, serde_saphyr::Error> {
    crate::indentation::check(text).map_err(<serde_saphyr::Error as serde::de::Error>::custom)?;
    // Stored configuration files may quote a number or a boolean.
    let options = serde_saphyr::options! { legacy_octal_numbers: true, coerce_quoted_scalars: true };
    serde_saphyr::from_str_with_options(&yaml_scalars::normalize(text, NonIntegerDigits::Text), options)
        .map(|NullAsEmpty(value)| value)
        .map_err(explain_repeated_key)
}

/// The words with which [`yaml`] reports a duplicate key.
pub const REPEATED_KEY: &str = "already set in map";

/// Replaces the library's message, which is advice to its programmers.
fn explain_repeated_key(error: serde_saphyr::Error) -> serde_saphyr::Error {
    let serde_saphyr::Error::DuplicateMappingKey { key, location } = error.without_snippet() else { return error };
    let key = key.as_deref().unwrap_or_default();
    let hint = if matches!(key, "apiVersion" | "kind") { " (separate documents with a line of `---`)" } else { "" };
    serde_saphyr::Error::Message { msg: format!("key {key:?} {REPEATED_KEY}{hint}"), location: *location }
}

/// Formats an error without the lines around it, which may hold secrets. Errors that clients match on use the message of Go's decoder.
pub fn yaml_error_message(error: &serde_saphyr::Error) -> String {
    match error.without_snippet() {
        serde_saphyr::Error::DuplicateMappingKey { key: Some(key), location } => {
            format!("yaml: unmarshal errors:\n  line {}: key {key:?} already set in map", location.line())
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    #[allow(dead_code)]
    struct Example {
        api_version: String,
        kind: String,
        port: u16,
    }

    fn check(text: &str, expected: Result<u16, &str>) {
        let file = std::env::temp_dir().join(format!("coxswain-config-{}-{}", std::process::id(), text.len()));
        std::fs::write(&file, text).expect("temp dir is writable");
        let loaded = load::<Example>(&file, "x/v1", "Example");
        std::fs::remove_file(&file).expect("written above");
        match (loaded, expected) {
            (Ok(loaded), Ok(port)) => assert_eq!(loaded.port, port),
            (Err(error), Err(words)) => {
                let chain = format!(
                    "{error}: {}",
                    std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default()
                );
                assert!(chain.contains(words), "{chain}");
                assert!(chain.contains(&file.display().to_string()), "{chain}");
            }
            (loaded, expected) => panic!("{loaded:?} is not {expected:?}"),
        }
    }

    #[test]
    fn a_key_that_comes_twice_is_named_as_go_does() {
        let error = yaml::<BTreeMap<String, i32>>("kind: 1\nkind: 2\n").expect_err("two documents").to_string();
        assert!(error.contains("`---`") && error.contains("line 2") && !error.contains("Policy"), "{error}");
        let error =
            serde_saphyr::from_str::<BTreeMap<String, i32>>("a: 1\nb: 2\na: 3\n").expect_err("a is there twice");
        assert_eq!(yaml_error_message(&error), "yaml: unmarshal errors:\n  line 3: key \"a\" already set in map");
    }

    #[test]
    fn documents_keep_their_lines_and_comments() {
        let text = "# é\r\n---\r\n  a: |\r\n    ---\r\n--- # b\n\u{feff}b: 1\n---\n--- {c: \"\\ud83d\\ude00\"}\n---\nd: [\n---\ne: 1";
        let expected = [
            (1, "\n  a: |\n    ---\n"),
            (4, "# b\nb: 1\n"),
            (7, "{c: \"\\ud83d\\ude00\"}\n"),
            (8, "\nd: [\n---\ne: 1\n"),
        ];
        assert_eq!(documents(text), expected.map(|(above, document)| (above, document.to_owned())));
        assert_eq!(documents("  a: 1\n  b: 2"), [(0, "  a: 1\n  b: 2\n".to_owned())]);
    }

    #[test]
    fn whatever_follows_the_first_document_is_cut_off() {
        for first in
            ["a: 1\n", "\u{feff}---\na: é\r", "%YAML 1.1\n# a\n---\na: |\n  ---\n", "---\n", "{a: 1}\n...\n", "a\n"]
        {
            for rest in ["", "---", "---\nb: [", "--- @", "---\n\t\"", "---\n\u{1}"] {
                assert_eq!(first_document(&format!("{first}{rest}")), first, "{rest:?}");
            }
        }
    }

    #[test]
    fn unknown_fields_wrong_kinds_and_wrong_types_are_named() {
        check("apiVersion: x/v1\nkind: Example\nport: 80\n", Ok(80));
        check("apiVersion: x/v1\nkind: Example\nport: '8080'\n", Ok(8080));
        check("apiVersion: x/v1\nkind: Example\nport: 80\nprot: 1\n", Err("prot"));
        check("apiVersion: x/v1\nkind: Other\nport: 80\n\n", Err("expected apiVersion x/v1 and kind Example"));
        check("apiVersion: x/v1\nkind: Example\nport: many\n", Err("line 3"));
    }

    #[test]
    fn every_mix_of_line_ends_gives_the_same_lines() {
        for number in 0..3_usize.pow(7) {
            let text: String = (0..7).map(|place| ['a', '\r', '\n'][number / 3_usize.pow(place) % 3]).collect();
            assert!(lines(&text).eq(text.replace("\r\n", "\n").replace('\r', "\n").lines()), "{text:?}");
        }
        check("# a comment\rapiVersion: x/v1\rkind: Example\rport: 80\r", Ok(80));
    }

    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(default)]
    struct Tree {
        list: Vec<Tree>,
        map: BTreeMap<String, Tree>,
        optional: Option<Box<Tree>>,
    }

    #[test]
    fn every_spelling_of_null_is_empty_at_any_depth() {
        let parse = |text: &str| yaml::<Tree>(text).expect(text);
        let expected = parse("{list: [{}, {}], map: {a: {}}, optional: {}}");
        for null in ["", "~", "null", "Null"] {
            let text = "list:\n- _\n- list: _\nmap:\n  a: _\noptional:\n  map: _\n  optional: _\n";
            assert_eq!(parse(&text.replace('_', null)), expected, "{null}");
            assert_eq!(parse(&format!("--- {null}\n")), Tree::default(), "{null}");
        }
        assert!(yaml::<Tree>("list: 'null'").is_err());
    }
}

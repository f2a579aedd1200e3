//! Finds all duplicate keys of a YAML document. The deserializer reports only the first.

use std::borrow::Cow;
use std::collections::HashSet;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// How many duplicate keys are reported.
const MAX_REPORTED: usize = 100;

/// A collection whose end has not been read yet.
enum OpenCollection<'a> {
    Sequence,
    Mapping { keys: HashSet<Cow<'a, str>>, key: Option<Node<'a>> },
}

/// A key or a value. Only a scalar has a text.
struct Node<'a> {
    text: Option<Cow<'a, str>>,
    /// `None` for an omitted value.
    line: Option<usize>,
}

/// Returns `line 2: key "a" already set in map` for each duplicate. As in Go, the line is that of the value.
pub(super) fn find(yaml: &str) -> Vec<String> {
    let (mut found, mut open) = (Vec::new(), Vec::new());
    for (event, span) in Parser::new_from_str(yaml).map_while(Result::ok) {
        let line = Some(span.start.line());
        let node = match event {
            Event::SequenceStart { .. } => {
                open.push((line, OpenCollection::Sequence));
                continue;
            }
            Event::MappingStart { .. } => {
                open.push((line, OpenCollection::Mapping { keys: HashSet::new(), key: None }));
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                Node { text: None, line: open.pop().and_then(|(line, _)| line) }
            }
            Event::Scalar { value: text, style, .. } => {
                let is_omitted = matches!(style, ScalarStyle::Plain { implicit: true, .. });
                Node { text: Some(text), line: line.filter(|_| !is_omitted) }
            }
            Event::Alias { .. } => Node { text: None, line },
            _ => continue,
        };
        let Some((_, OpenCollection::Mapping { keys, key })) = open.last_mut() else { continue };
        match key.take() {
            None => *key = Some(node),
            Some(Node { text: Some(name), line }) if name != "<<" => {
                if let Some(name) = keys.replace(name) {
                    let (line, name) = (node.line.or(line).unwrap_or_default(), api::field::shortened(&name));
                    found.push(format!("line {line}: key {name:?} already set in map"));
                }
            }
            Some(_) => {}
        }
        if found.len() == MAX_REPORTED {
            break;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duplicate_is_reported_with_the_line_of_its_value() {
        for (yaml, expected) in [
            ("a: a\nb: [a, a, {a: 1}]\n", &[][..]),
            ("a: 1\na:\n  b: 1\n  b: 2\n", &[(4, "b"), (3, "a")]),
            ("a: &x 1\n'a': *x\na:\n\nb: 1\n", &[(2, "a"), (3, "a")]),
            ("{\n\t\"a\": [{\"b\": 1,\n\t\t\"b\": 2}]\n}", &[(3, "b")]),
        ] {
            let expected = expected.iter().map(|(line, key)| format!("line {line}: key {key:?} already set in map"));
            assert_eq!(find(yaml), expected.collect::<Vec<_>>(), "{yaml}");
        }
        assert_eq!(find(&"a: 1\n".repeat(1000)).len(), MAX_REPORTED);
    }
}

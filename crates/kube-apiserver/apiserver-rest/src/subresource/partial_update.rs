//! Changes a few fields of an encoded object. Only those are decoded, and all others are copied as bytes.

use std::borrow::Cow;
use std::collections::BTreeMap;

use apiserver_model::object;
use serde::de::{Deserialize, IgnoredAny};
use serde_json::{Map, Value};

/// The names of the fields to decode in `metadata`, `spec` and `status`, in that order.
pub type Fields = [&'static [&'static str]; 3];

const SECTIONS: [&str; 3] = ["metadata", "spec", "status"];

/// Encoded values by their names.
type Members<'a> = BTreeMap<&'a str, Cow<'a, [u8]>>;

/// Applies `change` to these fields of a served object, and returns the bytes to store. Returns `None` if `change`
/// does, or if the object is not in the form that [`object::encode`] gives to these three sections.
pub fn apply_to_fields(served: &[u8], fields: Fields, change: impl FnOnce(&Value) -> Option<Value>) -> Option<Vec<u8>> {
    let (head, mut rest) = object::split_type_meta(served)?;
    let (mut excerpt, mut sections) = (Map::new(), Vec::new());
    for (section, fields) in SECTIONS.into_iter().zip(fields) {
        parse_member_name(&mut rest).filter(|name| *name == section)?;
        let mut others = parse_members(&mut rest)?;
        let wanted = fields.iter().filter_map(|name| others.remove_entry(name));
        let wanted = wanted.map(|(name, json)| Some((name, serde_json::from_slice::<Value>(&json).ok()?)));
        excerpt.insert(section.to_owned(), wanted.collect::<Option<_>>()?);
        sections.push((section, others));
    }
    if rest != b"}" {
        return None;
    }
    let new = change(&excerpt.into())?;
    let mut out = Vec::with_capacity(2 * served.len());
    out.extend_from_slice(head);
    for (section, mut all) in sections {
        for (name, value) in new[section].as_object()? {
            all.insert(name, serde_json::to_vec(value).ok()?.into());
        }
        if section == "metadata" {
            all.remove("resourceVersion");
        }
        write_member(&mut out, section, b"{");
        all.iter().for_each(|(name, json)| write_member(&mut out, name, json));
        out.push(b'}');
    }
    out.push(b'}');
    Some(out)
}

/// Parses an object from the start of `json`.
fn parse_members<'a>(json: &mut &'a [u8]) -> Option<Members<'a>> {
    let mut all = Members::new();
    *json = json.strip_prefix(b"{")?;
    while !json.starts_with(b"}") {
        all.insert(parse_member_name(json)?, parse_value::<IgnoredAny>(json)?.1.into());
    }
    *json = &json[1..];
    Some(all)
}

/// Parses a member's name and the separators around it. Returns `None` if the name contains an escape.
fn parse_member_name<'a>(json: &mut &'a [u8]) -> Option<&'a str> {
    *json = json.strip_prefix(b",").unwrap_or(json);
    let (name, _) = parse_value(json)?;
    *json = json.strip_prefix(b":")?;
    Some(name)
}

/// Parses a value from the start of `json`, and returns it with its bytes.
fn parse_value<'a, T: Deserialize<'a>>(json: &mut &'a [u8]) -> Option<(T, &'a [u8])> {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter();
    Some((values.next()?.ok()?, json.split_off(..values.byte_offset())?))
}

fn write_member(out: &mut Vec<u8>, name: &str, json: &[u8]) {
    if !out.ends_with(b"{") {
        out.push(b',');
    }
    [&b"\""[..], name.as_bytes(), b"\":", json].iter().for_each(|part| out.extend_from_slice(part));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_encodings_fall_back_to_a_full_decode() {
        let copy = |tail: &str| {
            let served = format!(r#"{{"kind":"Pod","apiVersion":"v1","metadata":{{}},{tail}}}"#);
            apply_to_fields(served.as_bytes(), [&[]; 3], |old| Some(old.clone())).map(|new| new == served.as_bytes())
        };
        assert_eq!(copy(r#""spec":{"a":1,"b":"}\",{","c":null},"status":{}"#), Some(true));
        for tail in [
            r#""spec":{}"#,
            r#""spec":{},"status":{},"more":1"#,
            r#""spec":{"\"":1},"status":{}"#,
            r#""spec":{},"status":null"#,
        ] {
            assert_eq!(copy(tail), None, "{tail}");
        }
    }
}

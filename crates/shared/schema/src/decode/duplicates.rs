//! Finds duplicate fields anywhere in JSON text. It is used for patches, which have no schema.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::walk::report;

/// Returns a warning such as `duplicate field "spec.replicas"` for each duplicate.
pub fn duplicate_fields(text: &[u8]) -> Vec<String> {
    let mut found = Vec::new();
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let walk = Walk { path: &mut String::new(), found: &mut found };
    // The caller's decoder reports syntax errors.
    let _ = walk.deserialize(&mut deserializer);
    found
}

struct Walk<'a> {
    path: &'a mut String,
    found: &'a mut Vec<String>,
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let (mut seen, length) = (BTreeSet::new(), self.path.len());
        while let Some(key) = map.next_key::<String>()? {
            if seen.contains(&key) {
                report(self.found, "duplicate", self.path, &key);
            }
            self.path.extend([if length == 0 { "" } else { "." }, &key]);
            seen.insert(key);
            map.next_value_seed(Walk { path: self.path, found: self.found })?;
            self.path.truncate(length);
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        let length = self.path.len();
        for index in 0.. {
            let _ = write!(self.path, "[{index}]");
            let item = seq.next_element_seed(Walk { path: self.path, found: self.found })?;
            self.path.truncate(length);
            if item.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::duplicate_fields;

    #[test]
    fn repeated_fields_are_named_with_their_path() {
        let check = |text: &str, expected: &[&str]| assert_eq!(duplicate_fields(text.as_bytes()), expected, "{text}");
        check(r#"{"a": 1, "b": {"a": 2}}"#, &[]);
        check(r#"{"a": 1, "a": 2}"#, &[r#"duplicate field "a""#]);
        check(r#"{"s": {"l": [{"x": 1, "x": null}]}}"#, &[r#"duplicate field "s.l[0].x""#]);
        check("{", &[]);
    }

    #[test]
    fn what_is_said_is_less_than_what_was_sent() {
        let pairs: Vec<String> = (0..3000).map(|n| format!(r#""{n}":1,"{n}":1"#)).collect();
        let text = format!(r#"{{"{}":{{{}}}}}"#, "k".repeat(100_000), pairs.join(","));
        assert!((1..text.len()).contains(&duplicate_fields(text.as_bytes()).concat().len()));
    }
}

//! Decodes an object without its lists, which make up most of it and which no selector reads.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Objects of these sizes tend to consist of lists. For others, a second pass would cost more than it saves.
const SCANNED_BYTES: std::ops::Range<usize> = 1500..65_536;

/// Decodes an object with null in place of every list. Fails for the same input as a full decode.
pub fn decode_without_lists(json: &[u8]) -> Result<Value, serde_json::Error> {
    // Validating UTF-8 once is faster than doing so for each string.
    let json = std::str::from_utf8(json).map_err(serde_json::Error::custom)?;
    if SCANNED_BYTES.contains(&json.len())
        && let Some(Ok(Outline::<true>(outline))) = skim::without_lists(json).map(|short| serde_json::from_str(&short))
    {
        return Ok(outline);
    }
    serde_json::from_str(json).map(|outline: Outline<true>| outline.0)
}

/// A decoded value, or null if `KEPT` is false.
struct Outline<const KEPT: bool>(Value);

impl<'de, const KEPT: bool> Deserialize<'de> for Outline<KEPT> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ListSkippingVisitor::<KEPT>).map(Self)
    }
}

struct ListSkippingVisitor<const KEPT: bool>;

impl<'de, const KEPT: bool> Visitor<'de> for ListSkippingVisitor<KEPT> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        if !KEPT {
            while members.next_entry::<Outline<false>, Outline<false>>()?.is_some() {}
            return Ok(Value::Null);
        }
        let mut kept = Map::new();
        while let Some((name, value)) = members.next_entry::<Outline<KEPT>, Outline<KEPT>>()? {
            if let Value::String(name) = name.0 {
                kept.insert(name, value.0);
            }
        }
        Ok(kept.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        while items.next_element::<Outline<false>>()?.is_some() {}
        Ok(Value::Null)
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(KEPT.then_some(text).into())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(KEPT.then_some(value).into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(KEPT.then_some(number).into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(KEPT.then_some(number).into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(KEPT.then_some(number).into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_are_checked_and_left_out() {
        let outline = decode_without_lists(br#"{"a": {"b": "c", "d": -1, "e": true, "f": [{"g": 1}]}}"#).expect("JSON");
        assert_eq!(outline, json!({"a": {"b": "c", "d": -1, "e": true, "f": null}}));
        assert!(decode_without_lists(b"{\"a\": [\"\xff\"]}").is_err());
        assert!(decode_without_lists(("[".repeat(200) + &"]".repeat(200)).as_bytes()).is_err());
    }

    #[test]
    fn large_objects_are_checked_as_strictly() {
        let outline =
            |item: &str| decode_without_lists(format!(r#"{{"a":1,"b":["{:2000}",{item}]}}"#, "").as_bytes()).ok();
        for valid in ["{}", "1.5", " 1", r#""\ud83d\ude00""#] {
            assert_eq!(outline(valid), Some(json!({"a": 1, "b": null})), "{valid}");
        }
        for invalid in ["", "{1}", "1e999", r#""\ud83d""#, "1]"] {
            assert_eq!(outline(invalid), None, "{invalid}");
        }
    }
}

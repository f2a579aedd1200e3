//! Decodes a list response one item at a time, because parsed JSON is many times larger than its text.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// Passes each item to `visit`, and returns the continue token, which is empty on the last page.
pub fn read(body: &[u8], visit: &mut dyn FnMut(Value)) -> serde_json::Result<String> {
    serde_json::Deserializer::from_slice(body).deserialize_map(Page(visit))
}

struct Page<'a>(&'a mut dyn FnMut(Value));

impl<'de> Visitor<'de> for Page<'_> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list response")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<String, A::Error> {
        let mut metadata = Value::Null;
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "items" => map.next_value_seed(Items(&mut *self.0))?,
                "metadata" => metadata = map.next_value()?,
                _ => drop(map.next_value::<Value>()?),
            }
        }
        Ok(metadata["continue"].as_str().unwrap_or_default().to_owned())
    }
}

struct Items<'a>(&'a mut dyn FnMut(Value));

impl<'de> DeserializeSeed<'de> for Items<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Items<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or null")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            (self.0)(item);
        }
        Ok(())
    }
}

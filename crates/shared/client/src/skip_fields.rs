//! Decodes an object without the fields that a daemon never reads. The scheduler needs little of a pod, and skipping a
//! field is much faster than decoding and dropping it.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::value::CowStrDeserializer;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// Returns the fields to skip in the struct with the given name. They must be optional. It is not called for structs
/// inside maps and enums.
pub(crate) type SkippedFields = fn(&str) -> &'static [&'static str];

/// Decodes without the `skipped` fields. The format must be self-describing, as JSON is.
pub fn decode<'de, T: Deserialize<'de>, D: Deserializer<'de>>(inner: D, skipped: SkippedFields) -> Result<T, D::Error> {
    T::deserialize(Rules { skipped, here: &[] }.wrap(inner))
}

#[derive(Clone, Copy)]
struct Rules {
    skipped: SkippedFields,
    /// The fields to skip in the current struct.
    here: &'static [&'static str],
}

impl Rules {
    fn wrap<T>(self, inner: T) -> FieldSkipper<T> {
        FieldSkipper { inner, rules: self }
    }
}

/// Wraps each of serde's deserializers, visitors and accessors, to pass the rules to nested values.
struct FieldSkipper<T> {
    inner: T,
    rules: Rules,
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for FieldSkipper<D> {
    type Error = D::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let rules = Rules { here: (self.rules.skipped)(name), ..self.rules };
        self.inner.deserialize_struct(name, fields, rules.wrap(visitor))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_option(self.rules.wrap(visitor))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_seq(self.rules.wrap(visitor))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_newtype_struct(name, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.inner.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_ignored_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct tuple tuple_struct map
        identifier
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for FieldSkipper<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(self.rules.wrap(fields))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(self.rules.wrap(items))
    }

    fn visit_some<D: Deserializer<'de>>(self, some: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.rules.wrap(some))
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }
}

#[derive(Deserialize)]
#[serde(transparent)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de, A: MapAccess<'de>> MapAccess<'de> for FieldSkipper<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        while let Some(Name(name)) = self.inner.next_key()? {
            if !self.rules.here.contains(&&*name) {
                return seed.deserialize(CowStrDeserializer::new(name)).map(Some);
            }
            self.inner.next_value::<IgnoredAny>()?;
        }
        Ok(None)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.rules.wrap(seed))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for FieldSkipper<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(self.rules.wrap(seed))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for FieldSkipper<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.rules.wrap(value))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_is_passed_over_in_its_own_type_only() {
        let container = json!({"name": "a", "env": [{"name": "A"}], "resources": {"limits": {"cpu": "1"}},
            "livenessProbe": {"tcpSocket": {"port": 80}}, "tty": true, "command": null, "unknown": [1]});
        let mut pod = json!({"metadata": {"labels": {"env": "a"}, "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"containers": [container], "ephemeralContainers": [container]}});
        let skipped: SkippedFields = |of| if of == "Container" { &["env"] } else { &[] };
        let read: Pod = decode(&mut serde_json::Deserializer::from_str(&pod.to_string()), skipped).expect("a pod");
        pod["spec"]["containers"][0]["env"].take();
        assert_eq!(read, serde_json::from_value(pod).expect("a pod"));
    }
}

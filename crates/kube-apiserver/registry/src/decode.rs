//! Reads a JSON value into a typed object as Go's decoder would where serde's differs: a quantity may be a number, and
//! is kept in canonical form from the moment it is read. Types say which fields are quantities; no field names here.
//!
//! The public functions are `#[inline(never)]` so that other crates reuse the instances compiled here; see `codec`.
//!
//! An `events.k8s.io` Event whose `series` lacks `lastObservedTime` fails here with 400, before validation. Go's zero
//! time, `0001-01-01T00:00:00Z`, is preserved, whereas upstream treats it as unset.

use std::sync::LazyLock;

use api::quantity::Quantity;
use serde::de::value::{StrDeserializer, StringDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess, SeqAccess, Visitor,
};
use serde_json::{Error, Value};

/// The type name with which the generated types deserialize a quantity.
const QUANTITY: &str = "Quantity";
/// The only type with a required time, and the name of that field. Go accepts it without one, and uses `GO_ZERO_TIME`.
const CONDITION: &str = "Condition";
const TRANSITION_TIME: &str = "lastTransitionTime";
/// The only kind that is nested in another, a StatefulSet. Its Rust type requires its own `apiVersion` and `kind`, but
/// Go does not.
const PVC_KIND: &str = "PersistentVolumeClaim";
static GO_ZERO_TIME: LazyLock<Value> = LazyLock::new(|| "0001-01-01T00:00:00Z".into());

#[inline(never)]
pub fn from_value<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    T::deserialize(GoCompatDeserializer(value, Part::Any))
}

/// Decodes an object without `managedFields`, which make up a third of it and which no strategy reads.
#[inline(never)]
pub fn without_managed_fields<T: DeserializeOwned>(object: &Value) -> Result<T, Error> {
    T::deserialize(GoCompatDeserializer(object, Part::Object))
}

/// Like [`without_managed_fields`], and also without the spec.
pub(crate) fn without_spec<T: DeserializeOwned>(object: &Value) -> Result<T, Error> {
    T::deserialize(GoCompatDeserializer(object, Part::WithoutSpec))
}

/// Like [`without_managed_fields`], for the metadata alone.
#[inline(never)]
pub fn metadata_without_managed_fields<T: DeserializeOwned>(metadata: &Value) -> Result<T, Error> {
    T::deserialize(GoCompatDeserializer(metadata, Part::Metadata))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Object,
    WithoutSpec,
    Metadata,
    Claim,
    Any,
}

/// A deserializer of a value, which also wraps all nested values.
struct GoCompatDeserializer<'a>(&'a Value, Part);

/// Returns the canonical form of a quantity, or upstream's error.
fn canonical_quantity(value: &Value) -> Result<String, Error> {
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        other => other.to_string(),
    };
    text.parse::<Quantity>().map(|q| q.to_string()).map_err(Error::custom)
}

impl<'de> Deserializer<'de> for GoCompatDeserializer<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(Items(items.iter())),
            Value::Object(fields) => {
                visitor.visit_map(Fields { fields: fields.iter(), value: None, of: self.1, fallback: None })
            }
            // Delegating to `Value` would compile a second decoder for every struct.
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Number(number) => number.deserialize_any(visitor),
            Value::String(text) => visitor.visit_borrowed_str(text),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Value::Object(fields) if name == CONDITION && fields.get(TRANSITION_TIME).is_none_or(Value::is_null) => {
                let fallback = Some((TRANSITION_TIME, &*GO_ZERO_TIME));
                visitor.visit_map(Fields { fields: fields.iter(), value: None, of: self.1, fallback })
            }
            _ if name == PVC_KIND && self.1 == Part::Any => {
                GoCompatDeserializer(self.0, Part::Claim).deserialize_any(visitor)
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        if name == QUANTITY {
            return visitor.visit_newtype_struct(StringDeserializer::<Error>::new(canonical_quantity(self.0)?));
        }
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map enum identifier ignored_any
    }
}

struct Items<'a>(std::slice::Iter<'a, Value>);

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.0.next().map(|value| seed.deserialize(GoCompatDeserializer(value, Part::Any))).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

struct Fields<'a> {
    fields: serde_json::map::Iter<'a>,
    value: Option<(&'a Value, Part)>,
    of: Part,
    /// A field that is absent or null, and the value to use for it.
    fallback: Option<(&'static str, &'a Value)>,
}

impl<'de> MapAccess<'de> for Fields<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let (of, fallback) = (self.of, self.fallback);
        let is_read = |key: &str| {
            !matches!(
                (of, key),
                (Part::Metadata, "managedFields") | (Part::WithoutSpec, "spec") | (Part::Claim, "apiVersion" | "kind")
            ) && fallback.is_none_or(|(name_of_fallback, _)| name_of_fallback != key)
        };
        let found = self.fields.by_ref().find(|(key, _)| is_read(key)).map(|(key, value)| (key.as_str(), value));
        let Some((key, value)) = found.or_else(|| self.fallback.take()) else { return Ok(None) };
        let part = match (of, key) {
            (Part::Object | Part::WithoutSpec, "metadata") => Part::Metadata,
            _ => Part::Any,
        };
        self.value = Some((value, part));
        let key: StrDeserializer<'_, Error> = key.into_deserializer();
        seed.deserialize(key).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (value, part) = self.value.take().expect("serde asks for a value after its key");
        seed.deserialize(GoCompatDeserializer(value, part))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{ConfigMap, ResourceRequirements};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
    use serde_json::json;

    use super::*;

    #[test]
    fn quantities_are_canonical_from_the_start() {
        let value = json!({"limits": {"cpu": 1, "memory": "1024Mi"}, "requests": {"cpu": 0.5}});
        let read: ResourceRequirements = from_value(&value).expect("numbers are quantities");
        let expected = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}});
        assert_eq!(serde_json::to_value(read).expect("writes"), expected);
    }

    #[test]
    fn a_condition_may_lack_its_time() {
        for condition in [json!({"type": "a", "status": "True"}), json!({"lastTransitionTime": null, "type": "a"})] {
            let mut condition = condition;
            condition["reason"] = "r".into();
            condition["message"] = "m".into();
            condition["status"] = "True".into();
            let read: Condition = from_value(&condition).expect("Go takes it");
            assert_eq!((read.type_.as_str(), read.last_transition_time.0.as_second() < 0), ("a", true));
        }
    }

    #[test]
    fn owners_are_left_out_where_they_are_and_nowhere_else() {
        let object =
            json!({"metadata": {"name": "a", "managedFields": [{"manager": "m"}]}, "data": {"managedFields": "x"}});
        let read: ConfigMap = without_managed_fields(&object).expect("a map");
        assert_eq!((read.metadata.managed_fields, read.metadata.name.as_deref()), (None, Some("a")));
        assert_eq!(read.data.expect("data")["managedFields"], "x");
    }

    #[test]
    fn a_claim_template_may_call_itself_anything() {
        let spec = json!({"volumeClaimTemplates": [{"apiVersion": "apps/v1", "kind": "Claim"}]});
        from_value::<k8s_openapi::api::apps::v1::StatefulSetSpec>(&spec).expect("Go takes it");
    }

    #[test]
    fn a_bad_quantity_is_refused_in_upstreams_words() {
        let error = from_value::<ResourceRequirements>(&json!({"limits": {"cpu": "a"}})).expect_err("no quantity");
        assert_eq!(
            error.to_string(),
            "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'"
        );
    }
}

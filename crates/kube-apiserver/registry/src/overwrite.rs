//! Serializes a typed object over the JSON value that it was read from. The result equals that of
//! `serde_json::to_value`, but unchanged values are reused. Defaulting changes only a few fields, and rebuilding the
//! whole tree costs far more.

use std::borrow::Cow;

use serde::Serialize;
use serde::ser::{Error as _, Impossible, SerializeMap, SerializeSeq, SerializeStruct, Serializer};
use serde_json::{Error, Map, Value};

/// Leaves out the top-level field `skipped`. After an error, the value is partly written.
pub fn overwrite(value: &mut Value, typed: &impl Serialize, skipped: Option<&'static str>) -> Result<(), Error> {
    typed.serialize(Target { value, written: &mut Vec::with_capacity(64), skipped })
}

/// The members that have been written so far, of all objects that are still open.
type WrittenKeys = Vec<Cow<'static, str>>;

struct Target<'a> {
    value: &'a mut Value,
    skipped: Option<&'static str>,
    written: &'a mut WrittenKeys,
}

impl Target<'_> {
    fn set(self, value: impl Into<Value>) -> Result<(), Error> {
        *self.value = value.into();
        Ok(())
    }
}

fn unsupported_type_error<T>() -> Result<T, Error> {
    Err(Error::custom("unsupported data type in API object"))
}

macro_rules! scalars {
    ($($method:ident($of:ty))*) => {
        $( fn $method(self, scalar: $of) -> Result<(), Error> { self.set(scalar) } )*
    };
}

impl<'a> Serializer for Target<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Items<'a>;
    type SerializeMap = Members<'a>;
    type SerializeStruct = Members<'a>;
    type SerializeTuple = Impossible<(), Error>;
    type SerializeTupleStruct = Impossible<(), Error>;
    type SerializeTupleVariant = Impossible<(), Error>;
    type SerializeStructVariant = Impossible<(), Error>;

    scalars! {
        serialize_bool(bool) serialize_f32(f32) serialize_f64(f64) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
    }

    fn serialize_str(self, text: &str) -> Result<(), Error> {
        if *self.value == *text { Ok(()) } else { self.set(text) }
    }

    fn serialize_char(self, letter: char) -> Result<(), Error> {
        self.set(letter.to_string())
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.set(Value::Null)
    }

    fn serialize_unit_struct(self, _: &str) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, inner: &T) -> Result<(), Error> {
        inner.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, inner: &T) -> Result<(), Error> {
        inner.serialize(self)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Items<'a>, Error> {
        if !self.value.is_array() {
            *self.value = Value::Array(Vec::new());
        }
        let items = self.value.as_array_mut().expect("it was just made one");
        Ok(Items { items, count: 0, written: self.written })
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Members<'a>, Error> {
        if !self.value.is_object() {
            *self.value = Map::new().into();
        }
        let members = self.value.as_object_mut().expect("it was just made one");
        Ok(Members {
            members,
            skipped: self.skipped,
            first: self.written.len(),
            written: self.written,
            key: String::new(),
        })
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Members<'a>, Error> {
        self.serialize_map(None)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Result<(), Error> {
        unsupported_type_error()
    }

    fn serialize_tuple(self, _: usize) -> Result<Self::SerializeTuple, Error> {
        unsupported_type_error()
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self::SerializeTuple, Error> {
        unsupported_type_error()
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, _: &str, _: usize) -> Result<Self::SerializeTuple, Error> {
        unsupported_type_error()
    }

    fn serialize_struct_variant(self, _: &str, _: u32, _: &str, _: usize) -> Result<Self::SerializeTuple, Error> {
        unsupported_type_error()
    }
}

struct Items<'a> {
    items: &'a mut Vec<Value>,
    count: usize,
    written: &'a mut WrittenKeys,
}

impl Items<'_> {
    fn next(&mut self) -> Target<'_> {
        if self.count == self.items.len() {
            self.items.push(Value::Null);
        }
        self.count += 1;
        Target { value: &mut self.items[self.count - 1], written: self.written, skipped: None }
    }
}

impl SerializeSeq for Items<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
        item.serialize(self.next())
    }

    fn end(self) -> Result<(), Error> {
        self.items.truncate(self.count);
        Ok(())
    }
}

struct Members<'a> {
    members: &'a mut Map<String, Value>,
    skipped: Option<&'static str>,
    written: &'a mut WrittenKeys,
    /// The index in `written` at which this object's members begin.
    first: usize,
    /// The key of a map entry whose value comes next.
    key: String,
}

impl Members<'_> {
    // Not generic, or it would be compiled once for each field of the API.
    fn write(&mut self, name: Cow<'static, str>, write: &dyn Fn(Target<'_>) -> Result<(), Error>) -> Result<(), Error> {
        if self.skipped == Some(&*name) {
            return Ok(());
        }
        let value = match self.members.get_mut(&*name) {
            Some(value) => value,
            None => self.members.entry(&*name).or_insert(Value::Null),
        };
        self.written.push(name);
        write(Target { value, written: self.written, skipped: None })
    }

    /// Removes the members that have not been written.
    fn finish(self) -> Result<(), Error> {
        let own = &mut self.written[self.first..];
        if own.len() != self.members.len() {
            own.sort_unstable();
            self.members.retain(|name, _| own.binary_search_by(|one| str::cmp(one, name)).is_ok());
        }
        self.written.truncate(self.first);
        Ok(())
    }
}

impl SerializeStruct for Members<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, field: &T) -> Result<(), Error> {
        self.write(name.into(), &|place| field.serialize(place))
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl SerializeMap for Members<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        let Value::String(key) = serde_json::to_value(key)? else { return unsupported_type_error() };
        self.key = key;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let key = std::mem::take(&mut self.key);
        self.write(key.into(), &|place| value.serialize(place))
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Secret;
    use serde_json::json;

    use super::*;

    #[test]
    fn anything_over_anything_is_the_latter() {
        let plain = [json!(null), json!(true), json!(1), json!(-1.5), json!(""), json!("a"), json!([]), json!({})];
        let around = |v: &Value| [json!([v]), json!([1, v]), json!({"a": v}), json!({"b": v, "a": {"b": 1}, "c": 2})];
        let values: Vec<Value> = plain.iter().flat_map(around).chain(plain.clone()).collect();
        let nested: Vec<Value> = values.iter().flat_map(around).chain(values.clone()).collect();
        for (before, after) in nested.iter().flat_map(|before| nested.iter().map(move |after| (before, after))) {
            let mut value = before.clone();
            overwrite(&mut value, after, None).expect("JSON");
            assert_eq!(value, *after, "over {before}");
        }
    }

    #[test]
    fn what_is_the_same_is_not_made_anew() {
        let metadata = json!({"name": "a", "labels": {"x": "y"}, "creationTimestamp": "2026-01-01T00:00:00Z"});
        let mut value = json!({"metadata": metadata, "data": {"k": "dg=="}, "type": "Opaque", "unknown": 1});
        let mut secret: Secret = crate::decode::from_value(&value).expect("a secret");
        (secret.type_, secret.immutable) = (None, Some(true));
        let place = |value: &Value| value["metadata"]["labels"]["x"].as_str().map(str::as_ptr);
        let before = place(&value);
        overwrite(&mut value, &secret, None).expect("JSON");
        assert_eq!(value, serde_json::to_value(&secret).expect("JSON"));
        assert_eq!(place(&value), before);
    }
}

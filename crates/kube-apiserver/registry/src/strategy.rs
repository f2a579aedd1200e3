//! The contract between a kind and the API server's generic store.
//!
//! Order on create: decode → `default` → admission → `prepare_create` → `validate_create` → write.
//! Order on update: decode → `default` → admission → `prepare_update(old)` → `validate_update(old)` → write, for the
//! main resource and, with `status: true`, for the status subresource (which keeps the old spec).

mod changes;
mod draft;
mod steps;
pub(crate) mod zero_values;

use api::ErrorList;
use k8s_openapi::Metadata;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Error, Value};

pub use self::changes::Changed;
pub use self::draft::{ConversionCounts, Decoded, Draft};
use crate::decode::without_managed_fields;

/// The limit on JSON objects in a resource. Three bytes of a body, `{},`, take kilobytes as a container with its
/// defaults. No real resource of 1.5 MiB has this many.
const MAX_JSON_OBJECTS: usize = 100_000;

/// The properties of a write that a strategy may use besides the objects.
#[derive(Clone, Debug)]
pub struct Context {
    pub now: jiff::Timestamp,
    pub namespace: String,
    /// Whether the write is to `/status`, or to a subresource that changes a part of the status.
    pub status: bool,
    /// Whether the write is to the `approval` subresource of a CSR.
    pub approval: bool,
}

/// The rules of one kind, over its typed form.
pub trait Strategy: Send + Sync + 'static {
    type Object: Metadata<Ty = ObjectMeta> + DeserializeOwned + Serialize + Clone + Send + Sync;

    const HAS_FLOAT_FIELDS: bool = false;

    /// Whether the spec and the rest of the object are defaulted independently of each other. In a status write,
    /// `prepare_update` is then given no specs, and `validate_update` only the old one, which is kept
    /// (docs/design/api-server.md).
    const STATUS_INDEPENDENT_OF_SPEC: bool = false;

    /// Whether `prepare_update` of the main resource neither reads nor changes a spec, so that none is decoded for it.
    const PREPARE_UPDATE_IGNORES_SPEC: bool = false;

    /// Whether status validation reads the old spec. Turning this off requires [`Self::STATUS_INDEPENDENT_OF_SPEC`].
    const STATUS_NEEDS_SPEC: bool = true;

    /// Whether `prepare_create` or `prepare_update` can change a defaulted object. Turning this off saves an encoding.
    const PREPARE_CHANGES_OBJECT: bool = true;

    /// Whether preparation changes no spec, apart from restoring the old one in a status write. The spec is then
    /// encoded only once.
    const PREPARE_KEEPS_SPEC: bool = false;

    /// Whether `metadata.generation` counts changes of the spec.
    const HAS_GENERATION: bool = false;

    /// Whether a PUT to a missing object creates it.
    const ALLOW_CREATE_ON_UPDATE: bool = false;

    /// Whether an update may omit the resourceVersion.
    const ALLOW_UNCONDITIONAL_UPDATE: bool = true;

    /// Whether a delete without a propagation policy orphans the dependents, as it did before garbage collection
    /// existed.
    const ORPHANS_BY_DEFAULT: bool = false;

    /// Decodes the `changed` parts of `spec` into the object. Returns false to have the whole object decoded instead.
    fn refresh_spec(&self, _object: &mut Self::Object, _spec: &Value, _changed: Changed) -> Result<bool, Error> {
        Ok(false)
    }

    /// Returns true if `prepare_create` would not change this object's spec, which is then not encoded again.
    fn prepare_create_keeps_spec(&self, _object: &Self::Object) -> bool {
        Self::PREPARE_KEEPS_SPEC
    }

    /// Returns true if preparation would not change this defaulted object, which is then not encoded again.
    ///
    /// `old` is `None` for a create. With [`Self::STATUS_INDEPENDENT_OF_SPEC`], a status write must ignore both specs.
    fn is_prepared(&self, _new: &Self::Object, _old: Option<&Self::Object>, _ctx: &Context) -> bool {
        false
    }

    /// Applies upstream's defaults. Must be idempotent.
    fn default(&self, _object: &mut Self::Object) {}

    /// Resets the fields that a create may not set, such as the status.
    fn prepare_create(&self, _object: &mut Self::Object, _ctx: &Context) {}

    /// Restores the fields that this write may not change: the status, or with `ctx.status` the spec.
    fn prepare_update(&self, _new: &mut Self::Object, _old: &Self::Object, _ctx: &Context) {}

    fn validate_create(&self, object: &Self::Object, ctx: &Context) -> ErrorList;

    /// Validates an update, including immutable fields. The server validates the metadata itself.
    fn validate_update(&self, new: &Self::Object, _old: &Self::Object, ctx: &Context) -> ErrorList {
        self.validate_create(new, ctx)
    }

    /// Warnings for the client (`Warning:` headers), on create and update.
    fn warnings(&self, _object: &Self::Object) -> Vec<String> {
        Vec::new()
    }

    /// The warnings of an update, if they depend on the stored object.
    fn update_warnings(&self, new: &Self::Object, _old: &Self::Object) -> Vec<String> {
        self.warnings(new)
    }

    /// The warnings of a status write.
    fn status_warnings(&self, _object: &Self::Object) -> Vec<String> {
        Vec::new()
    }

    /// Returns the default grace period of a delete, or `None` if the kind is deleted immediately.
    fn grace_period_seconds(&self, _object: &Self::Object) -> Option<i64> {
        None
    }
}

/// The constants of a [`Strategy`] that the API server reads. Each is documented there.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    pub has_generation: bool,
    pub allow_create_on_update: bool,
    pub allow_unconditional_update: bool,
    pub orphans_by_default: bool,
    pub independent_status: bool,
}

pub type Checked = (ErrorList, Vec<String>);

/// A [`Strategy`] over JSON values. A value that does not fit the kind's type is an error with serde's message, which
/// the server turns into a 400.
///
/// The steps of one write share typed objects through [`Decoded`], which a [`Draft`] keeps up to date. A step
/// that runs on its own takes an empty one.
pub trait Erased: Send + Sync {
    fn flags(&self) -> Flags;

    fn fill_defaults(&self, _object: &mut Value, _: &mut Decoded) -> Result<(), Error> {
        Ok(())
    }

    fn prepare_create(&self, _object: &mut Value, _: &Context, _: &mut Decoded) -> Result<(), Error> {
        Ok(())
    }

    fn prepare_update(&self, _new: &mut Value, _old: &Value, _: &Context, _: &mut Decoded) -> Result<(), Error> {
        Ok(())
    }

    /// Validates an update, or a create if `old` is `None`.
    fn check(&self, _new: &Value, _old: Option<&Value>, _: &Context, _: &mut Decoded) -> Result<Checked, Error> {
        Ok(Checked::default())
    }

    /// Returns the warnings of a create. Unlike [`Self::check`], it also returns them for an invalid object.
    fn warnings(&self, _object: &Value) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    fn grace_period_seconds(&self, _object: &Value) -> Result<Option<i64>, Error> {
        Ok(None)
    }
}

impl dyn Erased + '_ {
    /// Applies the defaults to an object that is not in a [`Draft`].
    pub fn default(&self, object: &mut Value) -> Result<(), Error> {
        self.fill_defaults(object, &mut Decoded::default())
    }
}

impl<S: Strategy> Erased for S {
    fn flags(&self) -> Flags {
        Flags {
            has_generation: S::HAS_GENERATION,
            allow_create_on_update: S::ALLOW_CREATE_ON_UPDATE,
            allow_unconditional_update: S::ALLOW_UNCONDITIONAL_UPDATE,
            orphans_by_default: S::ORPHANS_BY_DEFAULT,
            independent_status: S::STATUS_INDEPENDENT_OF_SPEC,
        }
    }

    fn fill_defaults(&self, object: &mut Value, decoded: &mut Decoded) -> Result<(), Error> {
        steps::default(self, object, decoded)
    }

    fn prepare_create(&self, object: &mut Value, ctx: &Context, decoded: &mut Decoded) -> Result<(), Error> {
        steps::prepare_create(self, object, ctx, decoded)
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, ctx: &Context, decoded: &mut Decoded) -> Result<(), Error> {
        steps::prepare_update(self, new, old, ctx, decoded)
    }

    fn check(&self, new: &Value, old: Option<&Value>, ctx: &Context, decoded: &mut Decoded) -> Result<Checked, Error> {
        steps::check(self, new, old, ctx, decoded)
    }

    fn warnings(&self, object: &Value) -> Result<Vec<String>, Error> {
        Ok(Strategy::warnings(self, &without_managed_fields(object)?))
    }

    fn grace_period_seconds(&self, object: &Value) -> Result<Option<i64>, Error> {
        Ok(Strategy::grace_period_seconds(self, &without_managed_fields(object)?))
    }
}

/// Rejects an object that would take far more memory when decoded than as a request.
pub fn check_size(object: &Value) -> Result<(), Error> {
    if count_json_objects(object) > count_json_objects(&object["metadata"]["managedFields"]) + MAX_JSON_OBJECTS {
        return Err(serde::de::Error::custom(format!("the resource contains more than {MAX_JSON_OBJECTS} objects")));
    }
    Ok(())
}

/// Returns false if encoded JSON is certain to pass [`check_size`].
pub fn may_exceed_size(json: &[u8]) -> bool {
    json.len() > MAX_JSON_OBJECTS && json.iter().filter(|byte| **byte == b'{').nth(MAX_JSON_OBJECTS).is_some()
}

fn count_json_objects(value: &Value) -> usize {
    match value {
        Value::Object(members) => 1 + members.values().map(count_json_objects).sum::<usize>(),
        Value::Array(items) => items.iter().map(count_json_objects).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn empty_metadata_is_omitted() {
        let mut object = json!({"metadata": {"name": "a", "ownerReferences": [], "labels": {}, "finalizers": ["x"]}});
        assert!(steps::omit_empty_metadata(&mut object));
        assert_eq!(object, json!({"metadata": {"name": "a", "finalizers": ["x"]}}));
    }
}

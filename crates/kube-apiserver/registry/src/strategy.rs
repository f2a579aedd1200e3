//! The contract between a kind and the API server's generic store.
//!
//! Order on create: decode → `default` → admission → `prepare_create` → `validate_create` → write.
//! Order on update: decode → `default` → admission → `prepare_update(old)` → `validate_update(old)` → write, for the main
//! resource and, with `status: true`, for the status subresource (which keeps the old spec).

mod changes;
mod draft;
mod steps;
pub(crate) mod zero_values;

use api::ErrorList;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

pub use self::changes::Changed;
pub use self::draft::{Conversions, Decoded, Draft};

/// The most JSON objects in a resource. Three bytes of a body, `{},`, take kilobytes as a container with its defaults.
/// No real resource of 1.5 MiB has this many.
const MAX_PARTS: usize = 100_000;

/// The properties of a write that a strategy may use besides the objects.
#[derive(Clone, Debug)]
pub struct Context {
    pub now: jiff::Timestamp,
    pub namespace: String,
    /// Seed for what must be chosen at random (node ports, cluster IPs are allocated by the API server, not here).
    pub seed: u64,
    /// Whether the write is to `/status`, or to a subresource that changes a part of the status.
    pub status: bool,
    /// Whether the write is to the `approval` subresource of a CSR.
    pub approval: bool,
}

/// The rules of one kind, over its typed form.
pub trait Strategy: Send + Sync + 'static {
    type Object: DeserializeOwned + Serialize + Clone + Send + Sync;

    /// Whether the kind has floating-point fields.
    const FRACTIONS: bool = false;

    /// Whether the spec and the rest of the object are defaulted independently of each other. In a status write,
    /// `prepare_update` is then given no specs, and `validate_update` only the old one, which is kept
    /// (docs/design/api-server.md).
    const INDEPENDENT_STATUS: bool = false;

    /// Whether `prepare_update` of the main resource neither reads nor changes a spec, so that none is decoded for it.
    const PREPARES_WITHOUT_SPEC: bool = false;

    /// Whether `validate_update` of the status reads the old spec. Only [`Self::INDEPENDENT_STATUS`] kinds may turn this off.
    const STATUS_NEEDS_SPEC: bool = true;

    /// Whether `prepare_create` or `prepare_update` can change a defaulted object. Turning this off saves an encoding.
    const PREPARES: bool = true;

    /// Whether preparation changes no spec, apart from restoring the old one in a status write. The spec is then
    /// encoded only once.
    const PREPARE_KEEPS_SPEC: bool = false;

    /// Returns the object's metadata. Without it, an edit of the metadata decodes the whole object again.
    fn metadata_mut<'a>(&self, _object: &'a mut Self::Object) -> Option<&'a mut ObjectMeta> {
        None
    }

    /// Decodes the `changed` parts of `spec` into the object. Returns false to have the whole object decoded instead.
    fn refresh_spec(
        &self,
        _object: &mut Self::Object,
        _spec: &Value,
        _changed: Changed,
    ) -> Result<bool, serde_json::Error> {
        Ok(false)
    }

    /// Returns true if `prepare_create` would not change this object's spec, which is then not encoded again.
    fn prepare_create_keeps_spec(&self, _object: &Self::Object) -> bool {
        Self::PREPARE_KEEPS_SPEC
    }

    /// Returns true if preparation would not change this defaulted object, which is then not encoded again.
    ///
    /// `old` is `None` for a create. A status write of a [`Self::INDEPENDENT_STATUS`] kind must ignore both specs.
    fn is_prepared(&self, _new: &Self::Object, _old: Option<&Self::Object>, _ctx: &Context) -> bool {
        false
    }

    /// Fills in what upstream's defaulting fills in. Must be idempotent.
    fn default(&self, object: &mut Self::Object);

    /// Clears what a creator may not set (status), sets generation-independent bookkeeping.
    fn prepare_create(&self, _object: &mut Self::Object, _ctx: &Context) {}

    /// Carries over what this write may not change: `status` for the main resource, everything but `status` (and
    /// metadata that the status endpoint may change) when `ctx.status`.
    fn prepare_update(&self, _new: &mut Self::Object, _old: &Self::Object, _ctx: &Context) {}

    fn validate_create(&self, object: &Self::Object, ctx: &Context) -> ErrorList;

    /// Includes immutability rules. The server has already checked ObjectMeta itself.
    fn validate_update(&self, new: &Self::Object, old: &Self::Object, ctx: &Context) -> ErrorList;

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

    /// Whether metadata.generation counts changes of this kind (it has a spec that controllers observe).
    fn has_generation(&self) -> bool {
        false
    }

    /// Whether a PUT to a missing object creates it.
    fn allow_create_on_update(&self) -> bool {
        false
    }

    /// Whether an update without a resourceVersion is taken as unconditional.
    fn allow_unconditional_update(&self) -> bool {
        true
    }

    /// Whether a delete without a propagation policy orphans the dependents, as it did before garbage collection
    /// existed.
    fn orphans_by_default(&self) -> bool {
        false
    }

    /// The default grace period for a delete, when the kind is deleted gracefully (pods); `None`: at once.
    fn grace_period_seconds(&self, _object: &Self::Object) -> Option<i64> {
        None
    }
}

/// A strategy with its type erased: objects are JSON values. A value that does not fit the kind's type is an error
/// with serde's message, which the server turns into a 400.
pub trait Erased: Send + Sync {
    fn default(&self, object: &mut Value) -> Result<(), serde_json::Error>;
    fn prepare_create(&self, object: &mut Value, ctx: &Context) -> Result<(), serde_json::Error>;
    fn prepare_update(&self, new: &mut Value, old: &Value, ctx: &Context) -> Result<(), serde_json::Error>;
    fn validate_create(&self, object: &Value, ctx: &Context) -> Result<ErrorList, serde_json::Error>;
    fn validate_update(&self, new: &Value, old: &Value, ctx: &Context) -> Result<ErrorList, serde_json::Error>;
    fn warnings(&self, object: &Value) -> Result<Vec<String>, serde_json::Error>;
    fn has_generation(&self) -> bool;
    fn allow_create_on_update(&self) -> bool;
    fn allow_unconditional_update(&self) -> bool;
    fn orphans_by_default(&self) -> bool;
    fn grace_period_seconds(&self, object: &Value) -> Result<Option<i64>, serde_json::Error>;

    /// See [`Strategy::INDEPENDENT_STATUS`].
    fn has_independent_status(&self) -> bool {
        false
    }

    /// Runs [`Self::prepare_create`] and [`Self::check`], decoding the object only once if possible.
    fn prepare_and_check_create(
        &self,
        object: &mut Value,
        ctx: &Context,
    ) -> Result<(ErrorList, Vec<String>), serde_json::Error> {
        let decoded = &mut Decoded::default();
        self.prepare_create_with(object, ctx, decoded)?;
        self.check_with(object, None, ctx, decoded)
    }

    /// Returns the errors and warnings of a new or updated object.
    fn check(
        &self,
        new: &Value,
        old: Option<&Value>,
        ctx: &Context,
    ) -> Result<(ErrorList, Vec<String>), serde_json::Error> {
        let errors = old.map_or_else(|| self.validate_create(new, ctx), |old| self.validate_update(new, old, ctx))?;
        Ok((errors, self.warnings(new)?))
    }

    /// Like [`Self::default`], sharing typed objects with the other steps of a [`Draft`].
    fn default_with(&self, object: &mut Value, _decoded: &mut Decoded) -> Result<(), serde_json::Error> {
        self.default(object)
    }

    /// Like [`Self::prepare_create`], sharing typed objects with the other steps of a [`Draft`].
    fn prepare_create_with(
        &self,
        object: &mut Value,
        ctx: &Context,
        _decoded: &mut Decoded,
    ) -> Result<(), serde_json::Error> {
        self.prepare_create(object, ctx)
    }

    /// Like [`Self::prepare_update`], sharing typed objects with the other steps of a [`Draft`].
    fn prepare_update_with(
        &self,
        new: &mut Value,
        old: &Value,
        ctx: &Context,
        _decoded: &mut Decoded,
    ) -> Result<(), serde_json::Error> {
        self.prepare_update(new, old, ctx)
    }

    /// Like [`Self::check`], sharing typed objects with the other steps of a [`Draft`].
    fn check_with(
        &self,
        new: &Value,
        old: Option<&Value>,
        ctx: &Context,
        _decoded: &mut Decoded,
    ) -> Result<(ErrorList, Vec<String>), serde_json::Error> {
        self.check(new, old, ctx)
    }
}

impl<S: Strategy> Erased for S {
    fn default(&self, object: &mut Value) -> Result<(), serde_json::Error> {
        self.default_with(object, &mut Decoded::default())
    }

    fn default_with(&self, object: &mut Value, decoded: &mut Decoded) -> Result<(), serde_json::Error> {
        steps::default(self, object, decoded)
    }

    fn prepare_create(&self, object: &mut Value, ctx: &Context) -> Result<(), serde_json::Error> {
        self.prepare_create_with(object, ctx, &mut Decoded::default())
    }

    fn prepare_create_with(
        &self,
        object: &mut Value,
        ctx: &Context,
        decoded: &mut Decoded,
    ) -> Result<(), serde_json::Error> {
        steps::prepare_create(self, object, ctx, decoded)
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, ctx: &Context) -> Result<(), serde_json::Error> {
        self.prepare_update_with(new, old, ctx, &mut Decoded::default())
    }

    fn prepare_update_with(
        &self,
        new: &mut Value,
        old: &Value,
        ctx: &Context,
        decoded: &mut Decoded,
    ) -> Result<(), serde_json::Error> {
        steps::prepare_update(self, new, old, ctx, decoded)
    }

    fn check(
        &self,
        new: &Value,
        old: Option<&Value>,
        ctx: &Context,
    ) -> Result<(ErrorList, Vec<String>), serde_json::Error> {
        self.check_with(new, old, ctx, &mut Decoded::default())
    }

    fn check_with(
        &self,
        new: &Value,
        old: Option<&Value>,
        ctx: &Context,
        decoded: &mut Decoded,
    ) -> Result<(ErrorList, Vec<String>), serde_json::Error> {
        steps::check(self, new, old, ctx, decoded)
    }

    fn has_independent_status(&self) -> bool {
        S::INDEPENDENT_STATUS
    }

    fn validate_create(&self, object: &Value, ctx: &Context) -> Result<ErrorList, serde_json::Error> {
        Ok(Strategy::validate_create(self, &typed::<S>(object)?, ctx))
    }

    fn validate_update(&self, new: &Value, old: &Value, ctx: &Context) -> Result<ErrorList, serde_json::Error> {
        Ok(Strategy::validate_update(self, &typed::<S>(new)?, &typed::<S>(old)?, ctx))
    }

    fn warnings(&self, object: &Value) -> Result<Vec<String>, serde_json::Error> {
        Ok(Strategy::warnings(self, &typed::<S>(object)?))
    }

    fn has_generation(&self) -> bool {
        Strategy::has_generation(self)
    }

    fn allow_create_on_update(&self) -> bool {
        Strategy::allow_create_on_update(self)
    }

    fn allow_unconditional_update(&self) -> bool {
        Strategy::allow_unconditional_update(self)
    }

    fn orphans_by_default(&self) -> bool {
        Strategy::orphans_by_default(self)
    }

    fn grace_period_seconds(&self, object: &Value) -> Result<Option<i64>, serde_json::Error> {
        Ok(Strategy::grace_period_seconds(self, &typed::<S>(object)?))
    }
}

/// Rejects an object that would take far more memory when decoded than as a request.
pub fn check_size(object: &Value) -> Result<(), serde_json::Error> {
    if parts(object) > parts(&object["metadata"]["managedFields"]) + MAX_PARTS {
        return Err(serde::de::Error::custom(format!("the resource contains more than {MAX_PARTS} objects")));
    }
    Ok(())
}

/// Returns false if encoded JSON is certain to pass [`check_size`].
pub fn may_exceed_size(json: &[u8]) -> bool {
    json.len() > MAX_PARTS && json.iter().filter(|byte| **byte == b'{').nth(MAX_PARTS).is_some()
}

/// Counts the JSON objects in a value.
fn parts(value: &Value) -> usize {
    match value {
        Value::Object(members) => 1 + members.values().map(parts).sum::<usize>(),
        Value::Array(items) => items.iter().map(parts).sum(),
        _ => 0,
    }
}

fn typed<S: Strategy>(value: &Value) -> Result<S::Object, serde_json::Error> {
    crate::decode::without_managed_fields(value)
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

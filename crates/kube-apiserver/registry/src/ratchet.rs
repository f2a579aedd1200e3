//! Validation ratcheting: an update fails only for errors that it introduces. Rules get stricter and defaults change,
//! and stored objects must still accept status updates and lose their finalizers.

use std::collections::BTreeSet;

use api::ErrorList;
use k8s_openapi::Metadata;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Error, Value};

use crate::strategy::{Changed, Context, Strategy};

pub(crate) struct Ratchet<S>(pub S);

// A method that is not forwarded would silently lose the kind's rules.
#[deny(clippy::missing_trait_methods)]
impl<S: Strategy<Object: Metadata<Ty = ObjectMeta>>> Strategy for Ratchet<S> {
    type Object = S::Object;

    const FRACTIONS: bool = S::FRACTIONS;
    const INDEPENDENT_STATUS: bool = S::INDEPENDENT_STATUS;
    const PREPARES_WITHOUT_SPEC: bool = S::PREPARES_WITHOUT_SPEC;
    const STATUS_NEEDS_SPEC: bool = S::STATUS_NEEDS_SPEC;
    const PREPARES: bool = S::PREPARES;
    const PREPARE_KEEPS_SPEC: bool = S::PREPARE_KEEPS_SPEC;

    fn validate_update(&self, new: &S::Object, old: &S::Object, ctx: &Context) -> ErrorList {
        if self.0.validate_update(new, old, ctx).is_empty() {
            return ErrorList::new();
        }
        let (mut new, mut old) = (new.clone(), old.clone());
        self.0.default(&mut new);
        self.0.default(&mut old);
        let known: BTreeSet<_> = self.0.validate_update(&old, &old, ctx).iter().map(ToString::to_string).collect();
        let found = self.0.validate_update(&new, &old, ctx);
        found.iter().filter(|error| found.is_full() || !known.contains(&error.to_string())).cloned().collect()
    }

    fn metadata_mut<'a>(&self, object: &'a mut S::Object) -> Option<&'a mut ObjectMeta> {
        Some(Metadata::metadata_mut(object))
    }

    fn refresh_spec(&self, object: &mut S::Object, spec: &Value, changed: Changed) -> Result<bool, Error> {
        self.0.refresh_spec(object, spec, changed)
    }

    fn prepare_create_keeps_spec(&self, object: &S::Object) -> bool {
        self.0.prepare_create_keeps_spec(object)
    }

    fn is_prepared(&self, new: &S::Object, old: Option<&S::Object>, ctx: &Context) -> bool {
        self.0.is_prepared(new, old, ctx)
    }

    fn default(&self, object: &mut S::Object) {
        self.0.default(object);
    }

    fn prepare_create(&self, object: &mut S::Object, ctx: &Context) {
        self.0.prepare_create(object, ctx);
    }

    fn prepare_update(&self, new: &mut S::Object, old: &S::Object, ctx: &Context) {
        self.0.prepare_update(new, old, ctx);
    }

    fn validate_create(&self, object: &S::Object, ctx: &Context) -> ErrorList {
        self.0.validate_create(object, ctx)
    }

    fn warnings(&self, object: &S::Object) -> Vec<String> {
        self.0.warnings(object)
    }

    fn update_warnings(&self, new: &S::Object, old: &S::Object) -> Vec<String> {
        self.0.update_warnings(new, old)
    }

    fn status_warnings(&self, object: &S::Object) -> Vec<String> {
        self.0.status_warnings(object)
    }

    fn has_generation(&self) -> bool {
        self.0.has_generation()
    }

    fn allow_create_on_update(&self) -> bool {
        self.0.allow_create_on_update()
    }

    fn allow_unconditional_update(&self) -> bool {
        self.0.allow_unconditional_update()
    }

    fn orphans_by_default(&self) -> bool {
        self.0.orphans_by_default()
    }

    fn grace_period_seconds(&self, object: &S::Object) -> Option<i64> {
        self.0.grace_period_seconds(object)
    }
}

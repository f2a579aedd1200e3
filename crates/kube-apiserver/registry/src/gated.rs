//! Handles the fields in `features::fields` around each step of a typed strategy.
//!
//! Defaulting drops a field whose gate is off. A newer field is not in the Rust types, so each step would drop it too;
//! it is put back afterwards, and validated here.

use api::field::Error as FieldError;
use api::{ErrorList, Path};
use features::Features;
use features::fields::{self, Found};
use serde_json::{Error, Value};

use crate::strategy::{Context, Decoded, Erased};
use crate::{pod_level_resources, versioned};

pub(crate) struct Gated {
    features: Features,
    kind: &'static str,
    rules: &'static dyn Erased,
}

impl Gated {
    pub const fn new(features: Features, kind: &'static str, rules: &'static dyn Erased) -> Self {
        Self { features, kind, rules }
    }

    fn defers_pod_level_defaults(&self) -> bool {
        self.kind == "Pod" && self.features.is_on(features::Gate::PodLevelResourcesFixDefaulting)
    }

    /// Restores the pod fields that older clients drop. Returns whether it restored any.
    fn keep_omitted(&self, new: &mut Value, old: &Value, ctx: &Context) -> bool {
        if ctx.status {
            self.kind == "Pod" && versioned::keep_claim_statuses(self.features, new, old)
        } else {
            self.defers_pod_level_defaults() && pod_level_resources::keep_if_omitted(new, old)
        }
    }

    fn newer(&self, object: &Value) -> Vec<Found> {
        let mut found = fields::find(self.kind, object);
        found.retain(|field| field.is_newer);
        found
    }

    /// Validates the newer fields that a write adds, changes or removes.
    fn validate_newer(&self, new: &Value, old: Option<&Value>, ctx: &Context, errors: &mut ErrorList) {
        if self.features.is_on(features::Gate::SELinuxMount) {
            crate::selinux_policy::allow_mount_option(new, errors);
        }
        // A status write keeps the stored spec, and may be validated without it.
        if ctx.status {
            return;
        }
        versioned::validate(self.features, self.kind, new, old, errors);
        let (now, before) = (self.newer(new), old.map(|old| self.newer(old)).unwrap_or_default());
        for field in now.iter().filter(|field| !before.contains(field)) {
            validate_value(field, errors);
        }
        let fixed = match (self.kind, old) {
            ("Pod", Some(_)) => "/spec/",
            ("Job", Some(_)) => "/spec/template/",
            _ => return,
        };
        let added = now.iter().filter(|field| !before.contains(field));
        let mut changed = added.chain(before.iter().filter(|field| !now.contains(field)));
        if let Some(field) = changed.find(|field| field.pointer().starts_with(fixed)) {
            errors.push(FieldError::forbidden(&Path::new(&field.path()), "field is immutable"));
        }
    }
}

/// Validates a newer field whose gate can be on.
fn validate_value(field: &Found, errors: &mut ErrorList) {
    const MAX_MODE: i64 = 0o1777;
    let is_valid_mode = || field.value.as_i64().is_some_and(|mode| (0..=MAX_MODE).contains(&mode));
    if field.gate == features::Gate::EmptyDirVolumeMode.name() && !is_valid_mode() {
        let detail = "must be a number between 0 and 01777 (octal), both inclusive";
        errors.push(FieldError::invalid(&Path::new(&field.path()), field.value.clone(), detail));
    }
}

// A method that is not forwarded would silently lose the kind's rules.
#[deny(clippy::missing_trait_methods)]
impl Erased for Gated {
    fn default_with(&self, object: &mut Value, decoded: &mut Decoded) -> Result<(), Error> {
        let is_on = |field: &Found| self.features.is_named_on(field.gate);
        let (on, off): (Vec<_>, Vec<_>) = fields::find(self.kind, object).into_iter().partition(is_on);
        off.iter().for_each(|field| field.remove(object));
        let sent = self.defers_pod_level_defaults().then(|| object["spec"].get("resources").cloned()).flatten();
        self.rules.default_with(object, decoded)?;
        if let Some(sent) = sent {
            pod_level_resources::undo_defaults(object, &sent);
            decoded.forget_new();
        }
        on.iter().filter(|field| field.is_newer).for_each(|field| field.restore(object));
        Ok(())
    }

    fn prepare_create_with(&self, object: &mut Value, ctx: &Context, decoded: &mut Decoded) -> Result<(), Error> {
        let newer = self.newer(object);
        if self.defers_pod_level_defaults() && pod_level_resources::apply_defaults(object)? {
            decoded.forget_new();
        }
        self.rules.prepare_create_with(object, ctx, decoded)?;
        for field in newer {
            // Only a Node is created with its status.
            if field.is_in_status() && self.kind != "Node" { field.remove(object) } else { field.restore(object) }
        }
        Ok(())
    }

    fn prepare_update_with(
        &self,
        new: &mut Value,
        old: &Value,
        ctx: &Context,
        decoded: &mut Decoded,
    ) -> Result<(), Error> {
        let is_written = |field: &Found| field.is_in_status() == ctx.status;
        let (written, ignored): (Vec<_>, Vec<_>) = self.newer(new).into_iter().partition(is_written);
        ignored.iter().for_each(|field| field.remove(new));
        if self.keep_omitted(new, old, ctx) {
            decoded.forget_new();
        }
        self.rules.prepare_update_with(new, old, ctx, decoded)?;
        let kept = self.newer(old).into_iter().filter(|field| !is_written(field));
        kept.chain(written).for_each(|field| field.restore(new));
        Ok(())
    }

    fn check_with(
        &self,
        new: &Value,
        old: Option<&Value>,
        ctx: &Context,
        decoded: &mut Decoded,
    ) -> Result<(ErrorList, Vec<String>), Error> {
        let (mut errors, mut warnings) = self.rules.check_with(new, old, ctx, decoded)?;
        let was_refused = !errors.is_empty();
        self.validate_newer(new, old, ctx, &mut errors);
        if was_refused && errors.is_empty() {
            warnings = self.rules.warnings(new)?;
        }
        Ok((errors, warnings))
    }

    fn default(&self, object: &mut Value) -> Result<(), Error> {
        self.default_with(object, &mut Decoded::default())
    }

    fn prepare_create(&self, object: &mut Value, ctx: &Context) -> Result<(), Error> {
        self.prepare_create_with(object, ctx, &mut Decoded::default())
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, ctx: &Context) -> Result<(), Error> {
        self.prepare_update_with(new, old, ctx, &mut Decoded::default())
    }

    fn check(&self, new: &Value, old: Option<&Value>, ctx: &Context) -> Result<(ErrorList, Vec<String>), Error> {
        self.check_with(new, old, ctx, &mut Decoded::default())
    }

    fn prepare_and_check_create(&self, object: &mut Value, ctx: &Context) -> Result<(ErrorList, Vec<String>), Error> {
        let decoded = &mut Decoded::default();
        self.prepare_create_with(object, ctx, decoded)?;
        self.check_with(object, None, ctx, decoded)
    }

    fn validate_create(&self, object: &Value, ctx: &Context) -> Result<ErrorList, Error> {
        let mut errors = self.rules.validate_create(object, ctx)?;
        self.validate_newer(object, None, ctx, &mut errors);
        Ok(errors)
    }

    fn validate_update(&self, new: &Value, old: &Value, ctx: &Context) -> Result<ErrorList, Error> {
        let mut errors = self.rules.validate_update(new, old, ctx)?;
        self.validate_newer(new, Some(old), ctx, &mut errors);
        Ok(errors)
    }

    fn warnings(&self, object: &Value) -> Result<Vec<String>, Error> {
        self.rules.warnings(object)
    }

    fn has_generation(&self) -> bool {
        self.rules.has_generation()
    }

    fn allow_create_on_update(&self) -> bool {
        self.rules.allow_create_on_update()
    }

    fn allow_unconditional_update(&self) -> bool {
        self.rules.allow_unconditional_update()
    }

    fn orphans_by_default(&self) -> bool {
        self.rules.orphans_by_default()
    }

    fn grace_period_seconds(&self, object: &Value) -> Result<Option<i64>, Error> {
        self.rules.grace_period_seconds(object)
    }

    fn has_independent_status(&self) -> bool {
        self.rules.has_independent_status()
    }
}

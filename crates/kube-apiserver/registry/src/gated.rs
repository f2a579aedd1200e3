//! Applies the rules that depend on the version or on feature gates, around each step of a typed strategy.

use api::ErrorList;
use features::Features;
use features::fields;
use serde_json::{Error, Value};

use crate::strategy::{Checked, Context, Decoded, Erased, Flags};
use crate::{pod_level_resources, versioned};

pub(crate) struct GatedStrategy {
    features: Features,
    kind: &'static str,
    rules: &'static dyn Erased,
}

impl GatedStrategy {
    pub const fn new(features: Features, kind: &'static str, rules: &'static dyn Erased) -> Self {
        Self { features, kind, rules }
    }

    fn defers_pod_level_defaults(&self) -> bool {
        self.kind == "Pod" && self.features.is_on(features::Gate::PodLevelResourcesFixDefaulting)
    }

    /// Restores the pod fields that older clients drop. Returns whether it restored any.
    fn restore_omitted_pod_fields(&self, new: &mut Value, old: &Value, ctx: &Context) -> bool {
        if ctx.status {
            self.kind == "Pod" && versioned::keep_claim_statuses(self.features, new, old)
        } else {
            self.defers_pod_level_defaults() && pod_level_resources::keep_if_omitted(new, old)
        }
    }

    fn validate_versioned(&self, new: &Value, old: Option<&Value>, ctx: &Context, errors: &mut ErrorList) {
        if self.features.is_on(features::Gate::SELinuxMount) {
            crate::selinux_policy::allow_mount_option(new, errors);
        }
        // A status write keeps the stored spec, and may be validated without it.
        if !ctx.status {
            versioned::validate(self.features, self.kind, new, old, errors);
        }
    }
}

// Forward every method. The trait's default implementation would silently skip the kind's rules.
#[deny(clippy::missing_trait_methods)]
impl Erased for GatedStrategy {
    fn fill_defaults(&self, object: &mut Value, decoded: &mut Decoded) -> Result<(), Error> {
        let found = fields::find(self.kind, object);
        found.iter().filter(|field| !self.features.is_on_by_name(field.gate)).for_each(|field| field.remove(object));
        let sent = self.defers_pod_level_defaults().then(|| object["spec"].get("resources").cloned()).flatten();
        self.rules.fill_defaults(object, decoded)?;
        if let Some(sent) = sent {
            pod_level_resources::undo_defaults(object, &sent);
            decoded.forget_new();
        }
        Ok(())
    }

    fn prepare_create(&self, object: &mut Value, ctx: &Context, decoded: &mut Decoded) -> Result<(), Error> {
        if self.defers_pod_level_defaults() && pod_level_resources::apply_defaults(object)? {
            decoded.forget_new();
        }
        self.rules.prepare_create(object, ctx, decoded)
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, ctx: &Context, decoded: &mut Decoded) -> Result<(), Error> {
        if self.restore_omitted_pod_fields(new, old, ctx) {
            decoded.forget_new();
        }
        // Encoding loses the stored fields that the Rust types lack. They are gated, so `new` has them only if they were
        // copied from `old`. A write of the main resource also keeps the stored status.
        let mut kept = Vec::new();
        if !ctx.status {
            kept = fields::find(self.kind, new);
            kept.retain(|field| !field.is_in_status() && !self.features.is_on_by_name(field.gate));
            kept.extend(fields::find(self.kind, old).into_iter().filter(|field| field.is_in_status()));
        }
        self.rules.prepare_update(new, old, ctx, decoded)?;
        kept.iter().for_each(|field| field.restore(new));
        Ok(())
    }

    fn check(&self, new: &Value, old: Option<&Value>, ctx: &Context, decoded: &mut Decoded) -> Result<Checked, Error> {
        let (mut errors, mut warnings) = self.rules.check(new, old, ctx, decoded)?;
        let had_errors = !errors.is_empty();
        self.validate_versioned(new, old, ctx, &mut errors);
        if had_errors && errors.is_empty() {
            warnings = self.rules.warnings(new)?;
        }
        Ok((errors, warnings))
    }

    fn warnings(&self, object: &Value) -> Result<Vec<String>, Error> {
        self.rules.warnings(object)
    }

    fn flags(&self) -> Flags {
        self.rules.flags()
    }

    fn grace_period_seconds(&self, object: &Value) -> Result<Option<i64>, Error> {
        self.rules.grace_period_seconds(object)
    }
}

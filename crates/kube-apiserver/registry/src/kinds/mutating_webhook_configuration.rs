//! MutatingWebhookConfiguration.

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;

use crate::strategy::{Context, Strategy};
use crate::validation::ErrorList;
use crate::validation::admission::webhook;

pub struct Rules;

impl Strategy for Rules {
    type Object = MutatingWebhookConfiguration;

    const PREPARES: bool = false;

    fn default(&self, object: &mut MutatingWebhookConfiguration) {
        for hook in object.webhooks.iter_mut().flatten() {
            webhook::default(hook);
            crate::defaults::fill(&mut hook.reinvocation_policy, "Never".to_owned());
        }
    }

    fn validate_create(&self, object: &MutatingWebhookConfiguration, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        webhook::all(object.webhooks.as_deref().unwrap_or_default(), &mut errs);
        errs
    }

    fn validate_update(
        &self,
        new: &MutatingWebhookConfiguration,
        _old: &MutatingWebhookConfiguration,
        ctx: &Context,
    ) -> ErrorList {
        self.validate_create(new, ctx)
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

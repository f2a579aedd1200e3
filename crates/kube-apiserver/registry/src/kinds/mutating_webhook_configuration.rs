//! MutatingWebhookConfiguration.

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;

use crate::strategy::{Context, Strategy};
use crate::validation::ErrorList;
use crate::validation::admission::webhook;

pub struct Rules;

impl Strategy for Rules {
    type Object = MutatingWebhookConfiguration;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut MutatingWebhookConfiguration) {
        for hook in object.webhooks.iter_mut().flatten() {
            webhook::default(hook);
            crate::defaults::fill(&mut hook.reinvocation_policy, "Never".to_owned());
        }
    }

    fn validate_create(&self, object: &MutatingWebhookConfiguration, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        webhook::validate_webhooks(object.webhooks.as_deref().unwrap_or_default(), &mut errs);
        errs
    }
}

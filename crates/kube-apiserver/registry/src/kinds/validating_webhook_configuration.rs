//! ValidatingWebhookConfiguration.

use k8s_openapi::api::admissionregistration::v1::{MutatingWebhook, ValidatingWebhookConfiguration};

use crate::strategy::{Context, Strategy};
use crate::validation::ErrorList;
use crate::validation::admission::webhook;

pub struct Rules;

impl Strategy for Rules {
    type Object = ValidatingWebhookConfiguration;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut ValidatingWebhookConfiguration) {
        for hook in object.webhooks.iter_mut().flatten() {
            let mut filled = webhook::as_mutating(std::mem::take(hook));
            webhook::default(&mut filled);
            *hook = webhook::as_validating(filled);
        }
    }

    fn validate_create(&self, object: &ValidatingWebhookConfiguration, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let hooks = object.webhooks.iter().flatten().cloned();
        webhook::validate_webhooks(&hooks.map(webhook::as_mutating).collect::<Vec<MutatingWebhook>>(), &mut errs);
        errs
    }
}

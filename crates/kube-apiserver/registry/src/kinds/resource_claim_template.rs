//! ResourceClaimTemplate: the spec of the ResourceClaims that are created for pods.

use k8s_openapi::api::resource::v1::ResourceClaimTemplate;

use crate::defaults::device as defaults;
use crate::strategy::{Context, Strategy};
use crate::validation::{ErrorList, device, immutable, spec, volume};

pub struct Rules;

impl Strategy for Rules {
    type Object = ResourceClaimTemplate;

    const PREPARE_CHANGES_OBJECT: bool = false;

    /// Upstream always serializes the metadata.
    fn default(&self, object: &mut ResourceClaimTemplate) {
        let template = object.spec.get_or_insert_default();
        template.metadata.get_or_insert_default();
        defaults::default_resource_claim(template.spec.get_or_insert_default());
    }

    fn validate_create(&self, object: &ResourceClaimTemplate, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let template = object.spec.clone().unwrap_or_default();
        if let Some(metadata) = &template.metadata {
            volume::claim_metadata(metadata, &spec(), &mut errs);
        }
        device::claim::spec(&template.spec.unwrap_or_default(), &spec().child("spec"), &mut errs);
        errs
    }

    fn validate_update(&self, new: &ResourceClaimTemplate, old: &ResourceClaimTemplate, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if new.spec != old.spec {
            errs = self.validate_create(new, ctx);
        }
        immutable(&new.spec, &old.spec, &spec(), &mut errs);
        errs
    }
}

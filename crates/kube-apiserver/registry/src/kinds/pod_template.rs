//! PodTemplate.

use k8s_openapi::api::core::v1::PodTemplate;

use crate::defaults::template;
use crate::strategy::{Context, Strategy};
use crate::validation::{ErrorList, Path, template as check};
use crate::warnings;

pub struct Rules;

impl Strategy for Rules {
    type Object = PodTemplate;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut PodTemplate) {
        template::template(object.template.get_or_insert_default());
    }

    fn validate_create(&self, object: &PodTemplate, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        check::template(&object.template.clone().unwrap_or_default(), &Path::new("template"), &mut errs);
        errs
    }

    fn warnings(&self, object: &PodTemplate) -> Vec<String> {
        object.template.as_ref().map(|t| warnings::template(t, &Path::new("template"))).unwrap_or_default()
    }
}

//! RuntimeClass. Its handler is immutable.

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::api::node::v1::RuntimeClass;

use crate::strategy::{Context, Strategy};
use crate::validation::{
    ErrorList, Path, check_name, immutable, names, repeated, resources, scheduling, selector, shown,
};
use crate::warnings;

pub struct Rules;

impl Strategy for Rules {
    type Object = RuntimeClass;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_CREATE_ON_UPDATE: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn validate_create(&self, object: &RuntimeClass, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        check_name(&object.handler, names::dns_label, &Path::new("handler"), &mut errs);
        let limits = object.overhead.as_ref().and_then(|overhead| overhead.pod_fixed.clone());
        let overhead = ResourceRequirements { limits, ..ResourceRequirements::default() };
        resources::requirements(&overhead, &Path::new("overhead"), &mut errs);
        if let Some(s) = &object.scheduling {
            let path = Path::new("scheduling");
            selector::labels(&s.node_selector, &path.child("nodeSelector"), &mut errs);
            scheduling::tolerations(&s.tolerations, &path.child("tolerations.tolerations"), &mut errs);
            let all = s.tolerations.as_deref().unwrap_or_default();
            for (i, _) in repeated(all.iter().map(|t| [&t.key, &t.operator, &t.value, &t.effect])) {
                errs.push(shown::duplicate(&path.child("tolerations").index(i), &all[i], ""));
            }
        }
        errs
    }

    fn validate_update(&self, new: &RuntimeClass, old: &RuntimeClass, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        immutable(&new.handler, &old.handler, &Path::new("handler"), &mut errs);
        errs
    }

    fn warnings(&self, object: &RuntimeClass) -> Vec<String> {
        let labels = object.scheduling.iter().flat_map(|of| of.node_selector.iter().flatten());
        labels.filter_map(|(key, _)| warnings::old_node_label(key, &Path::new("scheduling.nodeSelector"))).collect()
    }
}

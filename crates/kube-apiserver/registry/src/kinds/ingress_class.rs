//! IngressClass. Its controller is immutable.

use k8s_openapi::api::networking::v1::{IngressClass, IngressClassParametersReference};

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, check_name, immutable_text, max_bytes, names, reference, spec, supported, text,
};

const MAX_CONTROLLER_BYTES: usize = 250;

pub struct Rules;

impl Strategy for Rules {
    type Object = IngressClass;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut IngressClass) {
        let spec = object.spec.get_or_insert_default();
        if let Some(parameters) = &mut spec.parameters {
            fill(&mut parameters.scope, "Cluster".to_owned());
        }
    }

    fn validate_create(&self, object: &IngressClass, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let s = object.spec.clone().unwrap_or_default();
        let (controller, path) = (text(&s.controller), spec().child("controller"));
        max_bytes(controller.len(), MAX_CONTROLLER_BYTES, &path, &mut errs);
        reference::domain_prefixed(controller, &path, &mut errs);
        if let Some(p) = &s.parameters {
            validate_parameters(p, &spec().child("parameters"), &mut errs);
        }
        errs
    }

    fn validate_update(&self, new: &IngressClass, old: &IngressClass, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        let controller = |c: &IngressClass| c.spec.as_ref().and_then(|s| s.controller.clone());
        immutable_text(&controller(new), &controller(old), &spec().child("controller"), &mut errs);
        errs
    }
}

fn validate_parameters(p: &IngressClassParametersReference, path: &Path, errs: &mut ErrorList) {
    reference::group(&p.api_group, path, errs);
    reference::kind_and_name(&p.kind, &p.name, path, errs);
    let scope = text(&p.scope);
    supported(scope, &["Cluster", "Namespace"], &path.child("scope"), errs);
    let namespace = text(&p.namespace);
    if scope == "Namespace" && p.namespace.is_none() {
        let detail = "`parameters.scope` is set to 'Namespace'";
        errs.push(Error::required(&path.child("namespace"), detail));
    } else if scope == "Cluster" && p.namespace.is_some() {
        let detail = "`parameters.scope` is set to 'Cluster'";
        errs.push(Error::forbidden(&path.child("namespace"), detail));
    } else if p.namespace.is_some() {
        check_name(namespace, names::dns_label, &path.child("namespace"), errs);
    }
}

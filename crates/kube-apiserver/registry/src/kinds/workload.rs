//! Workload: the immutable templates from which controllers create PodGroups (KEP-4671).

use api::workloads::{PodGroupTemplate, TypedLocalObjectReference, Workload};

use super::pod_group::validate_policy;
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, immutable, maybe_name, names, repeated, required_name, spec, text};

const MAX_TEMPLATES: usize = 8;

pub struct Rules;

impl Strategy for Rules {
    type Object = Workload;

    const PREPARE_CHANGES_OBJECT: bool = false;

    /// Drops the fields that depend on other feature gates, which cannot be switched on.
    fn default(&self, object: &mut Workload) {
        for template in &mut object.spec.pod_group_templates {
            let PodGroupTemplate { name, scheduling_policy, .. } = std::mem::take(template);
            *template = PodGroupTemplate { name, scheduling_policy, ..Default::default() };
        }
    }

    fn validate_create(&self, object: &Workload, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if let Some(reference) = &object.spec.controller_ref {
            validate_controller(reference, &spec().child("controllerRef"), &mut errs);
        }
        validate_templates(&object.spec.pod_group_templates, &spec().child("podGroupTemplates"), &mut errs);
        errs
    }

    fn validate_update(&self, new: &Workload, old: &Workload, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let (is, was) = (&new.spec, &old.spec);
        immutable(&is.controller_ref, &was.controller_ref, &spec().child("controllerRef"), &mut errs);
        immutable(&is.pod_group_templates, &was.pod_group_templates, &spec().child("podGroupTemplates"), &mut errs);
        errs
    }
}

fn validate_controller(reference: &TypedLocalObjectReference, path: &Path, errs: &mut ErrorList) {
    maybe_name(text(&reference.api_group), names::dns_subdomain, &path.child("apiGroup"), errs);
    crate::validation::reference::kind_and_name(&reference.kind, &reference.name, path, errs);
}

fn validate_templates(list: &[PodGroupTemplate], path: &Path, errs: &mut ErrorList) {
    match list.len() {
        0 => return errs.push(Error::required(path, "")),
        count if count > MAX_TEMPLATES => return errs.push(Error::too_many(path, count, MAX_TEMPLATES)),
        _ => {}
    }
    for (at, name) in repeated(list.iter().map(|template| template.name.as_str())) {
        errs.push(Error::duplicate(&path.index(at), name));
    }
    for (at, template) in list.iter().enumerate() {
        required_name(&template.name, names::dns_label, &path.index(at).child("name"), errs);
        validate_policy(&template.scheduling_policy, &path.index(at).child("schedulingPolicy"), errs);
    }
}

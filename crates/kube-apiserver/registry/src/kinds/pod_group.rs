//! PodGroup: pods that are scheduled together (KEP-4671). Its spec is immutable.

use api::workloads::{PodGroup, PodGroupSchedulingPolicy, PodGroupTemplateReference};
use serde_json::Value;

use super::{keep_metadata, reset_spec_or_status};
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, condition, immutable, names, required_name, spec, status};

/// The pointers to pod specs in the built-in kinds.
const POD_SPECS: [&str; 4] = ["/spec", "/template/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"];

pub struct Rules;

impl Strategy for Rules {
    type Object = PodGroup;

    const PREPARE_KEEPS_SPEC: bool = true;

    /// Drops the fields that depend on other feature gates, which cannot be switched on.
    fn default(&self, object: &mut PodGroup) {
        let spec = &mut object.spec;
        (spec.disruption_mode, spec.priority, spec.priority_class_name) = (None, None, None);
        (spec.resource_claims, spec.scheduling_constraints) = (None, None);
        object.status.get_or_insert_default().resource_claim_statuses = None;
    }

    fn prepare_create(&self, object: &mut PodGroup, _ctx: &Context) {
        object.status = Some(Default::default());
    }

    fn prepare_update(&self, new: &mut PodGroup, old: &PodGroup, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
        keep_metadata(&mut new.metadata, &old.metadata, ctx);
    }

    fn validate_create(&self, object: &PodGroup, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if let Some(reference) = &object.spec.pod_group_template_ref {
            validate_template_reference(reference, &spec().child("podGroupTemplateRef"), &mut errs);
        }
        validate_policy(&object.spec.scheduling_policy, &spec().child("schedulingPolicy"), &mut errs);
        errs
    }

    fn validate_update(&self, new: &PodGroup, old: &PodGroup, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let (is, was) = (&new.spec, &old.spec);
        let path = spec().child("podGroupTemplateRef");
        immutable(&is.pod_group_template_ref, &was.pod_group_template_ref, &path, &mut errs);
        immutable(&is.scheduling_policy, &was.scheduling_policy, &spec().child("schedulingPolicy"), &mut errs);
        if let Some(new_status) = &new.status {
            condition::validate_conditions(&new_status.conditions, &status().child("conditions"), &mut errs);
        }
        errs
    }
}

fn validate_template_reference(reference: &PodGroupTemplateReference, path: &Path, errs: &mut ErrorList) {
    let Some(workload) = &reference.workload else {
        return errs.push(Error::invalid(path, "", "must specify one of: `workload`"));
    };
    let path = path.child("workload");
    required_name(&workload.workload_name, names::dns_subdomain, &path.child("workloadName"), errs);
    required_name(&workload.pod_group_template_name, names::dns_label, &path.child("podGroupTemplateName"), errs);
}

pub(super) fn validate_policy(policy: &PodGroupSchedulingPolicy, path: &Path, errs: &mut ErrorList) {
    let count = || path.child("gang").child("minCount");
    match (&policy.basic, policy.gang.as_ref().map(|gang| gang.min_count)) {
        (None, None) => errs.push(Error::invalid(path, "", "must specify one of: `basic`, `gang`")),
        (Some(_), Some(_)) => {
            errs.push(Error::invalid(path, "{basic, gang}", "must specify exactly one of: `basic`, `gang`"));
        }
        (Some(basic), None) if basic.0.as_object().is_none_or(|fields| !fields.is_empty()) => {
            errs.push(Error::invalid(&path.child("basic"), basic.0.clone(), "must be an empty object"));
        }
        (None, Some(0)) => errs.push(Error::required(&count(), "")),
        (None, Some(negative @ ..0)) => {
            errs.push(Error::invalid(&count(), negative, "must be greater than or equal to 1"))
        }
        _ => {}
    }
}

/// Drops `schedulingGroup` from a built-in pod or pod template while the gate is off, unless the old object has one.
pub fn drop_scheduling_group(new: &mut Value, old: Option<&Value>) {
    for pointer in POD_SPECS {
        let has = |object: &Value| has_scheduling_group(object, pointer);
        if has(new) && !old.is_some_and(has) {
            new.pointer_mut(pointer).and_then(Value::as_object_mut).and_then(|of| of.remove("schedulingGroup"));
        }
    }
}

/// Returns whether a pod or pod template has a `schedulingGroup`, which [`drop_scheduling_group`] may remove.
pub fn uses_scheduling_group(object: &Value) -> bool {
    POD_SPECS.iter().any(|pointer| has_scheduling_group(object, pointer))
}

fn has_scheduling_group(object: &Value, pod_spec: &str) -> bool {
    pod_spec.split('/').skip(1).try_fold(object, Value::get).is_some_and(|spec| spec.get("schedulingGroup").is_some())
}

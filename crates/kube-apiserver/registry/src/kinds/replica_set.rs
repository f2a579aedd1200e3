//! ReplicaSet.

use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetSpec, ReplicaSetStatus};

use super::reset_spec_or_status;
use crate::defaults::{fill, template};
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, maybe_non_negative, spec, status, template as check};
use crate::warnings;

pub struct Rules;

impl Strategy for Rules {
    type Object = ReplicaSet;

    const PREPARE_KEEPS_SPEC: bool = true;
    const STATUS_INDEPENDENT_OF_SPEC: bool = true;
    const PREPARE_UPDATE_IGNORES_SPEC: bool = true;
    const STATUS_NEEDS_SPEC: bool = false;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut ReplicaSet) {
        let spec = &mut object.spec;
        fill(&mut spec.replicas, 1);
        template::template(spec.template.get_or_insert_default());
        object.status.get_or_insert_default();
    }

    fn is_prepared(&self, new: &ReplicaSet, old: Option<&ReplicaSet>, ctx: &Context) -> bool {
        old.is_some_and(|old| ctx.status || new.status == old.status)
    }

    fn prepare_create(&self, object: &mut ReplicaSet, _ctx: &Context) {
        object.status = Some(ReplicaSetStatus::default());
    }

    fn prepare_update(&self, new: &mut ReplicaSet, old: &ReplicaSet, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
    }

    fn validate_create(&self, object: &ReplicaSet, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec, &mut errs);
        errs
    }

    fn validate_update(&self, new: &ReplicaSet, old: &ReplicaSet, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            let s = new.status.clone().unwrap_or_default();
            let all = [
                (Some(s.replicas), "replicas"),
                (s.fully_labeled_replicas, "fullyLabeledReplicas"),
                (s.ready_replicas, "readyReplicas"),
                (s.available_replicas, "availableReplicas"),
            ];
            validate_replica_counts(&all, &status(), &mut errs);
            maybe_non_negative(s.observed_generation, &status().child("observedGeneration"), &mut errs);
            maybe_non_negative(s.terminating_replicas, &status().child("terminatingReplicas"), &mut errs);
            return errs;
        }
        validate(&new.spec, &mut errs);
        check::immutable_selector(&new.spec.selector, &old.spec.selector, &mut errs);
        errs
    }

    fn warnings(&self, object: &ReplicaSet) -> Vec<String> {
        let template = object.spec.template.as_ref();
        warnings::workload(&object.metadata, template, &spec().child("template"))
    }
}

fn validate(s: &ReplicaSetSpec, errs: &mut ErrorList) {
    maybe_non_negative(s.replicas, &spec().child("replicas"), errs);
    maybe_non_negative(s.min_ready_seconds, &spec().child("minReadySeconds"), errs);
    let empty = Default::default();
    let (path, t) = (spec().child("template"), s.template.as_ref().unwrap_or(&empty));
    check::workload(&s.selector, t, "deployment", errs);
    check::template(t, &path, errs);
    check::check_long_running(t, "ReplicaSet", &path, errs);
}

/// Validates the counts of a status. `all` starts with `replicas`, and ends with the ready and the available ones.
pub(super) fn validate_replica_counts(all: &[(Option<i32>, &str); 4], path: &Path, errs: &mut ErrorList) {
    for (count, name) in all {
        maybe_non_negative(*count, &path.child(name), errs);
    }
    validate_count_consistency(all, path, errs);
}

/// No count may exceed `replicas`, and only ready replicas can be available. `all` is ordered as described above.
pub(super) fn validate_count_consistency(all: &[(Option<i32>, &str)], path: &Path, errs: &mut ErrorList) {
    let replicas = all[0].0.unwrap_or(0);
    for (count, name) in &all[1..] {
        let count = count.unwrap_or(0);
        if count > replicas {
            errs.push(Error::invalid(&path.child(name), count, "cannot be greater than status.replicas"));
        }
    }
    let (ready, available) = (all[2].0.unwrap_or(0), all[3].0.unwrap_or(0));
    if available > ready {
        errs.push(Error::invalid(&path.child("availableReplicas"), available, "cannot be greater than readyReplicas"));
    }
}

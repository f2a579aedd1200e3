//! Deployment.

use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStatus, DeploymentStrategy};

use super::reset_spec_or_status;
use crate::defaults::{fill, fill_text, percent, template};
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, json, maybe_non_negative, rolling, shown, spec, status, template as check, text,
};
use crate::warnings;

pub struct Rules;

impl Strategy for Rules {
    type Object = Deployment;

    const PREPARE_KEEPS_SPEC: bool = true;
    const STATUS_INDEPENDENT_OF_SPEC: bool = true;
    const PREPARE_UPDATE_IGNORES_SPEC: bool = true;
    const STATUS_NEEDS_SPEC: bool = false;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut Deployment) {
        let spec = &mut object.spec;
        fill(&mut spec.replicas, 1);
        fill(&mut spec.revision_history_limit, 10);
        fill(&mut spec.progress_deadline_seconds, 600);
        let strategy = spec.strategy.get_or_insert_with(DeploymentStrategy::default);
        fill_text(&mut strategy.type_, "RollingUpdate");
        if text(&strategy.type_) == "RollingUpdate" {
            let update = strategy.rolling_update.get_or_insert_default();
            fill(&mut update.max_unavailable, percent(25));
            fill(&mut update.max_surge, percent(25));
        }
        template::template(&mut spec.template);
        object.status.get_or_insert_default();
    }

    fn is_prepared(&self, new: &Deployment, old: Option<&Deployment>, ctx: &Context) -> bool {
        old.is_some_and(
            |old| if ctx.status { new.metadata.labels == old.metadata.labels } else { new.status == old.status },
        )
    }

    fn prepare_create(&self, object: &mut Deployment, _ctx: &Context) {
        object.status = Some(DeploymentStatus::default());
    }

    fn prepare_update(&self, new: &mut Deployment, old: &Deployment, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
        if ctx.status {
            new.metadata.labels.clone_from(&old.metadata.labels);
        }
    }

    fn validate_create(&self, object: &Deployment, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec, &mut errs);
        validate_rollback_annotation(object, &mut errs);
        errs
    }

    fn validate_update(&self, new: &Deployment, old: &Deployment, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            validate_status(new, old, &mut errs);
            return errs;
        }
        validate_rollback_annotation(new, &mut errs);
        validate(&new.spec, &mut errs);
        check::immutable_selector(&new.spec.selector, &old.spec.selector, &mut errs);
        errs
    }

    fn warnings(&self, object: &Deployment) -> Vec<String> {
        warnings::workload(&object.metadata, Some(&object.spec.template), &spec().child("template"))
    }
}

fn validate(s: &DeploymentSpec, errs: &mut ErrorList) {
    maybe_non_negative(s.replicas, &spec().child("replicas"), errs);
    check::workload(&s.selector, &s.template, "deployment", errs);
    let path = spec().child("template");
    check::template(&s.template, &path, errs);
    check::check_long_running(&s.template, "ReplicaSet", &path, errs);
    if let Some(strategy) = &s.strategy {
        validate_strategy(strategy, &spec().child("strategy"), errs);
    }
    maybe_non_negative(s.min_ready_seconds, &spec().child("minReadySeconds"), errs);
    maybe_non_negative(s.revision_history_limit, &spec().child("revisionHistoryLimit"), errs);
    if let Some(seconds) = s.progress_deadline_seconds {
        let path = spec().child("progressDeadlineSeconds");
        maybe_non_negative(Some(seconds), &path, errs);
        if seconds <= s.min_ready_seconds.unwrap_or(0) {
            errs.push(Error::invalid(&path, seconds, "must be greater than minReadySeconds"));
        }
    }
}

/// Validates the rollback annotation. It used to be a field, and errors still use that field's path.
fn validate_rollback_annotation(object: &Deployment, errs: &mut ErrorList) {
    let annotation = object.metadata.annotations.as_ref().and_then(|all| all.get("deprecated.deployment.rollback.to"));
    // Unlike upstream, an empty annotation is kept, and one that is not a number gets 422.
    let Some(annotation) = annotation.filter(|annotation| !annotation.is_empty()) else { return };
    let path = spec().child("rollback.version");
    match annotation.parse::<i64>() {
        Ok(0..) => {}
        Ok(revision) => errs.push(Error::invalid(&path, revision, "must be greater than or equal to 0")),
        Err(_) => errs.push(Error::invalid(&path, annotation.as_str(), "must be an integer")),
    }
}

fn validate_strategy(strategy: &DeploymentStrategy, path: &Path, errs: &mut ErrorList) {
    let at = path.child("rollingUpdate");
    match (text(&strategy.type_), &strategy.rolling_update) {
        ("Recreate", Some(_)) => {
            errs.push(Error::forbidden(&at, "may not be specified when strategy `type` is 'Recreate'"));
        }
        ("RollingUpdate", Some(update)) => {
            let (unavailable, surge) = (update.max_unavailable.clone(), update.max_surge.clone());
            let (unavailable, surge) = (unavailable.unwrap_or_default(), surge.unwrap_or_default());
            rolling::count_or_percent(&unavailable, &at.child("maxUnavailable"), errs);
            rolling::count_or_percent(&surge, &at.child("maxSurge"), errs);
            if rolling::is_zero(&unavailable) && rolling::is_zero(&surge) {
                let detail = "may not be 0 when `maxSurge` is 0";
                errs.push(Error::invalid(&at.child("maxUnavailable"), json(&unavailable), detail));
            }
            rolling::at_most_100_percent(&unavailable, &at.child("maxUnavailable"), errs);
        }
        ("RollingUpdate", None) => errs.push(Error::required(&at, "this should be defaulted and never be nil")),
        ("Recreate", None) => {}
        _ => errs.push(shown::not_supported(path, strategy, &["Recreate", "RollingUpdate"])),
    }
}

fn validate_status(new: &Deployment, old: &Deployment, errs: &mut ErrorList) {
    let (s, was) = (new.status.clone().unwrap_or_default(), old.status.clone().unwrap_or_default());
    let counts = [
        (s.replicas, "replicas"),
        (s.updated_replicas, "updatedReplicas"),
        (s.ready_replicas, "readyReplicas"),
        (s.available_replicas, "availableReplicas"),
        (s.unavailable_replicas, "unavailableReplicas"),
        (s.terminating_replicas, "terminatingReplicas"),
        (s.collision_count, "collisionCount"),
    ];
    for (count, name) in counts {
        maybe_non_negative(count, &status().child(name), errs);
    }
    maybe_non_negative(s.observed_generation, &status().child("observedGeneration"), errs);
    super::replica_set::validate_count_consistency(&counts[..4], &status(), errs);
    // An absent count equals zero, so, unlike upstream, a zero can be removed.
    if let Some(count) = was.collision_count
        && s.collision_count.unwrap_or(0) < count
    {
        let now = s.collision_count.unwrap_or(0);
        errs.push(Error::invalid(&status().child("collisionCount"), now, "cannot be decremented"));
    }
}

//! DaemonSet.

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus, DaemonSetUpdateStrategy};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::reset_spec_or_status;
use crate::defaults::{fill, fill_text, template};
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, json, maybe_non_negative, non_negative, rolling, shown, spec, status, template as check,
    text,
};
use crate::warnings;

/// Counts changes of the template. It predates `metadata.generation` and ControllerRevisions.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

pub struct Rules;

impl Strategy for Rules {
    type Object = DaemonSet;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut DaemonSet) {
        let spec = &mut object.spec;
        let strategy = spec.update_strategy.get_or_insert_with(DaemonSetUpdateStrategy::default);
        fill_text(&mut strategy.type_, "RollingUpdate");
        if text(&strategy.type_) == "RollingUpdate" {
            let update = strategy.rolling_update.get_or_insert_default();
            fill(&mut update.max_unavailable, IntOrString::Int(1));
            fill(&mut update.max_surge, IntOrString::Int(0));
        }
        fill(&mut spec.revision_history_limit, 10);
        template::template(&mut spec.template);
        object.status.get_or_insert_default();
        let annotations = object.metadata.annotations.get_or_insert_default();
        annotations.entry(TEMPLATE_GENERATION.to_owned()).or_insert_with(|| "1".to_owned());
    }

    fn prepare_create(&self, object: &mut DaemonSet, _ctx: &Context) {
        object.status = Some(DaemonSetStatus::default());
        if template_generation(object).parse::<i64>().is_ok_and(|given| given < 1) {
            object.metadata.annotations.get_or_insert_default().insert(TEMPLATE_GENERATION.to_owned(), "1".to_owned());
        }
    }

    fn prepare_update(&self, new: &mut DaemonSet, old: &DaemonSet, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
        let annotation = |set: &DaemonSet| template_generation(set).parse::<i64>().ok();
        // A value that is not a number is left for validation to reject, unless it was already stored.
        if annotation(new).is_none() && annotation(old).is_some() {
            return;
        }
        let before = annotation(old).unwrap_or(1);
        let generation = if new.spec.template == old.spec.template { before } else { before.saturating_add(1) };
        let annotations = new.metadata.annotations.get_or_insert_default();
        annotations.insert(TEMPLATE_GENERATION.to_owned(), generation.to_string());
    }

    fn validate_create(&self, object: &DaemonSet, _ctx: &Context) -> ErrorList {
        let mut errs = validate_generation(object);
        validate(&object.spec, &mut errs);
        errs
    }

    fn validate_update(&self, new: &DaemonSet, old: &DaemonSet, ctx: &Context) -> ErrorList {
        let mut errs = validate_generation(new);
        if ctx.status {
            validate_status(&new.status.clone().unwrap_or_default(), old, &mut errs);
            return errs;
        }
        validate(&new.spec, &mut errs);
        check::immutable_selector(&new.spec.selector, &old.spec.selector, &mut errs);
        errs
    }

    fn warnings(&self, object: &DaemonSet) -> Vec<String> {
        warnings::template(&object.spec.template, &spec().child("template"))
    }
}

fn template_generation(set: &DaemonSet) -> &str {
    set.metadata.annotations.as_ref().and_then(|all| all.get(TEMPLATE_GENERATION)).map_or("1", String::as_str)
}

fn validate_generation(set: &DaemonSet) -> ErrorList {
    let (given, path) = (template_generation(set), Path::new("metadata.annotations").key(TEMPLATE_GENERATION));
    given.parse::<i64>().err().map(|_| Error::invalid(&path, given, "must be an integer")).into_iter().collect()
}

fn validate(s: &DaemonSetSpec, errs: &mut ErrorList) {
    check::workload(&s.selector, &s.template, "daemonset", errs);
    let path = spec().child("template");
    check::template(&s.template, &path, errs);
    check::check_long_running(&s.template, "DaemonSet", &path, errs);
    maybe_non_negative(s.min_ready_seconds, &spec().child("minReadySeconds"), errs);
    if let Some(strategy) = &s.update_strategy {
        validate_strategy(strategy, &spec().child("updateStrategy"), errs);
    }
    maybe_non_negative(s.revision_history_limit, &spec().child("revisionHistoryLimit"), errs);
}

/// A rolling update must use exactly one of `maxSurge` and `maxUnavailable`.
fn validate_strategy(strategy: &DaemonSetUpdateStrategy, path: &Path, errs: &mut ErrorList) {
    match text(&strategy.type_) {
        "OnDelete" => return,
        "RollingUpdate" => {}
        _ => return errs.push(shown::not_supported(path, strategy, &["RollingUpdate", "OnDelete"])),
    }
    let path = path.child("rollingUpdate");
    let Some(update) = &strategy.rolling_update else {
        errs.push(Error::required(&path, ""));
        return;
    };
    let unavailable = update.max_unavailable.clone().unwrap_or_default();
    let surge = update.max_surge.clone().unwrap_or_default();
    for (value, name) in [(&unavailable, "maxUnavailable"), (&surge, "maxSurge")] {
        rolling::count_or_percent(value, &path.child(name), errs);
        rolling::at_most_100_percent(value, &path.child(name), errs);
    }
    match (rolling::is_zero(&unavailable), rolling::is_zero(&surge)) {
        (false, false) => {
            let detail = "may not be set when maxUnavailable is non-zero";
            errs.push(Error::invalid(&path.child("maxSurge"), json(&surge), detail));
        }
        (true, true) => errs.push(Error::required(&path.child("maxUnavailable"), "cannot be 0 when maxSurge is 0")),
        _ => {}
    }
}

fn validate_status(s: &DaemonSetStatus, old: &DaemonSet, errs: &mut ErrorList) {
    let counts = [
        (s.current_number_scheduled, "currentNumberScheduled"),
        (s.number_misscheduled, "numberMisscheduled"),
        (s.desired_number_scheduled, "desiredNumberScheduled"),
        (s.number_ready, "numberReady"),
        (s.updated_number_scheduled.unwrap_or(0), "updatedNumberScheduled"),
        (s.number_available.unwrap_or(0), "numberAvailable"),
        (s.number_unavailable.unwrap_or(0), "numberUnavailable"),
    ];
    maybe_non_negative(s.observed_generation, &status().child("observedGeneration"), errs);
    let collisions = s.collision_count.unwrap_or(0);
    non_negative(collisions, &status().child("collisionCount"), errs);
    if collisions < old.status.as_ref().and_then(|was| was.collision_count).unwrap_or(0) {
        errs.push(Error::invalid(&status().child("collisionCount"), collisions, "cannot be decremented"));
    }
    for (count, name) in counts {
        non_negative(count, &status().child(name), errs);
    }
}

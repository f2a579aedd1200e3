//! Job. Unless `manualSelector` is set, it selects its pods by its own UID, which the server must set before
//! `prepare_create`.

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::{Affinity, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::reset_spec_or_status;
use crate::defaults::{fill, fill_text, template};
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, absent_or_one_of, immutable, job_policy, job_status, max_bytes, maybe_non_negative,
    metadata, names, pod_update, reference, selector, shown, spec, supported, template as check, text,
};
use crate::warnings;

const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
const OLD_UID_LABEL: &str = "controller-uid";
const NAME_LABEL: &str = "batch.kubernetes.io/job-name";
const OLD_NAME_LABEL: &str = "job-name";
const MAX_INDEXED: i32 = 100_000;
/// The limit on parallelism and on failed indexes, for a Job with more than `MAX_INDEXED` completions.
const MAX_PARALLEL_INDEXES: i32 = 10_000;
const MAX_MANAGER_BYTES: usize = 63;

pub struct Rules;

impl Strategy for Rules {
    type Object = Job;

    const PREPARE_KEEPS_SPEC: bool = true;
    const ORPHANS_BY_DEFAULT: bool = true;
    const HAS_GENERATION: bool = true;

    /// A new Job gets a generated selector.
    fn prepare_create_keeps_spec(&self, _object: &Job) -> bool {
        false
    }

    fn default(&self, object: &mut Job) {
        let spec = object.spec.get_or_insert_with(JobSpec::default);
        defaults(spec);
        labels_from_template(object);
        object.status.get_or_insert_default();
    }

    fn prepare_create(&self, object: &mut Job, _ctx: &Context) {
        // Labels that were defaulted from the template are defaulted again, to include the generated ones.
        let of_pods = object.spec.as_ref().and_then(|spec| template::labels(&spec.template));
        object.metadata.labels.take_if(|labels| Some(&*labels) == of_pods);
        generate_selector(object);
        labels_from_template(object);
        object.status = Some(JobStatus::default());
    }

    fn prepare_update(&self, new: &mut Job, old: &Job, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
    }

    fn validate_create(&self, object: &Job, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let job = object.spec.clone().unwrap_or_default();
        validate_generated_selector(object, &job, &mut errs);
        validate_host_names(text(&object.metadata.name), &job, &mut errs);
        validate(&job, &mut errs);
        errs
    }

    fn validate_update(&self, new: &Job, old: &Job, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            job_status::update(new, old, &mut errs);
            return errs;
        }
        let (now, was) = (new.spec.clone().unwrap_or_default(), old.spec.clone().unwrap_or_default());
        validate_generated_selector(new, &now, &mut errs);
        validate(&now, &mut errs);
        validate_completions_update(&now, &was, &mut errs);
        immutable(&now.selector, &was.selector, &spec().child("selector"), &mut errs);
        validate_template_update(&now, old, &mut errs);
        immutable(&now.completion_mode, &was.completion_mode, &spec().child("completionMode"), &mut errs);
        immutable(&now.pod_failure_policy, &was.pod_failure_policy, &spec().child("podFailurePolicy"), &mut errs);
        let per_index = spec().child("backoffLimitPerIndex");
        immutable(&now.backoff_limit_per_index, &was.backoff_limit_per_index, &per_index, &mut errs);
        immutable(&now.managed_by, &was.managed_by, &spec().child("managedBy"), &mut errs);
        immutable(&now.success_policy, &was.success_policy, &spec().child("successPolicy"), &mut errs);
        errs
    }

    fn warnings(&self, object: &Job) -> Vec<String> {
        spec_warnings(&object.metadata, object.spec.as_ref(), &spec())
    }
}

/// Returns the warnings for a Job's spec, or a CronJob's template of one.
pub(super) fn spec_warnings(of: &ObjectMeta, job: Option<&JobSpec>, path: &Path) -> Vec<String> {
    let advice = "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
        Kubernetes might not be able to track completedIndexes when a big number of indexes fail";
    let is_large = job.is_some_and(|job| {
        text(&job.completion_mode) == "Indexed"
            && job.completions > Some(MAX_INDEXED)
            && job.parallelism > Some(MAX_PARALLEL_INDEXES)
    });
    let mut found = warnings::workload(of, job.map(|job| &job.template), &path.child("template"));
    found.extend(is_large.then(|| format!("{path}: {advice}")));
    found
}

fn defaults(spec: &mut JobSpec) {
    // A work queue Job sets only `parallelism`. If neither field is set, both default to 1.
    if spec.completions.is_none() && spec.parallelism.is_none() {
        spec.completions = Some(1);
    }
    fill(&mut spec.parallelism, 1);
    let per_index = spec.backoff_limit_per_index.is_some();
    fill(&mut spec.backoff_limit, if per_index { i32::MAX } else { 6 });
    fill(&mut spec.completion_mode, "NonIndexed".to_owned());
    fill(&mut spec.suspend, false);
    fill(&mut spec.manual_selector, false);
    let replacement = if spec.pod_failure_policy.is_some() { "Failed" } else { "TerminatingOrFailed" };
    fill(&mut spec.pod_replacement_policy, replacement.to_owned());
    nested_defaults(spec);
}

/// Applies the defaults that a CronJob's template gets too.
pub(super) fn nested_defaults(spec: &mut JobSpec) {
    for rule in spec.pod_failure_policy.iter_mut().flat_map(|p| &mut p.rules) {
        for pattern in rule.on_pod_conditions.iter_mut().flatten() {
            fill_text(&mut pattern.status, "True");
        }
    }
    template::template(&mut spec.template);
}

/// A Job without labels gets those of its pod template.
fn labels_from_template(object: &mut Job) {
    let labels = object.spec.as_ref().and_then(|s| template::labels(&s.template)).cloned();
    if object.metadata.labels.as_ref().is_none_or(|l| l.is_empty()) && labels.is_some() {
        object.metadata.labels = labels;
    }
}

/// Generates a unique selector and labels. A conflicting label from the user is left for validation to reject.
fn generate_selector(object: &mut Job) {
    let (name, uid) = (text(&object.metadata.name).to_owned(), text(&object.metadata.uid).to_owned());
    let Some(spec) = &mut object.spec else { return };
    if spec.manual_selector == Some(true) {
        return;
    }
    let labels = spec.template.metadata.get_or_insert_default().labels.get_or_insert_default();
    let own = [(OLD_NAME_LABEL, &name), (NAME_LABEL, &name), (OLD_UID_LABEL, &uid), (UID_LABEL, &uid)];
    for (label, value) in own {
        labels.entry(label.to_owned()).or_insert_with(|| value.clone());
    }
    let selector = spec.selector.get_or_insert_default();
    selector.match_labels.get_or_insert_default().entry(UID_LABEL.to_owned()).or_insert(uid);
}

fn validate_generated_selector(object: &Job, job: &JobSpec, errs: &mut ErrorList) {
    let (name, uid) = (text(&object.metadata.name), text(&object.metadata.uid));
    if uid.is_empty() || job.selector.is_none() || job.manual_selector == Some(true) {
        return;
    }
    let labels = job.template.metadata.as_ref().and_then(|m| m.labels.clone()).unwrap_or_default();
    let at = spec().child("template").child("metadata").child("labels");
    let own = [(OLD_UID_LABEL, uid), (UID_LABEL, uid), (OLD_NAME_LABEL, name), (NAME_LABEL, name)];
    for (label, value) in own {
        let detail = format!("must be '{value}'");
        match labels.get(label) {
            None => errs.push(Error::required(&at.key(label), &detail)),
            Some(given) if given != value => errs.push(shown::invalid(&at.key(label), &labels, &detail)),
            Some(_) => {}
        }
    }
    let own = own.map(|(label, value)| (label.to_owned(), value.to_owned())).into();
    if let Some(s) = job.selector.as_ref().filter(|s| selector::is_valid(s) && !selector::matches(s, &own)) {
        errs.push(shown::invalid(&spec().child("selector"), s, "`selector` not auto-generated"));
    }
}

/// The pods of an indexed Job use its name and their index as their hostname, which must be valid.
fn validate_host_names(name: &str, job: &JobSpec, errs: &mut ErrorList) {
    let Some(count) = job.completions.filter(|n| *n > 0 && text(&job.completion_mode) == "Indexed") else { return };
    let longest = format!("{name}-{}", count - 1);
    if !names::dns_label(&longest).is_empty() {
        let detail = format!("will not able to create pod with invalid DNS label: {longest}");
        errs.push(Error::invalid(&metadata().child("name"), name, &detail));
    }
}

fn validate(job: &JobSpec, errs: &mut ErrorList) {
    let path = spec();
    validate_job_spec(job, &path, errs);
    match &job.selector {
        None => {
            errs.push(Error::required(&path.child("selector"), ""));
            check::matches_selector(&job.template, &Default::default(), &path.child("template"), errs);
        }
        Some(s) => {
            selector::label_selector(s, &path.child("selector"), errs);
            if !selector::is_empty(s) && selector::is_valid(s) {
                check::matches_selector(&job.template, s, &path.child("template"), errs);
            }
        }
    }
}

/// Validates the fields that a Job and a CronJob's template share.
pub(super) fn validate_job_spec(job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    let numbers = [
        (job.parallelism.map(i64::from), "parallelism"),
        (job.completions.map(i64::from), "completions"),
        (job.active_deadline_seconds, "activeDeadlineSeconds"),
        (job.backoff_limit.map(i64::from), "backoffLimit"),
        (job.ttl_seconds_after_finished.map(i64::from), "ttlSecondsAfterFinished"),
        (job.backoff_limit_per_index.map(i64::from), "backoffLimitPerIndex"),
        (job.max_failed_indexes.map(i64::from), "maxFailedIndexes"),
    ];
    for (number, name) in numbers {
        maybe_non_negative(number, &path.child(name), errs);
    }
    validate_completion_mode(job, path, errs);
    if let Some(manager) = &job.managed_by {
        reference::domain_prefixed(manager, &path.child("managedBy"), errs);
        max_bytes(manager.len(), MAX_MANAGER_BYTES, &path.child("managedBy"), errs);
    }
    job_policy::policies(job, path, errs);
    check::template(&job.template, &path.child("template"), errs);
    validate_restart_policy(job, &path.child("template.spec.restartPolicy"), errs);
}

fn validate_restart_policy(job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    match job.template.spec.as_ref().map_or("", |s| text(&s.restart_policy)) {
        "" | "Always" => errs.push(Error::required(path, "valid values: \"OnFailure\", \"Never\"")),
        "OnFailure" if job.pod_failure_policy.is_some() => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errs.push(Error::invalid(path, "OnFailure", detail));
        }
        other => supported(other, &["OnFailure", "Never"], path, errs),
    }
}

fn validate_failed_indexes(job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    let Some(max) = job.max_failed_indexes else { return };
    if job.completions.is_some_and(|all| max > all) {
        errs.push(Error::invalid(path, max, "must be less than or equal to completions"));
    }
    if max > MAX_INDEXED {
        errs.push(Error::invalid(path, max, &format!("must be less than or equal to {MAX_INDEXED}")));
    }
}

/// Limits large indexed Jobs. The status lists the finished indexes, and must fit into the object however fragmented
/// they are.
fn validate_large_indexed_job(job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    if job.completions <= Some(MAX_INDEXED) || job.backoff_limit_per_index.is_none() {
        return;
    }
    if job.max_failed_indexes.is_none() {
        let detail = format!("must be specified when completions is above {MAX_INDEXED}");
        errs.push(Error::required(&path.child("maxFailedIndexes"), &detail));
    }
    let detail = format!(
        "must be less than or equal to {MAX_PARALLEL_INDEXES} when completions are above {MAX_INDEXED} and used with backoff \
         limit per index"
    );
    for (count, field) in [(job.parallelism, "parallelism"), (job.max_failed_indexes, "maxFailedIndexes")] {
        if count > Some(MAX_PARALLEL_INDEXES) {
            errs.push(Error::invalid(&path.child(field), count, &detail));
        }
    }
}

fn validate_completion_mode(job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    let mode = text(&job.completion_mode);
    absent_or_one_of(&job.completion_mode, &["NonIndexed", "Indexed"], &path.child("completionMode"), errs);
    if job.max_failed_indexes.is_some() && job.backoff_limit_per_index.is_none() {
        errs.push(Error::required(&path.child("backoffLimitPerIndex"), "when maxFailedIndexes is specified"));
    }
    if mode == "Indexed" {
        validate_failed_indexes(job, &path.child("maxFailedIndexes"), errs);
        if job.completions.is_none() {
            errs.push(Error::required(&path.child("completions"), "when completion mode is Indexed"));
        }
        if let Some(n) = job.parallelism.filter(|n| *n > MAX_INDEXED) {
            let detail = format!("must be less than or equal to {MAX_INDEXED} when completion mode is Indexed");
            errs.push(Error::invalid(&path.child("parallelism"), n, &detail));
        }
        validate_large_indexed_job(job, path, errs);
    } else if job.completion_mode.is_none() || mode == "NonIndexed" {
        for (limit, field) in
            [(job.backoff_limit_per_index, "backoffLimitPerIndex"), (job.max_failed_indexes, "maxFailedIndexes")]
        {
            if limit.is_some() {
                errs.push(Error::invalid(&path.child(field), limit, "requires indexed completion mode"));
            }
        }
    }
}

/// Only an indexed Job can change `completions`, and only together with `parallelism`.
fn validate_completions_update(now: &JobSpec, was: &JobSpec, errs: &mut ErrorList) {
    let path = spec().child("completions");
    let indexed = text(&was.completion_mode) == "Indexed";
    if now.completions == was.completions || (indexed && now.completions.is_none()) {
        return;
    }
    if !indexed || was.completions.is_none() {
        immutable(&now.completions, &was.completions, &path, errs);
    } else if now.completions != now.parallelism {
        let detail = "can only be modified in tandem with spec.parallelism";
        errs.push(shown::invalid(&path, &now.completions, detail));
    }
}

/// While a Job is suspended and has no pods, the scheduling constraints and resources of its template may change.
fn validate_template_update(now: &JobSpec, old: &Job, errs: &mut ErrorList) {
    let was = old.spec.clone().unwrap_or_default();
    let status = old.status.clone().unwrap_or_default();
    let is_idle = status.active.unwrap_or(0) == 0
        && (status.start_time.is_none() || job_status::is_condition_true(&status, "Suspended"));
    let mut template = now.template.clone();
    if was.suspend == Some(true)
        && is_idle
        && let (Some(new), Some(old)) = (&mut template.spec, &was.template.spec)
    {
        let init = new.init_containers.iter_mut().flatten().zip(old.init_containers.iter().flatten());
        for (new, old) in new.containers.iter_mut().zip(&old.containers).chain(init) {
            new.resources.clone_from(&old.resources);
        }
        if inter_pod_affinity(new) == inter_pod_affinity(old) {
            new.affinity.clone_from(&old.affinity);
        }
        new.node_selector.clone_from(&old.node_selector);
        new.tolerations.clone_from(&old.tolerations);
        new.scheduling_gates.clone_from(&old.scheduling_gates);
        template.metadata.clone_from(&was.template.metadata);
    }
    template.spec.iter_mut().zip(&was.template.spec).for_each(|(new, old)| pod_update::restore_notation(new, old));
    if template != was.template {
        immutable(&now.template, &was.template, &spec().child("template"), errs);
    }
}

/// Returns the pod affinity and anti-affinity, which stay immutable even while suspended.
fn inter_pod_affinity(pod: &PodSpec) -> Affinity {
    Affinity { node_affinity: None, ..pod.affinity.clone().unwrap_or_default() }
}

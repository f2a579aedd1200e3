//! Validates a Job's failure policy, pod replacement policy and success policy.

use k8s_openapi::api::batch::v1::{
    JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule, SuccessPolicy, SuccessPolicyRule,
};

use super::{
    Error, ErrorList, Path, absent_or_one_of, check_name, items, max_bytes, max_items, maybe_one_of, names,
    non_negative, repeated, shown, text,
};

const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;
const MAX_PATTERNS: usize = 20;
const MAX_INDEXES_BYTES: usize = 64 << 10;

pub fn policies(job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    if let Some(policy) = &job.pod_failure_policy {
        let path = path.child("podFailurePolicy.rules");
        max_items(policy.rules.len(), MAX_RULES, &path, errs);
        for (i, rule) in policy.rules.iter().take(MAX_RULES).enumerate() {
            failure_rule(rule, job, &path.index(i), errs);
        }
    }
    if let Some(policy) = &job.success_policy {
        success_policy(policy, job, &path.child("successPolicy"), errs);
    }
    // A failure policy needs the pod to have terminated, to know how it failed.
    let allowed: &[&str] =
        if job.pod_failure_policy.is_some() { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
    absent_or_one_of(&job.pod_replacement_policy, allowed, &path.child("podReplacementPolicy"), errs);
}

/// Counts the indexes in a list such as `1,3-5`. They must be increasing and below `bound`.
pub(super) fn count_indexes(list: &str, bound: i32) -> Result<i32, String> {
    if list.is_empty() {
        return Ok(0);
    }
    let (mut count, mut last) = (0, -1);
    for range in list.split(',') {
        if range.matches('-').count() > 1 {
            return Err(format!(
                "the fragment {range:?} violates the requirement that an index interval can have at most two parts \
                 separated by '-'"
            ));
        }
        for (place, end) in range.split('-').enumerate() {
            let index: i32 = end.parse().map_err(|_| format!("cannot convert string to integer for index: {end:?}"))?;
            if index >= bound {
                return Err(format!("too large index: {end:?}"));
            }
            if index <= last {
                return Err(format!("non-increasing order, previous: {last}, current: {index}"));
            }
            count += if place == 0 { 1 } else { index - last };
            last = index;
        }
    }
    Ok(count)
}

fn failure_rule(rule: &PodFailurePolicyRule, job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    let at = path.child("action");
    required_enum(&rule.action, &["Count", "FailIndex", "FailJob", "Ignore"], &at, errs);
    if rule.action == "FailIndex" && job.backoff_limit_per_index.is_none() {
        errs.push(Error::invalid(&at, "FailIndex", "requires the backoffLimitPerIndex to be set"));
    }
    if let Some(codes) = &rule.on_exit_codes {
        exit_codes(codes, job, &path.child("onExitCodes"), errs);
    }
    max_items(rule.on_pod_conditions.as_ref().map_or(0, Vec::len), MAX_PATTERNS, &path.child("onPodConditions"), errs);
    for (path, pattern) in items(&rule.on_pod_conditions, &path.child("onPodConditions")) {
        check_name(&pattern.type_, names::qualified_name, &path.child("type"), errs);
        maybe_one_of(text(&pattern.status), &["False", "True", "Unknown"], &path.child("status"), errs);
    }
    let detail = match (&rule.on_exit_codes, rule.on_pod_conditions.iter().flatten().next()) {
        (Some(_), Some(_)) => "specifying both OnExitCodes and OnPodConditions is not supported",
        (None, None) => "specifying one of OnExitCodes and OnPodConditions is required",
        _ => return,
    };
    errs.push(Error::invalid_json(path, detail, ""));
}

fn exit_codes(codes: &PodFailurePolicyOnExitCodesRequirement, job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    required_enum(&codes.operator, &["In", "NotIn"], &path.child("operator"), errs);
    let mut all = job.template.spec.iter().flat_map(|pod| pod.init_containers.iter().flatten().chain(&pod.containers));
    if let Some(name) = codes.container_name.as_deref().filter(|name| !all.any(|c| c.name == *name)) {
        let detail = "must be one of the container or initContainer names in the pod template";
        errs.push(Error::invalid(&path.child("containerName"), name, detail));
    }
    let (values, path) = (&codes.values, path.child("values"));
    if values.is_empty() {
        errs.push(shown::invalid(&path, values, "at least one value is required"));
    }
    max_items(values.len(), MAX_EXIT_CODES, &path, errs);
    if let Some(i) = values.iter().position(|code| *code == 0 && codes.operator == "In") {
        errs.push(Error::invalid(&path.index(i), 0, "must not be 0 for the In operator"));
    }
    repeated(values).take(MAX_EXIT_CODES).for_each(|(i, code)| errs.push(Error::duplicate(&path.index(i), *code)));
    if !values.is_sorted() {
        errs.push(shown::invalid(&path, values, "must be ordered"));
    }
}

fn success_policy(policy: &SuccessPolicy, job: &JobSpec, path: &Path, errs: &mut ErrorList) {
    if text(&job.completion_mode) != "Indexed" {
        return errs.push(shown::invalid(path, policy, "requires indexed completion mode"));
    }
    let path = path.child("rules");
    if policy.rules.is_empty() {
        errs.push(Error::required(&path, "at least one rules must be specified when the successPolicy is specified"));
    }
    max_items(policy.rules.len(), MAX_RULES, &path, errs);
    for (i, rule) in policy.rules.iter().take(MAX_RULES).enumerate() {
        success_rule(rule, job.completions.unwrap_or(i32::MAX), &path.index(i), errs);
    }
}

fn success_rule(rule: &SuccessPolicyRule, completions: i32, path: &Path, errs: &mut ErrorList) {
    if rule.succeeded_count.is_none() && rule.succeeded_indexes.is_none() {
        errs.push(Error::required(path, "at least one of succeededCount or succeededIndexes must be specified"));
    }
    max_bytes(text(&rule.succeeded_indexes).len(), MAX_INDEXES_BYTES, &path.child("succeededIndexes"), errs);
    let listed = rule.succeeded_indexes.as_deref().map(|list| {
        count_indexes(list, completions).unwrap_or_else(|why| {
            let detail = format!("error parsing succeededIndexes: {why}");
            errs.push(Error::invalid(&path.child("succeededIndexes"), list, &detail));
            0
        })
    });
    let (Some(count), path) = (rule.succeeded_count, path.child("succeededCount")) else { return };
    non_negative(count, &path, errs);
    let bounds =
        [(Some(completions), "specified completions"), (listed, "indexes in the specified succeededIndexes field")];
    for (max, what) in bounds {
        if let Some(max) = max.filter(|max| count > *max) {
            let detail = format!("must be less than or equal to {max} (the number of {what})");
            errs.push(Error::invalid(&path, count, &detail));
        }
    }
}

fn required_enum(value: &str, allowed: &[&str], path: &Path, errs: &mut ErrorList) {
    if value.is_empty() {
        errs.push(Error::required(path, &format!("valid values: {allowed:?}").replace(',', "")));
    }
    maybe_one_of(value, allowed, path, errs);
}

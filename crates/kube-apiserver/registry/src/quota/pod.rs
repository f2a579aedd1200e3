//! The quota usage of pods: their count, and their resources while they can still run.

use std::collections::{BTreeMap, BTreeSet};

use api::extended::IMPLICIT;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{
    Container, Pod, PodAffinityTerm, PodSpec, ScopedResourceSelectorRequirement as Requirement,
};

use super::scope_matches;
use crate::amounts::Amounts;
use crate::pod_amounts::{self, CountingMode, PodAmounts};
use crate::validation::resources::{is_extended, is_native, qos_class};
use crate::validation::text;

const HUGE_PAGES: &str = "hugepages-";
const REQUESTS: &str = "requests.";
const QUOTA_RESOURCES: [&str; 10] = [
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "pods",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
/// If a quota limits one of these, every container must specify it.
const MUST_SPECIFY: [&str; 6] = ["cpu", "limits.cpu", "limits.memory", "memory", "requests.cpu", "requests.memory"];

pub(crate) fn is_quota_resource(name: &str) -> bool {
    let requested = name.strip_prefix(REQUESTS);
    QUOTA_RESOURCES.contains(&name)
        || name.starts_with(HUGE_PAGES)
        || requested.is_some_and(|r| r.starts_with(HUGE_PAGES) || r.starts_with(IMPLICIT) || !is_native(r))
}

pub fn usage(pod: &Pod, now: Timestamp) -> Amounts {
    let mut amounts = if holds_resources(pod, now) {
        to_quota_usage(&pod_amounts::pod_totals(pod, CountingMode::Held))
    } else {
        Amounts::default()
    };
    amounts.set_count("count/pods", 1);
    amounts
}

/// Returns false for a finished pod, and for one whose deletion grace period has passed, since its node may be lost.
fn holds_resources(pod: &Pod, now: Timestamp) -> bool {
    let phase = pod.status.as_ref().map_or("", |s| text(&s.phase));
    if matches!(phase, "Failed" | "Succeeded") {
        return false;
    }
    let metadata = &pod.metadata;
    match (&metadata.deletion_timestamp, metadata.deletion_grace_period_seconds) {
        (Some(deleted), Some(grace)) => {
            let gone_by = deleted.0.checked_add(SignedDuration::from_secs(grace));
            gone_by.is_ok_and(|gone_by| now <= gone_by)
        }
        _ => true,
    }
}

fn to_quota_usage(amounts: &PodAmounts) -> Amounts {
    let mut out = Amounts::default();
    out.set_count("pods", 1);
    for (name, amount) in amounts.requests.iter() {
        let is_compute = matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with(HUGE_PAGES);
        if is_compute {
            out.set(name, amount);
        }
        if is_compute || is_extended(name) || name.starts_with(IMPLICIT) {
            out.set(format!("{REQUESTS}{name}"), amount);
        }
    }
    for name in ["cpu", "memory", "ephemeral-storage"] {
        if let Some(amount) = amounts.limits.get(name) {
            out.set(format!("limits.{name}"), amount);
        }
    }
    out
}

/// Rejects a pod whose containers omit a resource that a quota limits. Pod-level resources are enough.
pub(crate) fn check_specified(pod: &Pod, limited: &Amounts) -> Result<(), String> {
    let Some(spec) = &pod.spec else { return Ok(()) };
    let pod_level = pod_amounts::of_requirements(spec.resources.as_ref());
    if !pod_level.requests.is_empty() || !pod_level.limits.is_empty() {
        return Ok(());
    }
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        for name in unspecified_resources(container, limited) {
            missing.entry(name).or_default().insert(&container.name);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let list = |names: &BTreeSet<&str>| names.iter().copied().collect::<Vec<_>>().join(",");
    let parts: Vec<String> = missing.iter().map(|(name, of)| format!("{name} for: {}", list(of))).collect();
    Err(format!("must specify {}", parts.join("; ")))
}

fn unspecified_resources(container: &Container, limited: &Amounts) -> impl Iterator<Item = &'static str> {
    let given = to_quota_usage(&pod_amounts::of_requirements(container.resources.as_ref()));
    MUST_SPECIFY.into_iter().filter(move |name| limited.get(name).is_some() && given.get(name).is_none())
}

pub fn is_in_scope(pod: &Pod, scope: &Requirement) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let has_deadline = spec.active_deadline_seconds.is_some_and(|seconds| seconds >= 0);
    match scope.scope_name.as_str() {
        "Terminating" => has_deadline,
        "NotTerminating" => !has_deadline,
        "BestEffort" => qos_class(spec) == "BestEffort",
        "NotBestEffort" => qos_class(spec) != "BestEffort",
        "PriorityClass" => scope_matches(scope, spec.priority_class_name.as_deref().filter(|name| !name.is_empty())),
        "CrossNamespacePodAffinity" => has_cross_namespace_affinity(spec),
        _ => false,
    }
}

fn has_cross_namespace_affinity(spec: &PodSpec) -> bool {
    let across = |term: &PodAffinityTerm| {
        term.namespaces.as_ref().is_some_and(|n| !n.is_empty()) || term.namespace_selector.is_some()
    };
    let Some(affinity) = &spec.affinity else { return false };
    let pod_affinity = affinity.pod_affinity.as_ref();
    let anti_affinity = affinity.pod_anti_affinity.as_ref();
    let required = [
        pod_affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref()),
        anti_affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref()),
    ];
    let preferred = [
        pod_affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref()),
        anti_affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref()),
    ];
    required.into_iter().flatten().flatten().any(across)
        || preferred.into_iter().flatten().flatten().any(|weighted| across(&weighted.pod_affinity_term))
}

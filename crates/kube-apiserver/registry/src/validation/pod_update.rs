//! Validates pod updates, which may change images and the deadline, add tolerations and remove scheduling gates.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    Affinity, Container, ContainerRestartRuleOnExitCodes, ContainerStatus, NodeSelectorRequirement, NodeSelectorTerm,
    Pod, PodSpec, PodStatus, Toleration,
};

use super::{Error, ErrorList, Path, check_name, items, names, pod_claims, pod_status, resources, shown, text};

const MUTABLE_FIELDS_ONLY: &str = "pod updates may not change fields other than `spec.containers[*].image`,\
    `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing \
    tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

pub fn pod_update(new: &Pod, old: &Pod, path: &Path, errs: &mut ErrorList) {
    let empty = PodSpec::default();
    let (new, old) = (new.spec.as_ref().unwrap_or(&empty), old.spec.as_ref().unwrap_or(&empty));
    if !same_containers(new, old, path, errs) {
        return;
    }
    active_deadline(new, old, &path.child("activeDeadlineSeconds"), errs);
    tolerations(new, old, &path.child("tolerations"), errs);
    scheduling_gates(new, old, &path.child("schedulingGates"), errs);
    if is_gated(old) {
        node_selection_only_narrows(new, old, path, errs);
    }
    let rest = without_allowed_changes(new, old);
    if rest != *old {
        errs.push(shown::forbidden_with_diff(path, MUTABLE_FIELDS_ONLY, &rest, old));
    }
}

/// Checks that no container is added or removed. Their fields are compared only if this holds.
fn same_containers(new: &PodSpec, old: &PodSpec, path: &Path, errs: &mut ErrorList) -> bool {
    let count = |list: &Option<Vec<Container>>| list.as_ref().map_or(0, Vec::len);
    let detail = "pod updates may not add or remove containers";
    if new.containers.len() != old.containers.len() {
        errs.push(Error::forbidden(&path.child("containers"), detail));
        return false;
    }
    if count(&new.init_containers) != count(&old.init_containers) {
        errs.push(Error::forbidden(&path.child("initContainers"), detail));
        return false;
    }
    true
}

fn active_deadline(new: &PodSpec, old: &PodSpec, path: &Path, errs: &mut ErrorList) {
    match (new.active_deadline_seconds, old.active_deadline_seconds) {
        (Some(new), _) if !(0..=i64::from(i32::MAX)).contains(&new) => {
            errs.push(Error::invalid(path, new, "must be between 0 and 2147483647, inclusive"));
        }
        (Some(new), Some(old)) if new > old => {
            errs.push(Error::invalid(path, new, "must be less than or equal to previous value"));
        }
        (None, Some(_)) => {
            errs.push(Error::invalid(
                path,
                serde_json::Value::Null,
                "must not update from a positive integer to nil value",
            ));
        }
        _ => {}
    }
}

fn tolerations(new: &PodSpec, old: &PodSpec, path: &Path, errs: &mut ErrorList) {
    fn immutable_toleration_fields(t: &Toleration) -> [&str; 4] {
        [&t.key, &t.operator, &t.value, &t.effect].map(text)
    }
    let kept: BTreeSet<_> = new.tolerations.iter().flatten().map(immutable_toleration_fields).collect();
    if !old.tolerations.iter().flatten().all(|t| kept.contains(&immutable_toleration_fields(t))) {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errs.push(Error::forbidden(path, detail));
    }
}

/// Scheduling gates may only be removed.
fn scheduling_gates(new: &PodSpec, old: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let was: BTreeSet<_> = old.scheduling_gates.iter().flatten().map(|gate| &gate.name).collect();
    for (i, gate) in new.scheduling_gates.iter().flatten().enumerate() {
        if !was.contains(&gate.name) {
            let detail = "only deletion is allowed, but found new scheduling gate '".to_owned() + &gate.name + "'";
            errs.push(Error::forbidden(&path.index(i).child("name"), &detail));
        }
    }
}

/// Returns the new spec with the allowed changes undone. Any remaining difference is forbidden.
fn without_allowed_changes(new: &PodSpec, old: &PodSpec) -> PodSpec {
    let mut spec = new.clone();
    restore_notation(&mut spec, old);
    let images = |new: &mut [Container], old: &[Container]| {
        for (new, old) in new.iter_mut().zip(old) {
            new.image.clone_from(&old.image);
        }
    };
    images(&mut spec.containers, &old.containers);
    images(spec.init_containers.as_deref_mut().unwrap_or_default(), old.init_containers.as_deref().unwrap_or_default());
    spec.active_deadline_seconds = old.active_deadline_seconds;
    spec.tolerations.clone_from(&old.tolerations);
    if is_gated(old) {
        spec.node_selector.clone_from(&old.node_selector);
        let pod_affinities = |of: &PodSpec| Affinity { node_affinity: None, ..of.affinity.clone().unwrap_or_default() };
        if pod_affinities(new) == pod_affinities(old) {
            spec.affinity.clone_from(&old.affinity);
        }
    }
    spec.scheduling_gates.clone_from(&old.scheduling_gates);
    // Defaulting turns a stored negative grace period into 1, so that change is allowed.
    if old.termination_grace_period_seconds.is_some_and(|s| s < 0) && spec.termination_grace_period_seconds == Some(1) {
        spec.termination_grace_period_seconds = old.termination_grace_period_seconds;
    }
    spec
}

/// Restores the old notation of values that are equal but written differently.
pub(crate) fn restore_notation(new: &mut PodSpec, old: &PodSpec) {
    let containers = new.containers.iter_mut().chain(new.init_containers.iter_mut().flatten());
    for (new, old) in containers.zip(old.containers.iter().chain(old.init_containers.iter().flatten())) {
        resources::restore_all_notations(new.resources.as_mut(), old.resources.as_ref());
    }
    resources::restore_all_notations(new.resources.as_mut(), old.resources.as_ref());
    resources::restore_list_notation(&mut new.overhead, &old.overhead);
    for (new, old) in new.volumes.iter_mut().flatten().zip(old.volumes.iter().flatten()) {
        if let (Some(now), Some(was)) = (&mut new.empty_dir, &old.empty_dir) {
            resources::restore_notation(now.size_limit.as_mut(), was.size_limit.as_ref());
        }
        if let (Some(now), Some(was)) = (&mut new.ephemeral, &old.ephemeral)
            && let (Some(now), Some(was)) = (&mut now.volume_claim_template, &was.volume_claim_template)
        {
            crate::defaults::volume::keep_both_data_sources(&mut now.spec, &was.spec);
        }
    }
}

fn is_gated(spec: &PodSpec) -> bool {
    spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty())
}

/// While a pod has scheduling gates, its node selection may be narrowed. Terms are alternatives, so adding one would
/// widen it.
fn node_selection_only_narrows(new: &PodSpec, old: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let now = new.node_selector.clone().unwrap_or_default();
    if old.node_selector.iter().flatten().any(|(key, value)| now.get(key) != Some(value)) {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errs.push(shown::invalid(&path.child("nodeSelector"), &new.node_selector, detail));
    }
    let path = path.child("affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms");
    let (now, was) = (required_terms(new), required_terms(old));
    if !was.is_empty() && now.len() != was.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errs.push(shown::invalid(&path, &now, detail));
    }
    for (i, (now, was)) in now.iter().zip(was).enumerate() {
        if !term_only_narrows(now, was) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errs.push(shown::invalid(&path.index(i), now, detail));
        }
    }
}

fn required_terms(spec: &PodSpec) -> &[NodeSelectorTerm] {
    let node = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = node.and_then(|node| node.required_during_scheduling_ignored_during_execution.as_ref());
    required.map_or(&[], |required| &required.node_selector_terms)
}

/// An empty term matches no node, so anything added to it widens it.
fn term_only_narrows(now: &NodeSelectorTerm, was: &NodeSelectorTerm) -> bool {
    fn requirement_lists(term: &NodeSelectorTerm) -> [&[NodeSelectorRequirement]; 2] {
        [&term.match_expressions, &term.match_fields].map(|list| list.as_deref().unwrap_or_default())
    }
    let (now, was) = (requirement_lists(now), requirement_lists(was));
    if was.iter().all(|list| list.is_empty()) {
        return now == was;
    }
    now.iter().zip(was).all(|(now, was)| now.starts_with(was))
}

/// Validates the new status. `prepare_update` has already restored the node and all other fields that a status write
/// may not change.
pub fn status_update(new: &Pod, old: &Pod, errs: &mut ErrorList) {
    let path = Path::new("status");
    let empty = PodStatus::default();
    let (Some(now), before) = (&new.status, old.status.as_ref().unwrap_or(&empty)) else { return };
    if text(&now.nominated_node_name) != text(&before.nominated_node_name) && !text(&now.nominated_node_name).is_empty()
    {
        let name = text(&now.nominated_node_name);
        let at = path.child("nominatedNodeName");
        check_name(name, names::dns_subdomain, &at, errs);
        if old.spec.as_ref().is_some_and(|spec| !text(&spec.node_name).is_empty()) {
            errs.push(Error::forbidden(&at, "may not be set on pods that are already bound to a node"));
        }
    }
    if let (Some(class), Some(was)) = (&now.qos_class, &before.qos_class)
        && class != was
    {
        errs.push(Error::invalid(&path.child("qosClass"), class.as_str(), super::IMMUTABLE));
    }
    let claims = old.spec.as_ref().and_then(|spec| spec.resource_claims.clone());
    pod_claims::statuses(&now.resource_claim_statuses, &claims, &path.child("resourceClaimStatuses"), errs);
    old.spec.iter().for_each(|spec| forbid_invalid_restarts(now, before, spec, &path, errs));
    pod_status::status_fields(now, &path, errs);
    if let Some(spec) = &old.spec {
        pod_status::extended_resource_mappings(now, spec, &path, errs);
        super::resource_health::statuses_of_pod(now, spec, &path, errs);
    }
}

/// A container that has terminated and may not restart cannot be reported as running again.
fn forbid_invalid_restarts(now: &PodStatus, before: &PodStatus, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let mut check = |field: &str, now: &Option<Vec<ContainerStatus>>, before: &Option<Vec<ContainerStatus>>, specs| {
        let ended = permanently_terminated(before, spec, specs);
        for (path, now) in items(now, &path.child(field)).filter(|(_, now)| exit_code(now).is_none()) {
            if ended.contains(now.name.as_str()) {
                errs.push(Error::forbidden(&path.child("state"), "may not be transitioned to non-terminated state"));
            }
        }
    };
    check("containerStatuses", &now.container_statuses, &before.container_statuses, Some(&spec.containers[..]));
    let init = Some(spec.init_containers.as_deref().unwrap_or_default());
    check("initContainerStatuses", &now.init_container_statuses, &before.init_container_statuses, init);
    check("ephemeralContainerStatuses", &now.ephemeral_container_statuses, &before.ephemeral_container_statuses, None);
}

fn exit_code(of: &ContainerStatus) -> Option<i32> {
    Some(of.state.as_ref()?.terminated.as_ref()?.exit_code)
}

/// Returns the names of the terminated containers that may not restart. The first status of a name counts.
///
/// `specs` is `None` for ephemeral containers, which run once.
fn permanently_terminated<'a>(
    statuses: &'a Option<Vec<ContainerStatus>>,
    pod: &PodSpec,
    specs: Option<&[Container]>,
) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    let first = statuses.iter().flatten().filter(|status| seen.insert(status.name.as_str()));
    let ended = first.filter_map(|status| Some((status.name.as_str(), exit_code(status)?)));
    let Some(specs) = specs else { return ended.map(|(name, _)| name).collect() };
    let all = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    if all.flat_map(|of| of.restart_policy_rules.iter().flatten()).any(|rule| rule.action == "RestartAllContainers") {
        return BTreeSet::new();
    }
    let specs: BTreeMap<&str, &Container> = specs.iter().rev().map(|spec| (spec.name.as_str(), spec)).collect();
    let init: BTreeSet<&str> = pod.init_containers.iter().flatten().map(|spec| spec.name.as_str()).collect();
    let stopped = ended.filter(|&(name, code)| !may_restart(pod, specs.get(name).copied(), init.contains(name), code));
    stopped.map(|(name, _)| name).collect()
}

fn may_restart(pod: &PodSpec, own: Option<&Container>, is_init: bool, code: i32) -> bool {
    let restarts = |policy: &str| policy != "Never" && (policy != "OnFailure" || code != 0);
    let mut rules = own.into_iter().flat_map(|own| own.restart_policy_rules.iter().flatten());
    restarts(own.and_then(|own| own.restart_policy.as_deref()).unwrap_or(text(&pod.restart_policy)))
        // In a new sandbox an init container runs again, whatever its own policy.
        || (is_init && restarts(text(&pod.restart_policy)))
        || rules.any(|rule| rule.exit_codes.as_ref().is_some_and(|on| matches_exit_code(on, code)))
}

fn matches_exit_code(on: &ContainerRestartRuleOnExitCodes, code: i32) -> bool {
    on.values.iter().flatten().any(|value| *value == code) == (on.operator == "In")
}

/// Ephemeral containers are added through their own subresource and stay as they are.
pub(crate) fn ephemeral_update(new: &PodSpec, old: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let by_name: BTreeMap<_, _> = new.ephemeral_containers.iter().flatten().rev().map(|e| (&e.name, e)).collect();
    for before in old.ephemeral_containers.iter().flatten() {
        let change = match by_name.get(&before.name).copied() {
            None => "removed",
            Some(now) if now != before => "changed",
            Some(_) => continue,
        };
        let detail = format!("existing ephemeral containers \"{}\" may not be {change}\n", before.name);
        errs.push(Error::forbidden(path, &detail));
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated};

    use super::*;

    #[test]
    fn a_forbidden_restart_is_found_among_many_containers() {
        let names = || (0..50_000).map(|n| format!("c{n}"));
        let status = |state: Option<ContainerState>| {
            let one = |name| ContainerStatus { name, state: state.clone(), ..Default::default() };
            PodStatus { container_statuses: Some(names().map(one).collect()), ..Default::default() }
        };
        let failed = ContainerStateTerminated { exit_code: 1, ..Default::default() };
        let before = status(Some(ContainerState { terminated: Some(failed), ..Default::default() }));
        let containers = names().map(|name| Container { name, ..Default::default() }).collect();
        let mut spec = PodSpec { containers, restart_policy: Some("OnFailure".to_owned()), ..Default::default() };
        spec.containers[49_999].restart_policy = Some("Never".to_owned());
        let mut errs = ErrorList::new();
        forbid_invalid_restarts(&status(None), &before, &spec, &Path::new("status"), &mut errs);
        let expected =
            "status.containerStatuses[49999].state: Forbidden: may not be transitioned to non-terminated state";
        assert_eq!(errs.to_string(), expected);
    }
}

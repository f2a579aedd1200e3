//! Pod. Its spec is mostly immutable, and its status belongs to the kubelet.

mod additions;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition, PodIP, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::Value;

use crate::defaults::pod_spec::APP_ARMOR;
use crate::defaults::{fill_text, label_keys, pod_spec as defaults, round_up_to_milli};
use crate::strategy::{Changed, Context, Strategy};
use crate::validation::pod_annotations::MIRROR;
use crate::validation::{Error, ErrorList, Path, pod_annotations, pod_spec, pod_update, resources, spec, text, volume};
use crate::warnings;

pub struct Rules;

impl Strategy for Rules {
    type Object = Pod;

    const STATUS_INDEPENDENT_OF_SPEC: bool = true;
    const PREPARE_UPDATE_IGNORES_SPEC: bool = true;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut Pod) {
        let spec = object.spec.get_or_insert_with(PodSpec::default);
        defaults::pod_spec(spec);
        defaults::apply_pod_only_defaults(spec);
        let status = object.status.get_or_insert_with(PodStatus::default);
        drop_gated(status);
        round_amounts(status);
        for container in containers(status) {
            container.state.get_or_insert_default();
            container.last_state.get_or_insert_default();
        }
        // `podIP` is the first of `podIPs`; where they differ, the client knew only the singular field.
        let first = status.pod_ips.iter().flatten().next().map(|first| first.ip.clone());
        match status.pod_ip.clone().filter(|ip| !ip.is_empty()) {
            Some(ip) if first.as_ref() != Some(&ip) => status.pod_ips = Some(vec![PodIP { ip }]),
            Some(_) => {}
            None => status.pod_ip = first,
        }
    }

    fn refresh_spec(&self, object: &mut Pod, spec: &Value, changed: Changed) -> Result<bool, serde_json::Error> {
        if let (Some(typed), Changed::PodAdditions) = (&mut object.spec, changed) {
            return additions::decode_admission_additions(typed, spec);
        }
        object.spec = crate::decode::from_value(spec)?;
        Ok(true)
    }

    fn prepare_create_keeps_spec(&self, object: &Pod) -> bool {
        let Some(spec) = &object.spec else { return false };
        spec.service_account == spec.service_account_name
            && !label_keys::has_label_keys(spec)
            && !object.metadata.annotations.iter().flatten().any(|(key, _)| key.starts_with(APP_ARMOR))
    }

    // Every change to the spec needs a condition in `prepare_create_keeps_spec`.
    fn prepare_create(&self, object: &mut Pod, ctx: &Context) {
        let spec = object.spec.get_or_insert_with(PodSpec::default);
        defaults::sync_service_account_fields(spec);
        if let Some(labels) = &object.metadata.labels {
            label_keys::merge(spec, labels);
        }
        if let Some(annotations) = &object.metadata.annotations {
            defaults::copy_app_armor_annotations(spec, annotations);
        }
        let gated = spec.scheduling_gates.as_ref().is_some_and(|g| !g.is_empty());
        object.status = Some(PodStatus {
            phase: Some("Pending".to_owned()),
            qos_class: Some(resources::qos_class(spec).to_owned()),
            conditions: gated.then(|| vec![scheduling_gated_condition(ctx.now)]),
            ..PodStatus::default()
        });
    }

    fn is_prepared(&self, new: &Pod, old: Option<&Pod>, ctx: &Context) -> bool {
        let (Some(old), Some(status), true) = (old, &new.status, ctx.status) else { return false };
        let is_set = |generation: Option<i64>| generation.is_some_and(|generation| generation != 0);
        new.metadata.owner_references == old.metadata.owner_references
            && new.metadata.deletion_timestamp == old.metadata.deletion_timestamp
            && !text(&status.qos_class).is_empty()
            && is_set(status.observed_generation)
            && status.conditions.iter().flatten().all(|condition| is_set(condition.observed_generation))
    }

    fn prepare_update(&self, new: &mut Pod, old: &Pod, ctx: &Context) {
        if !ctx.status {
            new.status.clone_from(&old.status);
            return;
        }
        new.spec.clone_from(&old.spec);
        new.metadata.owner_references.clone_from(&old.metadata.owner_references);
        new.metadata.deletion_timestamp.clone_from(&old.metadata.deletion_timestamp);
        let status = new.status.get_or_insert_with(PodStatus::default);
        let class = old.status.as_ref().map_or("", |s| text(&s.qos_class));
        if !class.is_empty() {
            fill_text(&mut status.qos_class, class);
        }
        if let Some(before) = &old.status {
            keep_observed_generation(status, before);
        }
    }

    fn validate_create(&self, object: &Pod, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let empty = PodSpec::default();
        let pod = object.spec.as_ref().unwrap_or(&empty);
        pod_spec::pod_spec(pod, true, &spec(), &mut errs);
        if let Some(name) = &object.metadata.name {
            volume::ephemeral_claim_names(name, &pod.volumes, &spec().child("volumes"), &mut errs);
        }
        if text(&pod.service_account_name).is_empty() {
            volume::forbid_token_volumes(&pod.volumes, &spec().child("volumes"), &mut errs);
        }
        if pod.ephemeral_containers.as_ref().is_some_and(|e| !e.is_empty()) {
            errs.push(Error::forbidden(&spec().child("ephemeralContainers"), "cannot be set on create"));
        }
        if !text(&pod.node_name).is_empty() && pod.scheduling_gates.as_ref().is_some_and(|g| !g.is_empty()) {
            let detail = "cannot be set until all schedulingGates have been cleared";
            errs.push(Error::forbidden(&spec().child("nodeName"), detail));
        }
        let (annotations, at) = (&object.metadata.annotations, Path::new("metadata.annotations"));
        pod_annotations::annotations(annotations, pod, &at, &mut errs);
        pod_annotations::check_mirror_pod(annotations, pod, &at, &mut errs);
        let is_static = annotations.as_ref().is_some_and(|all| all.contains_key(MIRROR));
        if is_static && pod.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty()) {
            errs.push(Error::forbidden(&Path::default(), "static pods do not support resource claims"));
        }
        pod_annotations::check_profiles_match(annotations, pod, &spec(), &mut errs);
        errs
    }

    fn validate_update(&self, new: &Pod, old: &Pod, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        pod_annotations::update(&new.metadata.annotations, &old.metadata.annotations, &mut errs);
        let empty = PodSpec::default();
        let pod = if ctx.status { old } else { new }.spec.as_ref().unwrap_or(&empty);
        pod_annotations::annotations(&new.metadata.annotations, pod, &Path::new("metadata.annotations"), &mut errs);
        if ctx.status {
            pod_update::status_update(new, old, &mut errs);
            return errs;
        }
        // A caller that wants the errors of a stored pod passes it as both `new` and `old`.
        if new.spec != old.spec || std::ptr::eq(new, old) {
            pod_spec::pod_spec(pod, true, &spec(), &mut errs);
            pod_update::pod_update(new, old, &spec(), &mut errs);
        }
        errs
    }

    fn warnings(&self, object: &Pod) -> Vec<String> {
        if !warnings::is_new(&object.metadata) {
            return Vec::new();
        }
        let mut found = Vec::from_iter(warnings::dns_label_warning(&object.metadata, "the Pod's hostname"));
        if let Some(own) = &object.spec {
            warnings::old_annotations(&object.metadata, own, true, &Path::new("metadata"), &mut found);
            found.extend(warnings::pod_spec(own, &spec()));
        }
        found
    }

    fn status_warnings(&self, object: &Pod) -> Vec<String> {
        let Some(status) = &object.status else { return Vec::new() };
        let own = status.pod_ips.iter().flatten().enumerate().map(|(at, of)| ("podIPs", at, &of.ip));
        let hosts = status.host_ips.iter().flatten().enumerate().map(|(at, of)| ("hostIPs", at, &of.ip));
        let path = |list, at| Path::new("status").child(list).index(at).child("ip");
        own.chain(hosts).filter_map(|(list, at, ip)| warnings::ip_warning(ip, &path(list, at))).collect()
    }

    /// Returns the pod's own grace period, used if the delete options have none. An unscheduled or finished pod needs
    /// none.
    fn grace_period_seconds(&self, object: &Pod) -> Option<i64> {
        let pod = object.spec.as_ref()?;
        let ended = matches!(object.status.as_ref().map_or("", |s| text(&s.phase)), "Failed" | "Succeeded");
        if text(&pod.node_name).is_empty() || ended {
            return Some(0);
        }
        let period = pod.termination_grace_period_seconds.unwrap_or(30);
        Some(if period < 0 { 1 } else { period })
    }
}

fn containers(status: &mut PodStatus) -> impl Iterator<Item = &mut ContainerStatus> {
    let lists =
        [&mut status.container_statuses, &mut status.init_container_statuses, &mut status.ephemeral_container_statuses];
    lists.into_iter().flatten().flatten()
}

fn round_amounts(status: &mut PodStatus) {
    for container in containers(status) {
        round_up_to_milli([&mut container.allocated_resources]);
        container.resources.iter_mut().for_each(|of| round_up_to_milli([&mut of.limits, &mut of.requests]));
    }
}

/// Drops the status fields whose feature gates are off in 1.36.
fn drop_gated(status: &mut PodStatus) {
    for container in containers(status) {
        container.volume_mounts.iter_mut().flatten().for_each(|mount| mount.volume_status = None);
    }
}

fn scheduling_gated_condition(now: jiff::Timestamp) -> PodCondition {
    PodCondition {
        type_: "PodScheduled".to_owned(),
        status: "False".to_owned(),
        reason: Some("SchedulingGated".to_owned()),
        message: Some("Scheduling is blocked due to non-empty scheduling gates".to_owned()),
        last_transition_time: Some(Time(now)),
        ..PodCondition::default()
    }
}

/// Clients that predate `observedGeneration` omit it, which must not clear it.
fn keep_observed_generation(new: &mut PodStatus, old: &PodStatus) {
    new.observed_generation = new.observed_generation.filter(|n| *n != 0).or(old.observed_generation);
    let before: BTreeMap<_, _> = old.conditions.iter().flatten().map(|c| (&c.type_, c.observed_generation)).collect();
    for condition in new.conditions.iter_mut().flatten().filter(|c| c.observed_generation.unwrap_or(0) == 0) {
        condition.observed_generation = before.get(&condition.type_).copied().flatten();
    }
}

pub fn validate_ephemeral_containers(new: &Pod, old: &Pod) -> ErrorList {
    let mut errs = ErrorList::new();
    let (Some(now), Some(before)) = (&new.spec, &old.spec) else { return errs };
    pod_spec::pod_spec(now, true, &spec(), &mut errs);
    let is_static = old.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MIRROR));
    if is_static && now.ephemeral_containers != before.ephemeral_containers {
        errs.push(Error::forbidden(&Path::default(), "static pods do not support ephemeral containers"));
    }
    pod_update::ephemeral_update(now, before, &spec().child("ephemeralContainers"), &mut errs);
    errs
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_has_its_amounts_rounded_and_its_annotations_checked() {
        let sent = json!({"metadata": {"annotations": {"controller.kubernetes.io/pod-deletion-cost": "x"}},
            "status": {"containerStatuses": [{"name": "a", "allocatedResources": {"cpu": "100u"}}]}});
        let mut new: Pod = serde_json::from_value(sent).expect("a pod");
        Rules.default(&mut new);
        assert_eq!(json!(new.status)["containerStatuses"][0]["allocatedResources"]["cpu"], "1m");
        let now = jiff::Timestamp::UNIX_EPOCH;
        let ctx = Context { now, namespace: "a".into(), status: true, approval: false };
        let errors = Rules.validate_update(&new, &Pod::default(), &ctx);
        assert!(errors.iter().any(|error| error.to_string().contains("must be a 32bit integer")));
    }
}

//! The pod spec. Some defaults belong to pods alone and not to templates: a template keeps what its author wrote, so
//! that a change of these defaults does not roll every workload.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Lifecycle, PodSecurityContext, PodSpec};

use super::{Labels, container, fill, fill_list, fill_number, fill_text, volume};
use crate::pod_amounts;

pub(crate) const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Applies the defaults that pods and pod templates share.
pub fn pod_spec(spec: &mut PodSpec) {
    fill_text(&mut spec.dns_policy, "ClusterFirst");
    fill_text(&mut spec.restart_policy, "Always");
    fill(&mut spec.security_context, PodSecurityContext::default());
    fill(&mut spec.termination_grace_period_seconds, 30);
    fill_text(&mut spec.scheduler_name, "default-scheduler");
    spec.volumes.iter_mut().flatten().for_each(volume::volume);
    containers(spec).for_each(container::default_container);
    spec.ephemeral_containers.iter_mut().flatten().for_each(container::default_ephemeral_container);
    spec.resources.iter_mut().for_each(container::default_resources);
    super::round_up_to_milli([&mut spec.overhead]);
    sync_service_account_fields(spec);
    drop_gated(spec);
}

pub(crate) fn apply_pod_only_defaults(spec: &mut PodSpec) {
    fill(&mut spec.enable_service_links, true);
    if spec.termination_grace_period_seconds.is_some_and(|seconds| seconds < 0) {
        spec.termination_grace_period_seconds = Some(1);
    }
    for c in containers(spec) {
        container::requests_from_limits(&mut c.resources);
    }
    pod_level_resources(spec);
    if spec.host_network == Some(true) {
        for port in containers(spec).flat_map(|c| c.ports.iter_mut().flatten()) {
            fill_number(&mut port.host_port, port.container_port);
        }
    }
}

/// Defaults the pod-level resources. The limit of huge pages defaults to the sum of the containers' limits. If the pod
/// has limits, each request defaults to the sum of the containers' requests, or else to the limit.
fn pod_level_resources(spec: &mut PodSpec) {
    if spec.resources.as_ref().is_none_or(|pod_level| pod_level.limits.is_none() && pod_level.requests.is_none()) {
        return;
    }
    let containers = pod_amounts::of_containers(spec);
    let pod_level = spec.resources.get_or_insert_default();
    let has_no_request = |name: &str| pod_level.requests.as_ref().is_none_or(|requested| !requested.contains_key(name));
    let pages = containers.limits.filter(|name, _| name.starts_with("hugepages-") && has_no_request(name));
    fill_list(&mut pod_level.limits, Some(&pages.into()));
    let Some(limits) = pod_level.limits.clone().filter(|limits| !limits.is_empty()) else { return };
    let requested = containers.requests.filter(|name, _| matches!(name, "cpu" | "memory"));
    let limits = limits.into_iter().filter(|(name, _)| pod_amounts::is_pod_level(name)).collect();
    pod_level.requests.get_or_insert_default();
    fill_list(&mut pod_level.requests, Some(&requested.into()));
    fill_list(&mut pod_level.requests, Some(&limits));
}

/// `serviceAccount` is the old name of `serviceAccountName`; both are always written.
pub fn sync_service_account_fields(spec: &mut PodSpec) {
    let text = |s: &Option<String>| s.clone().filter(|s| !s.is_empty());
    let name = text(&spec.service_account_name).or_else(|| text(&spec.service_account));
    spec.service_account.clone_from(&name);
    spec.service_account_name = name;
}

fn containers(spec: &mut PodSpec) -> impl Iterator<Item = &mut Container> {
    spec.init_containers.iter_mut().flatten().chain(spec.containers.iter_mut())
}

/// Drops the fields whose feature gates cannot be switched on. `crate::gated` handles the others.
fn drop_gated(spec: &mut PodSpec) {
    for c in containers(spec) {
        c.lifecycle.take_if(|hooks| hooks.stop_signal.take().is_some() && *hooks == Lifecycle::default());
    }
}

/// Copies each container's AppArmor annotation to its field, unless the pod already has that profile.
pub fn copy_app_armor_annotations(spec: &mut PodSpec, annotations: &Labels) {
    if spec.os.as_ref().is_some_and(|os| os.name == "windows") {
        return;
    }
    let of_pod = spec.security_context.as_ref().and_then(|context| context.app_armor_profile.clone());
    // Names have not been validated yet, and a long profile would be copied into every container of the same name.
    let mut seen = BTreeSet::new();
    for c in containers(spec).filter(|c| seen.insert(c.name.clone())) {
        let profile = app_armor_profile(annotations, &c.name);
        if let Some(profile) = profile.filter(|profile| Some(profile) != of_pod.as_ref()) {
            fill(&mut c.security_context.get_or_insert_default().app_armor_profile, profile);
        }
    }
}

pub(crate) fn app_armor_profile(all: &Labels, container: &str) -> Option<AppArmorProfile> {
    let (kind, file) = match all.get(&[APP_ARMOR, container].concat())?.as_str() {
        "runtime/default" => ("RuntimeDefault", None),
        "unconfined" => ("Unconfined", None),
        other => (
            "Localhost",
            Some(other.strip_prefix("localhost/").filter(|file| !file.is_empty() && file.trim() == *file)?),
        ),
    };
    Some(AppArmorProfile { type_: kind.to_owned(), localhost_profile: file.map(str::to_owned) })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The expected values are those of upstream's API server 1.34.
    #[test]
    fn what_a_whole_pod_asks_for() {
        let check = |pod_level: Value, container: Value, expected: Value| {
            let container = json!({"name": "c", "image": "i", "resources": container});
            let spec = json!({"resources": pod_level, "containers": [container]});
            let mut spec: PodSpec = serde_json::from_value(spec).expect("a pod spec");
            apply_pod_only_defaults(&mut spec);
            assert_eq!(json!(spec.resources), expected, "{pod_level}");
        };
        check(
            json!({"limits": {"cpu": "1", "memory": "1Gi"}}),
            json!({"requests": {"cpu": "100m"}}),
            json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "100m", "memory": "1Gi"}}),
        );
        let asks = json!({"requests": {"cpu": "1"}});
        check(asks.clone(), json!({"requests": {"cpu": "100m", "memory": "5Mi"}}), asks.clone());
        check(
            asks,
            json!({"limits": {"hugepages-2Mi": "4Mi", "cpu": "500m"}}),
            json!({"limits": {"hugepages-2Mi": "4Mi"}, "requests": {"cpu": "1", "hugepages-2Mi": "4Mi"}}),
        );
    }
}

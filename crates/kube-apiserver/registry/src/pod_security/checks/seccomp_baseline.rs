//! Forbids turning seccomp off.

use std::collections::BTreeSet;

use super::Violation;
use crate::pod_security::subject::{Container, PodUnderCheck, describe_where_set, plural, quoted};
use crate::validation::pod_annotations::{CONTAINER_SECCOMP, POD_SECCOMP};

pub const REASON: &str = "seccompProfile";

pub fn check_since_v1_0(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let of_containers = pod.containers.iter().map(|c| format!("{CONTAINER_SECCOMP}{}", c.name));
    let forbidden = std::iter::once(POD_SECCOMP.to_owned()).chain(of_containers).filter_map(|key| {
        let value = pod.metadata.annotations.as_ref()?.get(&key)?;
        let allowed = matches!(value.as_str(), "runtime/default" | "docker/default") || value.starts_with("localhost/");
        (!allowed).then(|| format!("{key}={value:?}"))
    });
    let forbidden: BTreeSet<String> = forbidden.collect();
    let list = forbidden.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let detail = || format!("forbidden {} {list}", plural("annotation", "annotations", forbidden.len()));
    (!forbidden.is_empty()).then(|| Violation { reason: REASON, detail: detail() })
}

pub fn pod_profile_type<'a>(pod: &PodUnderCheck<'a>) -> Option<&'a str> {
    pod.security()?.seccomp_profile.as_ref().map(|profile| profile.type_.as_str())
}

pub fn container_profile_type<'a>(container: &Container<'a>) -> Option<&'a str> {
    container.security?.seccomp_profile.as_ref().map(|profile| profile.type_.as_str())
}

fn is_forbidden(profile: &str) -> bool {
    !matches!(profile, "RuntimeDefault" | "Localhost")
}

pub fn check_since_v1_19(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let names = pod.container_names_where(|c| container_profile_type(c).is_some_and(is_forbidden));
    let setters = describe_where_set(pod_profile_type(pod).is_some_and(is_forbidden), &names)?;
    let profiles = pod_profile_type(pod).into_iter().chain(pod.containers.iter().filter_map(container_profile_type));
    let profiles: BTreeSet<&str> = profiles.filter(|profile| is_forbidden(profile)).collect();
    let detail = format!("{setters} must not set securityContext.seccompProfile.type to {}", quoted(&profiles));
    Some(Violation { reason: REASON, detail })
}

//! Forbids turning seccomp off.

use std::collections::BTreeSet;

use super::Finding;
use crate::pod_security::subject::{Container, Subject, plural, quoted, setters};
use crate::validation::pod_annotations::{CONTAINER_SECCOMP, POD_SECCOMP};

pub const REASON: &str = "seccompProfile";

pub fn check_0(pod: &Subject<'_>) -> Option<Finding> {
    let of_containers = pod.containers.iter().map(|c| format!("{CONTAINER_SECCOMP}{}", c.name));
    let forbidden = std::iter::once(POD_SECCOMP.to_owned()).chain(of_containers).filter_map(|key| {
        let value = pod.metadata.annotations.as_ref()?.get(&key)?;
        let allowed = matches!(value.as_str(), "runtime/default" | "docker/default") || value.starts_with("localhost/");
        (!allowed).then(|| format!("{key}={value:?}"))
    });
    let forbidden: BTreeSet<String> = forbidden.collect();
    let list = forbidden.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let detail = || format!("forbidden {} {list}", plural("annotation", "annotations", forbidden.len()));
    (!forbidden.is_empty()).then(|| Finding { reason: REASON, detail: detail() })
}

pub fn of_pod<'a>(pod: &Subject<'a>) -> Option<&'a str> {
    pod.security()?.seccomp_profile.as_ref().map(|profile| profile.type_.as_str())
}

pub fn of_container<'a>(container: &Container<'a>) -> Option<&'a str> {
    container.security?.seccomp_profile.as_ref().map(|profile| profile.type_.as_str())
}

fn is_forbidden(profile: &str) -> bool {
    !matches!(profile, "RuntimeDefault" | "Localhost")
}

pub fn check_19(pod: &Subject<'_>) -> Option<Finding> {
    let names = pod.container_names_where(|c| of_container(c).is_some_and(is_forbidden));
    let setters = setters(of_pod(pod).is_some_and(is_forbidden), &names)?;
    let profiles = of_pod(pod).into_iter().chain(pod.containers.iter().filter_map(of_container));
    let profiles: BTreeSet<&str> = profiles.filter(|profile| is_forbidden(profile)).collect();
    let detail = format!("{setters} must not set securityContext.seccompProfile.type to {}", quoted(&profiles));
    Some(Finding { reason: REASON, detail })
}

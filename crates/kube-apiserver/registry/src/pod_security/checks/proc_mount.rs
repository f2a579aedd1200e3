//! Requires the default `/proc` masks.

use std::collections::BTreeSet;

use super::Finding;
use crate::pod_security::subject::{Container, Subject, containers, quoted};

fn unmasked<'a>(container: &Container<'a>) -> Option<&'a str> {
    container.security?.proc_mount.as_deref().filter(|mount| *mount != "Default")
}

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    let names = pod.container_names_where(|c| unmasked(c).is_some());
    let mounts: BTreeSet<&str> = pod.containers.iter().filter_map(unmasked).collect();
    let detail = || format!("{} must not set securityContext.procMount to {}", containers(&names), quoted(&mounts));
    (!names.is_empty()).then(|| Finding { reason: "procMount", detail: detail() })
}

/// A pod in a user namespace is exempt.
pub fn check_host_users(pod: &Subject<'_>) -> Option<Finding> {
    if pod.has_user_namespace() { None } else { check(pod) }
}

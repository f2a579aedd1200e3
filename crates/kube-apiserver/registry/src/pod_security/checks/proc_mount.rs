//! Requires the default `/proc` masks.

use std::collections::BTreeSet;

use super::Violation;
use crate::pod_security::subject::{Container, PodUnderCheck, containers, quoted};

fn non_default_proc_mount<'a>(container: &Container<'a>) -> Option<&'a str> {
    container.security?.proc_mount.as_deref().filter(|mount| *mount != "Default")
}

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let names = pod.container_names_where(|c| non_default_proc_mount(c).is_some());
    let mounts: BTreeSet<&str> = pod.containers.iter().filter_map(non_default_proc_mount).collect();
    let detail = || format!("{} must not set securityContext.procMount to {}", containers(&names), quoted(&mounts));
    (!names.is_empty()).then(|| Violation { reason: "procMount", detail: detail() })
}

/// A pod in a user namespace is exempt.
pub fn check_unless_user_namespace(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    if pod.has_user_namespace() { None } else { check(pod) }
}

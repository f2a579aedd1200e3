//! Requires a seccomp profile.

use super::Finding;
use super::seccomp_baseline::{REASON, check_19, of_container, of_pod};
use crate::pod_security::subject::{Subject, containers};

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    if let Some(off) = check_19(pod) {
        return Some(off);
    }
    let unset = pod.container_names_where(|c| of_container(c).is_none());
    if of_pod(pod).is_some() || unset.is_empty() {
        return None;
    }
    let must = "must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
    Some(Finding { reason: REASON, detail: format!("pod or {} {must}", containers(&unset)) })
}

/// Windows has no seccomp.
pub fn check_linux(pod: &Subject<'_>) -> Option<Finding> {
    if pod.is_windows() { None } else { check(pod) }
}

//! Requires a seccomp profile.

use super::Violation;
use super::seccomp_baseline::{REASON, check_since_v1_19, container_profile_type, pod_profile_type};
use crate::pod_security::subject::{PodUnderCheck, containers};

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    if let Some(off) = check_since_v1_19(pod) {
        return Some(off);
    }
    let unset = pod.container_names_where(|c| container_profile_type(c).is_none());
    if pod_profile_type(pod).is_some() || unset.is_empty() {
        return None;
    }
    let must = "must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
    Some(Violation { reason: REASON, detail: format!("pod or {} {must}", containers(&unset)) })
}

/// Windows has no seccomp.
pub fn check_linux(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    if pod.is_windows() { None } else { check(pod) }
}

//! Requires `allowPrivilegeEscalation: false`.

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, containers};

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let bad = pod.container_names_where(|c| c.security.and_then(|s| s.allow_privilege_escalation) != Some(false));
    let detail = || format!("{} must set securityContext.allowPrivilegeEscalation=false", containers(&bad));
    (!bad.is_empty()).then(|| Violation { reason: "allowPrivilegeEscalation != false", detail: detail() })
}

/// Windows has no such setting.
pub fn check_linux(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    if pod.is_windows() { None } else { check(pod) }
}

//! Requires `allowPrivilegeEscalation: false`.

use super::Finding;
use crate::pod_security::subject::{Subject, containers};

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    let bad = pod.container_names_where(|c| c.security.and_then(|s| s.allow_privilege_escalation) != Some(false));
    let detail = || format!("{} must set securityContext.allowPrivilegeEscalation=false", containers(&bad));
    (!bad.is_empty()).then(|| Finding { reason: "allowPrivilegeEscalation != false", detail: detail() })
}

/// Windows has no such setting.
pub fn check_linux(pod: &Subject<'_>) -> Option<Finding> {
    if pod.is_windows() { None } else { check(pod) }
}

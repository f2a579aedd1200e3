//! Requires `runAsNonRoot: true`.

use super::Finding;
use crate::pod_security::subject::{Subject, containers, setters};

const REASON: &str = "runAsNonRoot != true";

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    let pod_level = pod.security().and_then(|s| s.run_as_non_root);
    let of = |wanted: Option<bool>| pod.container_names_where(|c| c.security.and_then(|s| s.run_as_non_root) == wanted);
    if let Some(setters) = setters(pod_level == Some(false), &of(Some(false))) {
        let detail = format!("{setters} must not set securityContext.runAsNonRoot=false");
        return Some(Finding { reason: REASON, detail });
    }
    let unset = of(None);
    if pod_level == Some(true) || unset.is_empty() {
        return None;
    }
    let detail = format!("pod or {} must set securityContext.runAsNonRoot=true", containers(&unset));
    Some(Finding { reason: REASON, detail })
}

/// A pod in a user namespace is exempt, because its root user is unprivileged on the host.
pub fn check_host_users(pod: &Subject<'_>) -> Option<Finding> {
    if pod.has_user_namespace() { None } else { check(pod) }
}

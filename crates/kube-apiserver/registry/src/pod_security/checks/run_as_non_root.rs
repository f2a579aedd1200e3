//! Requires `runAsNonRoot: true`.

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, containers, describe_where_set};

const REASON: &str = "runAsNonRoot != true";

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let pod_level = pod.security().and_then(|s| s.run_as_non_root);
    let of = |wanted: Option<bool>| pod.container_names_where(|c| c.security.and_then(|s| s.run_as_non_root) == wanted);
    if let Some(setters) = describe_where_set(pod_level == Some(false), &of(Some(false))) {
        let detail = format!("{setters} must not set securityContext.runAsNonRoot=false");
        return Some(Violation { reason: REASON, detail });
    }
    let unset = of(None);
    if pod_level == Some(true) || unset.is_empty() {
        return None;
    }
    let detail = format!("pod or {} must set securityContext.runAsNonRoot=true", containers(&unset));
    Some(Violation { reason: REASON, detail })
}

/// A pod in a user namespace is exempt, because its root user is unprivileged on the host.
pub fn check_unless_user_namespace(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    if pod.has_user_namespace() { None } else { check(pod) }
}

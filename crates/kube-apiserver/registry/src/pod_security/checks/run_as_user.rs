//! Forbids `runAsUser: 0`.

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, describe_where_set};

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let names = pod.container_names_where(|c| c.security.and_then(|s| s.run_as_user) == Some(0));
    let setters = describe_where_set(pod.security().and_then(|s| s.run_as_user) == Some(0), &names)?;
    Some(Violation { reason: "runAsUser=0", detail: format!("{setters} must not set runAsUser=0") })
}

/// A pod in a user namespace is exempt, because its root user is unprivileged on the host.
pub fn check_unless_user_namespace(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    if pod.has_user_namespace() { None } else { check(pod) }
}

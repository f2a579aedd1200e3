//! Forbids `runAsUser: 0`.

use super::Finding;
use crate::pod_security::subject::{Subject, setters};

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    let names = pod.container_names_where(|c| c.security.and_then(|s| s.run_as_user) == Some(0));
    let setters = setters(pod.security().and_then(|s| s.run_as_user) == Some(0), &names)?;
    Some(Finding { reason: "runAsUser=0", detail: format!("{setters} must not set runAsUser=0") })
}

/// A pod in a user namespace is exempt, because its root user is unprivileged on the host.
pub fn check_host_users(pod: &Subject<'_>) -> Option<Finding> {
    if pod.has_user_namespace() { None } else { check(pod) }
}

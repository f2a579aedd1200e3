//! Forbids privileged containers.

use super::Finding;
use crate::pod_security::subject::{Subject, containers};

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    let bad = pod.container_names_where(|c| c.security.and_then(|s| s.privileged) == Some(true));
    let detail = || format!("{} must not set securityContext.privileged=true", containers(&bad));
    (!bad.is_empty()).then(|| Finding { reason: "privileged", detail: detail() })
}

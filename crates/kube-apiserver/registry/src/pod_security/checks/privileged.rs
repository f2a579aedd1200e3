//! Forbids privileged containers.

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, containers};

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let bad = pod.container_names_where(|c| c.security.and_then(|s| s.privileged) == Some(true));
    let detail = || format!("{} must not set securityContext.privileged=true", containers(&bad));
    (!bad.is_empty()).then(|| Violation { reason: "privileged", detail: detail() })
}

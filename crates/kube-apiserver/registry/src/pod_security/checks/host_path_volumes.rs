//! Forbids hostPath volumes.

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, plural, quoted};

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let volumes = pod.spec.volumes.iter().flatten().filter(|v| v.host_path.is_some());
    let names: Vec<&str> = volumes.map(|v| v.name.as_str()).collect();
    let detail = || format!("{} {}", plural("volume", "volumes", names.len()), quoted(&names));
    (!names.is_empty()).then(|| Violation { reason: "hostPath volumes", detail: detail() })
}

//! Forbids sharing the host's namespaces.

use super::Violation;
use crate::pod_security::subject::PodUnderCheck;

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let spec = pod.spec;
    let all =
        [("hostNetwork=true", spec.host_network), ("hostPID=true", spec.host_pid), ("hostIPC=true", spec.host_ipc)];
    let shared: Vec<&str> = all.into_iter().filter(|(_, set)| *set == Some(true)).map(|(name, _)| name).collect();
    (!shared.is_empty()).then(|| Violation { reason: "host namespaces", detail: shared.join(", ") })
}

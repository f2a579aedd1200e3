//! Forbids sharing the host's namespaces.

use super::Finding;
use crate::pod_security::subject::Subject;

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    let spec = pod.spec;
    let all =
        [("hostNetwork=true", spec.host_network), ("hostPID=true", spec.host_pid), ("hostIPC=true", spec.host_ipc)];
    let shared: Vec<&str> = all.into_iter().filter(|(_, set)| *set == Some(true)).map(|(name, _)| name).collect();
    (!shared.is_empty()).then(|| Finding { reason: "host namespaces", detail: shared.join(", ") })
}

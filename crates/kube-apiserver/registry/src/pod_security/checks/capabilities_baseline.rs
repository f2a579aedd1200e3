//! Forbids adding capabilities beyond the default set.

use std::collections::BTreeSet;

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, containers, quoted};

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let (names, added) = adding(pod, |capability| !DEFAULT_CAPABILITIES.contains(&capability));
    let what = quoted(&added);
    let detail = || format!("{} must not include {what} in securityContext.capabilities.add", containers(&names));
    (!names.is_empty()).then(|| Violation { reason: "non-default capabilities", detail: detail() })
}

/// Returns the containers that add a forbidden capability, and those capabilities.
pub fn adding<'a>(pod: &PodUnderCheck<'a>, is_forbidden: impl Fn(&str) -> bool) -> (Vec<&'a str>, BTreeSet<&'a str>) {
    let (mut names, mut added) = (Vec::new(), BTreeSet::new());
    for container in &pod.containers {
        let capabilities = container.security.and_then(|s| s.capabilities.as_ref()?.add.as_ref());
        let forbidden: Vec<&str> =
            capabilities.into_iter().flatten().map(String::as_str).filter(|c| is_forbidden(c)).collect();
        if !forbidden.is_empty() {
            names.push(container.name);
        }
        added.extend(forbidden);
    }
    (names, added)
}

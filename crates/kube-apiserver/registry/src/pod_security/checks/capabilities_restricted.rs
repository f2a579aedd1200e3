//! Requires dropping all capabilities. Only `NET_BIND_SERVICE` may be added.

use super::Violation;
use super::capabilities_baseline::adding;
use crate::pod_security::subject::{PodUnderCheck, containers, quoted};

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let not_dropping_all = pod.container_names_where(|c| {
        let dropped = c.security.and_then(|s| s.capabilities.as_ref()?.drop.as_ref());
        !dropped.into_iter().flatten().any(|capability| capability == "ALL")
    });
    let (names, added) = adding(pod, |capability| capability != "NET_BIND_SERVICE");
    let mut details = Vec::new();
    if !not_dropping_all.is_empty() {
        details.push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", containers(&not_dropping_all)));
    }
    if !names.is_empty() {
        let what = quoted(&added);
        details.push(format!("{} must not include {what} in securityContext.capabilities.add", containers(&names)));
    }
    (!details.is_empty()).then(|| Violation { reason: "unrestricted capabilities", detail: details.join("; ") })
}

/// Windows has no capabilities.
pub fn check_linux(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    if pod.is_windows() { None } else { check(pod) }
}

//! Forbids Windows HostProcess containers.

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, describe_where_set};

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let own = pod.windows_options().and_then(|w| w.host_process) == Some(true);
    let names =
        pod.container_names_where(|c| c.security.and_then(|s| s.windows_options.as_ref()?.host_process) == Some(true));
    let setters = describe_where_set(own, &names)?;
    let detail = format!("{setters} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation { reason: "hostProcess", detail })
}

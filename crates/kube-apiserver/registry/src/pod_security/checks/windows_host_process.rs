//! Forbids Windows HostProcess containers.

use super::Finding;
use crate::pod_security::subject::{Subject, setters};

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    let own = pod.windows_options().and_then(|w| w.host_process) == Some(true);
    let names =
        pod.container_names_where(|c| c.security.and_then(|s| s.windows_options.as_ref()?.host_process) == Some(true));
    let setters = setters(own, &names)?;
    let detail = format!("{setters} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Finding { reason: "hostProcess", detail })
}

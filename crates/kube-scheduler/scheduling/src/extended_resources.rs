//! The extended resources that the containers of a pod request. DRA can serve them through a DeviceClass.

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::quantity;

/// One container's request for one extended resource.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ExtendedRequest {
    pub(crate) container: String,
    pub(crate) resource: String,
    pub(crate) count: i64,
    /// True for a regular init container, which exits before the next container starts.
    pub(crate) is_passing: bool,
    /// The name of the device request in the generated ResourceClaim. It matches upstream.
    pub(crate) request: String,
}

/// Returns the nonzero requests, in the order in which the containers start.
pub(crate) fn extended_requests(pod: &Pod) -> Box<[ExtendedRequest]> {
    let Some(spec) = &pod.spec else { return Box::default() };
    let init = spec.init_containers.iter().flatten().map(|of| (of, of.restart_policy.as_deref() != Some("Always")));
    let mut all = Vec::new();
    for (nth, (container, is_passing)) in init.chain(spec.containers.iter().map(|of| (of, false))).enumerate() {
        let requests = container.resources.iter().flat_map(|resources| resources.requests.iter().flatten());
        let extended = requests.enumerate().filter(|(_, (resource, _))| resource.contains('/'));
        all.extend(extended.map(|(at, (resource, amount))| ExtendedRequest {
            container: container.name.clone(),
            resource: resource.clone(),
            count: quantity::value(amount),
            is_passing,
            request: format!("container-{nth}-request-{at}"),
        }));
    }
    all.into_iter().filter(|request| request.count > 0).collect()
}

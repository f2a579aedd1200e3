//! Assigns the devices of extended resources to containers.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::{pod, quantity};

/// Returns whether a resource name is outside the `kubernetes.io` domain, such as `example.com/gpu`.
pub fn is_extended_resource(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
}

/// One container's request for devices of one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceRequest<'a> {
    pub container: &'a str,
    pub resource: &'a str,
    pub count: usize,
    /// Whether this is an init container that exits before the next container starts, which can then reuse its devices.
    pub is_init: bool,
}

/// Returns the device requests of a pod, in the order in which its containers start.
pub fn requests(of: &Pod) -> Vec<DeviceRequest<'_>> {
    let init = pod::init_containers(of).iter().map(|init| (init, !pod::is_sidecar(init)));
    let all = init.chain(pod::containers(of).iter().map(|main| (main, false)));
    all.flat_map(|(container, is_init)| container_requests(container, is_init)).collect()
}

fn container_requests(container: &Container, is_init: bool) -> impl Iterator<Item = DeviceRequest<'_>> {
    let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
    limits.filter(|(name, _)| is_extended_resource(name)).filter_map(move |(resource, amount)| {
        let count = usize::try_from(quantity::value(amount)).ok().filter(|count| *count > 0)?;
        Some(DeviceRequest { container: &container.name, resource, count, is_init })
    })
}

/// Selects `count` devices, or returns `None` if there are too few. The `reusable` devices of the pod's init containers
/// come first, because the scheduler assumed that they are reused. Among the `free` ones, the `preferred` come first.
pub fn select_devices(count: usize, reusable: &[String], free: &[String], preferred: &[String]) -> Option<Vec<String>> {
    let mut seen = BTreeSet::new();
    let all = reusable.iter().chain(preferred.iter().filter(|id| free.contains(id))).chain(free);
    let chosen: Vec<String> = all.filter(|id| seen.insert(*id)).take(count).cloned().collect();
    (chosen.len() == count).then_some(chosen)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod_of;

    #[test]
    fn only_init_containers_pass_their_devices_on() {
        let asks = json!({"limits": {"cpu": "1", "example.com/gpu": "2", "example.com/none": "0"}});
        let pod = pod_of(json!({
            "initContainers": [{"name": "i", "resources": asks}, {"name": "s", "restartPolicy": "Always", "resources": asks}],
            "containers": [{"name": "a", "resources": asks}]}));
        let found: Vec<_> = requests(&pod).iter().map(|need| (need.container, need.count, need.is_init)).collect();
        assert_eq!(found, [("i", 2, true), ("s", 2, false), ("a", 2, false)]);
    }

    #[test]
    fn a_plugin_cannot_prefer_what_is_not_free() {
        let ids = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        assert_eq!(select_devices(3, &ids("s"), &ids("abc"), &ids("xcc")), Some(ids("sca")));
        assert_eq!(select_devices(3, &ids("s"), &ids("a"), &ids("xy")), None);
    }
}

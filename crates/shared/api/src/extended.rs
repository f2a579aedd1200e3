//! Extended resources backed by a DeviceClass (KEP-5004). If a pod requests `example.com/gpu: 2` on a node where no
//! device plugin offers it, the scheduler creates a ResourceClaim.

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::{Pod, PodExtendedResourceClaimStatus};
use k8s_openapi::api::resource::v1::DeviceClass;

use crate::names;

/// Marks such a ResourceClaim, with the value `true`.
pub const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// This prefix and the name of a DeviceClass form the resource name that every class serves implicitly.
pub const IMPLICIT: &str = "deviceclass.resource.kubernetes.io/";
/// The maximum length of the pod's name within the name of its ResourceClaim.
const MAX_POD_NAME_LENGTH: usize = 200;

/// Returns the name of the DeviceClass that serves a resource. If several do, the newest wins, and then the first by
/// name.
pub fn class_of<'a>(resource: &str, classes: impl Iterator<Item = &'a DeviceClass>) -> Option<&'a str> {
    let serves = |class: &&DeviceClass| match resource.strip_prefix(IMPLICIT) {
        Some(name) => class.metadata.name.as_deref() == Some(name),
        None => class.spec.as_ref().and_then(|spec| spec.extended_resource_name.as_deref()) == Some(resource),
    };
    let rank = |class: &&'a DeviceClass| {
        (class.metadata.creation_timestamp.as_ref().map(|at| at.0), Reverse(class.metadata.name.as_deref()))
    };
    classes.filter(serves).max_by_key(rank)?.metadata.name.as_deref()
}

/// Returns the name of the pod's ResourceClaim. The suffix derives from the UID, so no scheduler can create a second
/// one.
pub fn claim_name(pod: &str, uid: &str) -> String {
    let seed = uid.bytes().fold(0u64, |seed, byte| seed.wrapping_mul(131).wrapping_add(byte.into()));
    let prefix = pod.get(..MAX_POD_NAME_LENGTH).unwrap_or(pod).trim_end_matches('.');
    format!("{prefix}-extended-resources-{}", names::random_suffix(5, seed))
}

/// Returns the pod's ResourceClaim and each container's requests in it. The scheduler sets this status before binding.
pub fn status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_youngest_class_serves() {
        let classes = [("a", 2025), ("c", 2026), ("b", 2026)].map(|(name, year)| {
            let metadata = json!({"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")});
            let class = json!({"metadata": metadata, "spec": {"extendedResourceName": "x.io/gpu"}});
            serde_json::from_value(class).expect("a class")
        });
        let asked = ["x.io/gpu", "x.io/nic", &format!("{IMPLICIT}a"), &format!("{IMPLICIT}d")];
        assert_eq!(asked.map(|resource| class_of(resource, classes.iter())), [Some("b"), None, Some("a"), None]);
    }

    #[test]
    fn a_namesake_has_another_claim() {
        let pod = "a.".repeat(120) + "b";
        assert_ne!(claim_name(&pod, "1"), claim_name(&pod, "2"));
        assert_eq!(names::dns_1123_subdomain(&claim_name(&pod, "1")), Vec::<String>::new());
    }
}

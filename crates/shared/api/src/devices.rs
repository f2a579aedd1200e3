//! ResourceClaim helpers (KEP-4381) that the scheduler and the controllers share.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClaim, DeviceRequest, DeviceRequestAllocationResult, DeviceTaint, DeviceToleration,
    ResourceClaim, ResourceClaimConsumerReference,
};

/// The scheduler adds this to a ResourceClaim that it allocates, so that the controller deallocates it before deletion.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// On a ResourceClaim created from a template, this annotation names the entry in the pod's `resourceClaims`.
pub const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";
/// The limit of `reservedFor` entries in one ResourceClaim.
pub const MAX_CONSUMERS: usize = 256;
/// The limit of devices allocated to one ResourceClaim.
pub const MAX_DEVICES: usize = 32;

/// Returns `spec.devices` of a ResourceClaim.
pub fn device_claim(claim: &ResourceClaim) -> Option<&DeviceClaim> {
    claim.spec.as_ref()?.devices.as_ref()
}

/// Returns `spec.devices.requests` of a ResourceClaim.
pub fn requests(claim: &ResourceClaim) -> &[DeviceRequest] {
    device_claim(claim).and_then(|devices| devices.requests.as_deref()).unwrap_or_default()
}

/// The ResourceClaim that an entry of a pod's `resourceClaims` refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Named<'a> {
    /// An existing ResourceClaim, which any pod in the namespace may use.
    Shared(&'a str),
    /// A ResourceClaim that was created for this pod, and is owned by it.
    Own(&'a str),
    /// The ResourceClaim has not been created from its template yet.
    NotYet,
    /// The pod's status says that no ResourceClaim is needed.
    Unneeded,
}

pub fn entries(pod: &Pod) -> impl Iterator<Item = (&PodResourceClaim, Named<'_>)> {
    let entries = pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    entries.map(|entry| {
        let mut status_entry = pod.status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
        let named =
            match (&entry.resource_claim_name, status_entry.find(|status_entry| status_entry.name == entry.name)) {
                (Some(name), _) => Named::Shared(name),
                (None, Some(status_entry)) => {
                    status_entry.resource_claim_name.as_deref().map_or(Named::Unneeded, Named::Own)
                }
                (None, None) => Named::NotYet,
            };
        (entry, named)
    })
}

/// Returns the names of the ResourceClaims that a pod has so far.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = &str> {
    let named = entries(pod).filter_map(|(_, named)| match named {
        Named::Shared(name) | Named::Own(name) => Some(name),
        Named::NotYet | Named::Unneeded => None,
    });
    named.chain(crate::extended::status(pod).map(|status| &*status.resource_claim_name))
}

pub fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

pub fn results(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    allocation.devices.as_ref().and_then(|devices| devices.results.as_deref()).unwrap_or_default()
}

pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

pub fn is_reserved_for(claim: &ResourceClaim, uid: &str) -> bool {
    consumers(claim).iter().any(|consumer| consumer.uid == uid)
}

pub fn is_pod(consumer: &ResourceClaimConsumerReference) -> bool {
    consumer.resource == "pods" && consumer.api_group.as_deref().is_none_or(str::is_empty)
}

pub fn reserve(claim: &mut ResourceClaim, pod: &str, uid: &str) {
    let consumer =
        ResourceClaimConsumerReference { api_group: None, resource: "pods".into(), name: pod.into(), uid: uid.into() };
    claim.status.get_or_insert_default().reserved_for.get_or_insert_default().push(consumer);
}

pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let is_any_or =
        |given: &Option<String>, is: &str| given.as_deref().is_none_or(|given| given.is_empty() || given == is);
    let value = |of: &Option<String>| of.clone().unwrap_or_default();
    is_any_or(&toleration.effect, &taint.effect)
        && is_any_or(&toleration.key, &taint.key)
        && (toleration.operator.as_deref() == Some("Exists") || value(&toleration.value) == value(&taint.value))
}

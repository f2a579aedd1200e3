//! The generated ResourceClaim for a pod's extended resources. Its requests depend on the node, because a device plugin
//! there takes precedence.

use std::borrow::Cow;
use std::sync::Arc;

use api::devices::FINALIZER;
use api::extended::{ANNOTATION, claim_name, class_of};
use k8s_openapi::api::core::v1::{ContainerExtendedResourceRequest, PodExtendedResourceClaimStatus};
use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use super::{Claim, Devices};
use crate::extended_resources::ExtendedRequest;
use crate::node::NodeInfo;
use crate::pod::PodInfo;

impl Devices {
    pub(crate) fn class_of(&self, resource: &str) -> Option<&str> {
        class_of(resource, self.classes.values().map(|class| &class.object))
    }
}

/// A pod that may need a generated ResourceClaim.
pub(super) struct ExtendedResourceClaim<'a> {
    pod: &'a PodInfo,
    /// The pod's extended resources that a DeviceClass provides, with that class.
    dra_resources: Vec<(&'a str, &'a str)>,
    name: String,
    /// The ResourceClaim from an earlier attempt, which may have been for another kind of node.
    pub known: Option<&'a Claim>,
}

/// The device requests for one node, and their mapping to containers.
#[derive(Default)]
struct NodeRequests {
    requests: Vec<DeviceRequest>,
    mappings: Vec<ContainerExtendedResourceRequest>,
}

impl<'a> ExtendedResourceClaim<'a> {
    pub fn new(devices: &'a Devices, pod: &'a PodInfo) -> Option<Self> {
        pod.extended.first()?;
        let resources = pod.requests.exact.scalars.keys();
        let dra_resources = Vec::from_iter(resources.filter_map(|name| Some((&**name, devices.class_of(name)?))));
        let name = claim_name(&pod.name, &pod.uid);
        let known = devices.claim(&pod.namespace, &name).filter(|claim| claim.is_owned_by(pod));
        (!dra_resources.is_empty() || known.is_some() || pod.names_extended_claim).then_some(Self {
            pod,
            dra_resources,
            name,
            known,
        })
    }

    /// Returns the existing ResourceClaim if its spec matches, or else a new one. Returns `None` if the node needs
    /// none.
    pub fn claim(&self, node: &NodeInfo) -> Option<Cow<'a, Claim>> {
        let requests = Some(self.requests_on(node).requests).filter(|requests| !requests.is_empty())?;
        let devices = Some(DeviceClaim { requests: Some(requests), ..Default::default() });
        let spec = Some(ResourceClaimSpec { devices });
        let does = |known: &&Claim| known.object.spec == spec && known.object.metadata.deletion_timestamp.is_none();
        if let Some(known) = self.known.filter(does) {
            return Some(Cow::Borrowed(known));
        }
        Some(Cow::Owned(Claim::new(Arc::new(ResourceClaim { metadata: self.metadata(), spec, status: None }))))
    }

    pub fn status(&self, node: &NodeInfo) -> Option<PodExtendedResourceClaimStatus> {
        let request_mappings = Some(self.requests_on(node).mappings).filter(|mappings| !mappings.is_empty())?;
        Some(PodExtendedResourceClaimStatus { request_mappings, resource_claim_name: self.name.clone() })
    }

    fn metadata(&self) -> ObjectMeta {
        let owner = OwnerReference {
            api_version: "v1".into(),
            kind: "Pod".into(),
            name: self.pod.name.to_string(),
            uid: self.pod.uid.to_string(),
            controller: Some(true),
            block_owner_deletion: None,
        };
        ObjectMeta {
            namespace: Some(self.pod.namespace.to_string()),
            name: Some(self.name.clone()),
            annotations: Some([(ANNOTATION.to_owned(), "true".to_owned())].into()),
            finalizers: Some(vec![FINALIZER.to_owned()]),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        }
    }

    fn requests_on(&self, node: &NodeInfo) -> NodeRequests {
        let mut asked = NodeRequests::default();
        for (resource, class) in self.dra_resources.iter().filter(|(resource, _)| node.allocatable.get(resource) == 0) {
            asked.add(class, &Vec::from_iter(self.pod.extended.iter().filter(|of| of.resource == *resource)));
        }
        asked
    }
}

impl NodeRequests {
    /// Adds the requests for one resource. An init container reuses the devices of later containers. All that still
    /// need more share one extra request.
    fn add(&mut self, class: &str, all: &[&ExtendedRequest]) {
        let mut lacking = Vec::new();
        for (at, &own) in all.iter().enumerate() {
            let mut missing = own.count;
            for donor in all[at..].iter().filter(|donor| !donor.is_passing) {
                if missing > 0 {
                    self.add_mapping(own, donor);
                    missing -= donor.count;
                }
            }
            lacking.extend((missing > 0).then_some((own, missing)));
            self.requests.extend((!own.is_passing).then(|| request(own, class, own.count)));
        }
        if let Some(&(largest, count)) = lacking.iter().max_by_key(|(_, missing)| *missing) {
            self.requests.push(request(largest, class, count));
            lacking.iter().for_each(|(own, _)| self.add_mapping(own, largest));
        }
    }

    fn add_mapping(&mut self, to: &ExtendedRequest, of: &ExtendedRequest) {
        self.mappings.push(ContainerExtendedResourceRequest {
            container_name: to.container.clone(),
            resource_name: to.resource.clone(),
            request_name: of.request.clone(),
        });
    }
}

fn request(of: &ExtendedRequest, class: &str, count: i64) -> DeviceRequest {
    let exactly = ExactDeviceRequest {
        device_class_name: class.to_owned(),
        allocation_mode: Some("ExactCount".into()),
        count: Some(count),
        ..ExactDeviceRequest::default()
    };
    DeviceRequest { name: of.request.clone(), exactly: Some(exactly), first_available: None }
}

/// Returns the `extendedResourceClaimStatus` to write before binding to the node, or `None` to leave the field alone.
pub fn extended_status(
    devices: &Devices,
    pod: &PodInfo,
    node: &NodeInfo,
) -> Option<Option<PodExtendedResourceClaimStatus>> {
    ExtendedResourceClaim::new(devices, pod).map(|extended| extended.status(node))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{node, pod};

    fn counting(name: &str, gpus: i64) -> Value {
        json!({"name": name, "resources": {"requests": {"cpu": "0", "x.io/gpu": gpus.to_string()}}})
    }

    #[test]
    fn init_containers_borrow_the_devices_of_those_after_them() {
        let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "x.io/gpu"}});
        let mut devices = Devices::default();
        devices.set_class("gpu", Some(&serde_json::from_value(class).expect("a class")));
        let mut sidecar = counting("side", 1);
        sidecar["restartPolicy"] = json!("Always");
        let init = [counting("early", 2), sidecar, counting("late", 5)];
        let pod = pod("p", json!({"spec": {"initContainers": init, "containers": [counting("c", 2)]}}));
        let node = &node("a", json!({}));
        let claim = ExtendedResourceClaim::new(&devices, &pod).and_then(|of| of.claim(node)).expect("a claim");
        let requests = api::devices::requests(&claim.object).iter();
        let consumed_counters =
            requests.filter_map(|request| Some(format!("{}={}", request.name, request.exactly.as_ref()?.count?)));
        assert_eq!(
            Vec::from_iter(consumed_counters),
            ["container-1-request-1=1", "container-3-request-1=2", "container-2-request-1=3"]
        );
        let given = extended_status(&devices, &pod, node).flatten().expect("a status").request_mappings;
        let given =
            Vec::from_iter(given.iter().map(|to| format!("{}:{}", to.container_name, &to.request_name[10..11])));
        assert_eq!(given, ["early:1", "early:3", "side:1", "late:3", "c:3", "late:2"]);
    }
}

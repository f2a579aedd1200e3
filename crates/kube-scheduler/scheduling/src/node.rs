//! A node with its pods, and the resource totals that filters and scores read.
//!
//! Invariant: `requested`, `assumed`, `affinity_pods` and `anti_affinity_pods` always follow from `pods`;
//! they change only in [`NodeInfo::add_pod`] and [`NodeInfo::remove_pod`].

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1 as core;
use serde::{Deserialize, Serialize};

use crate::labels::{Labels, hash_annotations};
use crate::pod::{PodInfo, normalized_image};
use crate::resources::{PODS, Resources};
use crate::taints::Taint;

pub(crate) const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const REGION_LABEL: &str = "topology.kubernetes.io/region";
pub(crate) const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct NodeInfo {
    pub name: Arc<str>,
    pub labels: Labels,
    /// The hash of the annotations.
    #[serde(default)]
    pub annotations: u64,
    pub taints: Box<[Taint]>,
    pub unschedulable: bool,
    pub allocatable: Resources,
    pub allowed_pods: i64,
    /// The size in bytes of each image on the node.
    pub images: Arc<HashMap<Box<str>, i64>>,
    /// The node's `status.declaredFeatures`.
    pub features: Arc<[String]>,
    pub pods: Vec<Arc<PodInfo>>,
    pub affinity_pods: Vec<Arc<PodInfo>>,
    pub anti_affinity_pods: Vec<Arc<PodInfo>>,
    pub requested: Resources,
    /// Like `requested`, but with defaults for containers without requests. Upstream calls this `NonZeroRequested`.
    pub assumed: Resources,
}

impl NodeInfo {
    pub fn new(node: &core::Node) -> Self {
        let allocatable = node.status.as_ref().and_then(|s| s.allocatable.as_ref());
        let mut resources = Resources::new(allocatable);
        let allowed_pods = resources.scalars.remove(PODS).unwrap_or(0);
        let spec = node.spec.as_ref();
        let taints = spec.and_then(|s| s.taints.as_ref()).into_iter().flatten().filter_map(Taint::new);
        NodeInfo {
            name: node.metadata.name.as_deref().unwrap_or_default().into(),
            labels: Labels::from(node.metadata.labels.as_ref()),
            annotations: hash_annotations(node.metadata.annotations.as_ref()),
            taints: taints.chain(Taint::for_node_shutdown(node)).collect(),
            unschedulable: spec.and_then(|s| s.unschedulable).unwrap_or(false),
            allocatable: resources,
            allowed_pods,
            images: Arc::new(images(node)),
            features: node.status.as_ref().and_then(|s| s.declared_features.clone()).unwrap_or_default().into(),
            ..NodeInfo::default()
        }
    }

    /// Whether the Node fields that matter to scheduling are equal, ignoring pods. A heartbeat changes none of them.
    pub fn has_same_node_fields(&self, other: &NodeInfo) -> bool {
        self.labels == other.labels
            && self.annotations == other.annotations
            && self.taints == other.taints
            && self.unschedulable == other.unschedulable
            && self.allocatable == other.allocatable
            && self.allowed_pods == other.allowed_pods
            && self.images == other.images
            && self.features == other.features
    }

    /// Returns `node` with this node's pods.
    pub(crate) fn with_node(&self, node: NodeInfo) -> NodeInfo {
        let NodeInfo { pods, affinity_pods, anti_affinity_pods, requested, assumed, .. } = self.clone();
        NodeInfo { pods, affinity_pods, anti_affinity_pods, requested, assumed, ..node }
    }

    pub fn add_pod(&mut self, pod: Arc<PodInfo>) {
        self.requested.add(&pod.requests.exact);
        self.assumed.add(&pod.requests.assumed);
        if let Some(affinity) = &pod.pod_affinity {
            self.affinity_pods.push(pod.clone());
            if !affinity.anti_required.is_empty() {
                self.anti_affinity_pods.push(pod.clone());
            }
        }
        self.pods.push(pod);
    }

    pub fn remove_pod(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let pod = remove_by_uid(&mut self.pods, uid)?;
        self.requested.subtract(&pod.requests.exact, self.pods.iter().map(|pod| &pod.requests.exact));
        self.assumed.subtract(&pod.requests.assumed, self.pods.iter().map(|pod| &pod.requests.assumed));
        if let Some(affinity) = &pod.pod_affinity {
            remove_by_uid(&mut self.affinity_pods, uid);
            if !affinity.anti_required.is_empty() {
                remove_by_uid(&mut self.anti_affinity_pods, uid);
            }
        }
        Some(pod)
    }

    /// Returns the region and zone. Nodes are visited round-robin by zone, so that a partial search covers every zone.
    pub fn zone(&self) -> (&str, &str) {
        (self.labels.get(REGION_LABEL).unwrap_or_default(), self.labels.get(ZONE_LABEL).unwrap_or_default())
    }
}

fn remove_by_uid(pods: &mut Vec<Arc<PodInfo>>, uid: &str) -> Option<Arc<PodInfo>> {
    let at = pods.iter().position(|p| &*p.uid == uid)?;
    Some(pods.swap_remove(at))
}

fn images(node: &core::Node) -> HashMap<Box<str>, i64> {
    let list = node.status.as_ref().and_then(|s| s.images.as_ref());
    let mut images = HashMap::new();
    for image in list.into_iter().flatten() {
        for name in image.names.iter().flatten() {
            images.insert(normalized_image(name).into(), image.size_bytes.unwrap_or(0));
        }
    }
    images
}

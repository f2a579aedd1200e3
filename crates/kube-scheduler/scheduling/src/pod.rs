//! The parts of a pod that scheduling needs. They are parsed once, and are small enough to keep tens of thousands.

use api::devices::{Named, entries};
use api::node_features::RESTART_ALL;
use api::volumes::claim_of;
use jiff::Timestamp;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::{Deserialize, Serialize};

use crate::disks::Disk;
use crate::extended_resources::{ExtendedRequest, extended_requests};
use crate::labels::{Labels, hash_annotations};
use crate::ports::HostPort;
use crate::resources::Requests;
use crate::selector::{NodeTerm, Selector};
use crate::taints::Toleration;

pub const DEFAULT_SCHEDULER_NAME: &str = "default-scheduler";
/// The annotation that asks the scheduler to record its decisions about a pod. It needs `--record-decisions-dir`.
const RECORD_ANNOTATION: &str = "coxswain.io/record-decisions";
const PREEMPTED_BY_SCHEDULER: &str = "PreemptionByScheduler";

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct PodInfo {
    pub namespace: Box<str>,
    pub name: Box<str>,
    pub uid: Box<str>,
    pub labels: Labels,
    /// The hash of the annotations.
    #[serde(default)]
    pub annotations: u64,
    pub owner: Option<Owner>,
    pub scheduler_name: Box<str>,
    /// The name of its PodGroup.
    pub group: Option<Box<str>>,
    /// `spec.nodeName`, which is empty until the pod is bound.
    pub node_name: Box<str>,
    /// `status.nominatedNodeName`, or empty.
    pub nominated_node: Box<str>,
    pub priority: i32,
    pub never_preempts: bool,
    pub requests: Requests,
    pub host_ports: Box<[HostPort]>,
    pub tolerations: Box<[Toleration]>,
    pub node_affinity: Option<Box<NodeAffinity>>,
    pub pod_affinity: Option<Box<PodAffinity>>,
    pub spread: Box<[SpreadConstraint]>,
    pub images: Box<[Box<str>]>,
    pub gates: Box<[Box<str>]>,
    /// The names of the pod's PVCs.
    pub claims: Box<[Box<str>]>,
    /// Those of the PVCs that belong to its ephemeral volumes.
    #[serde(default)]
    pub own_claims: Box<[Box<str>]>,
    #[serde(default)]
    pub disks: Box<[Disk]>,
    /// The CSI driver and handle of each of its migrated in-tree volumes.
    #[serde(default)]
    pub migrated: Box<[(Box<str>, Box<str>)]>,
    pub device_claims: Box<[DeviceClaim]>,
    /// Its extended resource requests, which a DeviceClass may provide.
    #[serde(default)]
    pub extended: Box<[ExtendedRequest]>,
    /// Whether it has `status.extendedResourceClaimStatus`.
    #[serde(default)]
    pub names_extended_claim: bool,
    /// The features that its node must declare.
    pub features: Box<[Box<str>]>,
    pub created: Option<Timestamp>,
    pub started: Option<Timestamp>,
    pub terminating: bool,
    /// Whether it is terminating because a scheduler preempted it.
    pub preempted: bool,
    /// The grace period of its deletion.
    #[serde(default)]
    pub grace_seconds: u32,
    /// Whether it is still terminating long after its grace period, so that no preemptor should count on its resources.
    #[serde(default)]
    pub is_stuck: bool,
    /// Whether it has succeeded or failed, and so uses no resources.
    pub finished: bool,
    /// Whether it has the [`RECORD_ANNOTATION`].
    pub is_recorded: bool,
    pub generation: Option<i64>,
    /// Its PodScheduled condition, if that is false.
    pub waiting: Option<Box<UnscheduledCondition>>,
}

/// A ResourceClaim of a pod.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct DeviceClaim {
    /// `None` until it has been created from its template.
    pub name: Option<Box<str>>,
    /// Whether the ResourceClaim is generated for this pod from a template.
    pub is_own: bool,
}

/// A PodScheduled condition that is false.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct UnscheduledCondition {
    pub reason: Box<str>,
    pub message: Box<str>,
    pub since: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct Owner {
    pub kind: Box<str>,
    pub name: Box<str>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct NodeAffinity {
    /// spec.nodeSelector; matches everything when absent.
    pub selector: Selector,
    /// The terms, of which any one must match. `None` matches every node, and an empty list none.
    pub required: Option<Box<[NodeTerm]>>,
    pub preferred: Box<[(i64, NodeTerm)]>,
}

impl NodeAffinity {
    pub fn matches_node(&self, name: &str, labels: &Labels) -> bool {
        self.selector.matches(labels)
            && self.required.as_ref().is_none_or(|terms| terms.iter().any(|t| t.matches(name, labels)))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct PodAffinity {
    pub required: Box<[AffinityTerm]>,
    pub preferred: Box<[(i64, AffinityTerm)]>,
    pub anti_required: Box<[AffinityTerm]>,
    pub anti_preferred: Box<[(i64, AffinityTerm)]>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct AffinityTerm {
    pub namespaces: Box<[Box<str>]>,
    pub namespace_selector: Selector,
    pub selector: Selector,
    pub topology_key: Box<str>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct SpreadConstraint {
    pub max_skew: i64,
    pub topology_key: Box<str>,
    pub hard: bool,
    pub selector: Selector,
    pub min_domains: i64,
    /// `nodeAffinityPolicy: Honor`: only nodes that match the pod's node affinity count.
    pub honor_affinity: bool,
    /// `nodeTaintsPolicy: Honor`: only nodes whose taints the pod tolerates count.
    pub honor_taints: bool,
}

impl PodInfo {
    pub fn new(pod: &core::Pod) -> Self {
        let empty = core::PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&empty);
        let text = |s: &Option<String>| -> Box<str> { s.as_deref().unwrap_or_default().into() };
        let labels = Labels::from(pod.metadata.labels.as_ref());
        let namespace = text(&pod.metadata.namespace);
        let status = pod.status.as_ref();
        let terminating = pod.metadata.deletion_timestamp.is_some();
        PodInfo {
            name: text(&pod.metadata.name),
            uid: text(&pod.metadata.uid),
            owner: owner(pod),
            scheduler_name: spec.scheduler_name.as_deref().unwrap_or(DEFAULT_SCHEDULER_NAME).into(),
            group: spec.scheduling_group.as_ref().and_then(|group| group.pod_group_name.as_deref()).map(Box::from),
            node_name: text(&spec.node_name),
            nominated_node: status.map(|s| text(&s.nominated_node_name)).unwrap_or_default(),
            priority: spec.priority.unwrap_or(0),
            never_preempts: spec.preemption_policy.as_deref() == Some("Never"),
            requests: Requests::new(pod),
            host_ports: HostPort::of(spec),
            tolerations: spec.tolerations.iter().flatten().map(Toleration::from).collect(),
            node_affinity: node_affinity(spec),
            pod_affinity: pod_affinity(spec, &namespace, &labels),
            spread: spec.topology_spread_constraints.iter().flatten().map(|c| spread_constraint(c, &labels)).collect(),
            images: images(spec),
            gates: spec.scheduling_gates.iter().flatten().map(|g| g.name.as_str().into()).collect(),
            claims: claims(pod, |_| true),
            own_claims: claims(pod, |volume| volume.ephemeral.is_some()),
            disks: Disk::of(spec),
            migrated: migrated_volumes(spec, pod.metadata.namespace.as_deref().unwrap_or_default()),
            device_claims: device_claims(pod),
            extended: extended_requests(pod),
            names_extended_claim: api::extended::status(pod).is_some(),
            features: required_features(spec),
            created: pod.metadata.creation_timestamp.as_ref().map(|t| t.0),
            started: status.and_then(|s| s.start_time.as_ref()).map(|t| t.0),
            terminating,
            preempted: terminating && is_preempted(status),
            grace_seconds: pod.metadata.deletion_grace_period_seconds.map_or(0, |it| it.try_into().unwrap_or(u32::MAX)),
            is_stuck: false,
            finished: status.and_then(|s| s.phase.as_deref()).is_some_and(|p| p == "Succeeded" || p == "Failed"),
            is_recorded: pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(RECORD_ANNOTATION)),
            annotations: hash_annotations(pod.metadata.annotations.as_ref()),
            generation: pod.metadata.generation,
            waiting: unscheduled_condition(status),
            namespace,
            labels,
        }
    }

    pub fn matches_node_affinity(&self, name: &str, labels: &Labels) -> bool {
        self.node_affinity.as_ref().is_none_or(|affinity| affinity.matches_node(name, labels))
    }

    pub fn may_claim_devices(&self) -> bool {
        !self.device_claims.is_empty() || !self.extended.is_empty()
    }

    /// Whether anything differs that decides where the pod can go.
    pub fn requirements_differ(&self, other: &PodInfo) -> bool {
        self.labels != other.labels
            || self.gates != other.gates
            || self.device_claims != other.device_claims
            || self.tolerations != other.tolerations
            || self.node_affinity != other.node_affinity
            || self.requests != other.requests
            || self.priority != other.priority
    }

    /// Whether the two pods are equivalent to every filter that looks at one node.
    pub(crate) fn has_same_requirements(&self, other: &PodInfo) -> bool {
        self.scheduler_name == other.scheduler_name
            && self.priority == other.priority
            && self.requests == other.requests
            && self.host_ports == other.host_ports
            && self.features == other.features
            && self.tolerations == other.tolerations
            && self.node_affinity == other.node_affinity
    }

    /// Whether the two pods are equivalent to the plugins that count pods across nodes, too.
    pub(crate) fn is_equivalent(&self, other: &PodInfo) -> bool {
        self.has_same_requirements(other)
            && self.namespace == other.namespace
            && self.labels == other.labels
            && self.owner == other.owner
            && self.pod_affinity == other.pod_affinity
            && self.spread == other.spread
    }

    /// `namespace/name`, as logs and events print it.
    pub fn key(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

fn claims(pod: &core::Pod, wanted: fn(&core::Volume) -> bool) -> Box<[Box<str>]> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter(|volume| wanted(volume)).filter_map(|volume| claim_of(pod, volume)).map(Box::from).collect()
}

fn owner(pod: &core::Pod) -> Option<Owner> {
    let owners = pod.metadata.owner_references.iter().flatten();
    let owner = owners.into_iter().find(|o| o.controller == Some(true))?;
    Some(Owner { kind: owner.kind.as_str().into(), name: owner.name.as_str().into() })
}

fn migrated_volumes(spec: &core::PodSpec, namespace: &str) -> Box<[(Box<str>, Box<str>)]> {
    let all = spec.volumes.iter().flatten().filter_map(|volume| crate::migration::inline(volume, namespace));
    all.map(|(driver, handle)| (driver.into(), handle.into())).collect()
}

fn device_claims(pod: &core::Pod) -> Box<[DeviceClaim]> {
    let claim = |(_, named): (_, Named<'_>)| match named {
        Named::Shared(name) => Some(DeviceClaim { name: Some(name.into()), is_own: false }),
        Named::Own(name) => Some(DeviceClaim { name: Some(name.into()), is_own: true }),
        Named::NotYet => Some(DeviceClaim { name: None, is_own: true }),
        Named::Unneeded => None,
    };
    entries(pod).filter_map(claim).collect()
}

fn required_features(spec: &core::PodSpec) -> Box<[Box<str>]> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let mut rules = containers.flat_map(|container| container.restart_policy_rules.iter().flatten());
    rules.any(|rule| rule.action == "RestartAllContainers").then(|| RESTART_ALL.into()).into_iter().collect()
}

fn is_preempted(status: Option<&core::PodStatus>) -> bool {
    status.and_then(|s| s.conditions.as_ref()).into_iter().flatten().any(|c| {
        c.type_ == "DisruptionTarget" && c.status == "True" && c.reason.as_deref() == Some(PREEMPTED_BY_SCHEDULER)
    })
}

fn unscheduled_condition(status: Option<&core::PodStatus>) -> Option<Box<UnscheduledCondition>> {
    let mut conditions = status.and_then(|s| s.conditions.as_ref()).into_iter().flatten();
    let condition = conditions.find(|c| c.type_ == "PodScheduled" && c.status == "False")?;
    Some(Box::new(UnscheduledCondition {
        reason: condition.reason.as_deref().unwrap_or_default().into(),
        message: condition.message.as_deref().unwrap_or_default().into(),
        since: condition.last_transition_time.as_ref().map(|t| t.0),
    }))
}

fn images(spec: &core::PodSpec) -> Box<[Box<str>]> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let mounted = spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref());
    let names = containers.map(|c| &c.image).chain(mounted.map(|image| &image.reference));
    names.map(|name| normalized_image(name.as_deref().unwrap_or_default()).into()).collect()
}

/// Adds `:latest` to an image name without a tag, because the Node status lists images with their tag.
pub(crate) fn normalized_image(name: &str) -> String {
    match name.rfind(':') {
        Some(colon) if colon > name.rfind('/').unwrap_or(0) => name.to_owned(),
        _ => format!("{name}:latest"),
    }
}

fn node_affinity(spec: &core::PodSpec) -> Option<Box<NodeAffinity>> {
    let affinity = spec.affinity.as_ref().and_then(|a| a.node_affinity.as_ref());
    if spec.node_selector.is_none() && affinity.is_none() {
        return None;
    }
    let pairs = spec.node_selector.iter().flatten().map(|(k, v)| (k.as_str(), v.as_str()));
    let required = affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    let preferred = affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    Some(Box::new(NodeAffinity {
        selector: Selector::equal_to(pairs),
        required: required.map(|r| r.node_selector_terms.iter().map(NodeTerm::new).collect()),
        preferred: preferred
            .into_iter()
            .flatten()
            .map(|p| (i64::from(p.weight), NodeTerm::new(&p.preference)))
            .collect(),
    }))
}

fn pod_affinity(spec: &core::PodSpec, namespace: &str, labels: &Labels) -> Option<Box<PodAffinity>> {
    let affinity = spec.affinity.as_ref()?;
    if affinity.pod_affinity.is_none() && affinity.pod_anti_affinity.is_none() {
        return None;
    }
    let term = |t: &core::PodAffinityTerm| affinity_term(t, namespace, labels);
    let required = |list: Option<&Vec<core::PodAffinityTerm>>| list.into_iter().flatten().map(term).collect();
    let preferred = |list: Option<&Vec<core::WeightedPodAffinityTerm>>| {
        list.into_iter().flatten().map(|w| (i64::from(w.weight), term(&w.pod_affinity_term))).collect()
    };
    let (affinity_terms, anti_terms) = (affinity.pod_affinity.as_ref(), affinity.pod_anti_affinity.as_ref());
    Some(Box::new(PodAffinity {
        required: required(affinity_terms.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref())),
        preferred: preferred(
            affinity_terms.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref()),
        ),
        anti_required: required(
            anti_terms.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref()),
        ),
        anti_preferred: preferred(
            anti_terms.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref()),
        ),
    }))
}

/// Whether the API server has already merged a `matchLabelKeys` key into the selector. It has not for pods from older
/// versions.
fn is_merged(selector: Option<&LabelSelector>, key: &str) -> bool {
    selector.iter().flat_map(|selector| selector.match_expressions.iter().flatten()).any(|there| there.key == key)
}

fn affinity_term(term: &core::PodAffinityTerm, namespace: &str, labels: &Labels) -> AffinityTerm {
    let mut selector = Selector::new(term.label_selector.as_ref());
    for (keys, wanted) in [(&term.match_label_keys, true), (&term.mismatch_label_keys, false)] {
        for key in keys.iter().flatten().filter(|key| !is_merged(term.label_selector.as_ref(), key)) {
            if let Some(value) = labels.get(key) {
                selector = selector.and(key, value, wanted);
            }
        }
    }
    let mut namespaces: Box<[Box<str>]> = term.namespaces.iter().flatten().map(|n| n.as_str().into()).collect();
    if namespaces.is_empty() && term.namespace_selector.is_none() {
        namespaces = Box::new([namespace.into()]);
    }
    AffinityTerm {
        namespaces,
        namespace_selector: Selector::new(term.namespace_selector.as_ref()),
        selector,
        topology_key: term.topology_key.as_str().into(),
    }
}

pub(crate) fn spread_constraint(constraint: &core::TopologySpreadConstraint, labels: &Labels) -> SpreadConstraint {
    let mut selector = Selector::new(constraint.label_selector.as_ref());
    for key in
        constraint.match_label_keys.iter().flatten().filter(|key| !is_merged(constraint.label_selector.as_ref(), key))
    {
        if let Some(value) = labels.get(key) {
            selector = selector.and(key, value, true);
        }
    }
    SpreadConstraint {
        max_skew: i64::from(constraint.max_skew),
        topology_key: constraint.topology_key.as_str().into(),
        hard: constraint.when_unsatisfiable == "DoNotSchedule",
        selector,
        min_domains: i64::from(constraint.min_domains.unwrap_or(1)),
        honor_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
        honor_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_key_keeps_the_value_that_the_pod_was_made_with() {
        let merged = serde_json::json!({"matchExpressions": [{"key": "k", "operator": "In", "values": ["then"]}]});
        let term = serde_json::json!({"labelSelector": merged, "matchLabelKeys": ["k"], "topologyKey": "t"});
        let term = affinity_term(&serde_json::from_value(term).expect("a term"), "ns", &Labels::from([("k", "now")]));
        assert!(term.selector.matches(&Labels::from([("k", "then")])));
    }

    #[test]
    fn image_names() {
        let check = |name: &str, expected: &str| assert_eq!(normalized_image(name), expected);
        check("busybox", "busybox:latest");
        check("localhost:5000/busybox", "localhost:5000/busybox:latest");
        check("localhost:5000/busybox:1.36", "localhost:5000/busybox:1.36");
    }
}

//! Decides which nodes should run a DaemonSet's pod, and builds the pod for a node.

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Toleration,
};

use crate::meta::Meta;
use crate::revision::HASH_LABEL;
use crate::{node_match, pods};

const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Eligibility {
    /// A pod should be started here.
    pub should_run: bool,
    /// An existing pod may stay. A NoSchedule taint prevents new pods but does not evict running ones.
    pub should_continue: bool,
}

pub(crate) fn eligibility(set: &DaemonSet, node: &Node) -> Eligibility {
    let no = Eligibility { should_run: false, should_continue: false };
    let Some(spec) = set.spec.template.spec.as_ref() else { return no };
    let elsewhere = spec.node_name.as_deref().is_some_and(|name| !name.is_empty() && name != node.name());
    if elsewhere || !node_match::fits_affinity(spec, node) {
        return no;
    }
    let tolerations = with_default_tolerations(spec);
    Eligibility {
        should_run: node_match::tolerates_all(&tolerations, node, &["NoSchedule", "NoExecute"]),
        should_continue: node_match::tolerates_all(&tolerations, node, &["NoExecute"]),
    }
}

/// Adds the tolerations that let daemon pods start and stay on unhealthy nodes.
fn with_default_tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let mut tolerations = spec.tolerations.clone().unwrap_or_default();
    let mut wanted = vec![
        ("node.kubernetes.io/not-ready", "NoExecute"),
        ("node.kubernetes.io/unreachable", "NoExecute"),
        ("node.kubernetes.io/disk-pressure", "NoSchedule"),
        ("node.kubernetes.io/memory-pressure", "NoSchedule"),
        ("node.kubernetes.io/pid-pressure", "NoSchedule"),
        ("node.kubernetes.io/unschedulable", "NoSchedule"),
    ];
    if spec.host_network == Some(true) {
        wanted.push(("node.kubernetes.io/network-unavailable", "NoSchedule"));
    }
    for (key, effect) in wanted {
        let toleration = Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            effect: Some(effect.into()),
            value: None,
            toleration_seconds: None,
        };
        // The first matching toleration applies, so an existing one with a time limit is made permanent.
        let is_same = |own: &&mut Toleration| Toleration { toleration_seconds: None, ..(**own).clone() } == toleration;
        match tolerations.iter_mut().find(is_same) {
            Some(own) => own.toleration_seconds = None,
            None => tolerations.push(toleration),
        }
    }
    tolerations
}

pub(crate) fn pod_for(set: &DaemonSet, node: &str, hash: &str) -> Pod {
    let template = set.spec.template.clone();
    let mut pod = pods::from_template(&template, set);
    let labels = pod.metadata.labels.get_or_insert_default();
    if let Some(generation) = set.annotation(TEMPLATE_GENERATION) {
        labels.insert("pod-template-generation".into(), generation.into());
    }
    labels.insert(HASH_LABEL.into(), hash.into());
    let spec = pod.spec.get_or_insert_default();
    spec.tolerations = Some(with_default_tolerations(spec));
    pin_to_node(spec, node);
    pod
}

/// Replaces the required node affinity with the node's name. The controller has already evaluated it, and the scheduler
/// must not come to another result.
fn pin_to_node(spec: &mut PodSpec, node: &str) {
    let by_name = NodeSelectorRequirement {
        key: "metadata.name".into(),
        operator: "In".into(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm { match_expressions: None, match_fields: Some(vec![by_name]) };
    let affinity = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    affinity.required_during_scheduling_ignored_during_execution =
        Some(NodeSelector { node_selector_terms: vec![term] });
}

/// The node a pod is on, or the one it is pinned to while it waits for the scheduler.
pub fn target_node(pod: &Pod) -> String {
    let bound = pods::node_name(pod);
    if !bound.is_empty() {
        return bound.to_owned();
    }
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()?.node_affinity.as_ref());
    let terms = affinity
        .and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref())
        .map(|selector| selector.node_selector_terms.as_slice())
        .unwrap_or_default();
    terms
        .iter()
        .flat_map(|term| term.match_fields.iter().flatten())
        .filter(|field| field.key == "metadata.name" && field.operator == "In")
        .find_map(|field| field.values.as_ref()?.first().cloned())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_daemon_stays_on_a_node_that_is_not_ready() {
        let own = serde_json::json!({"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5});
        let spec = crate::testing::object(serde_json::json!({"containers": [], "tolerations": [own]}));
        assert!(super::with_default_tolerations(&spec).iter().all(|it| it.toleration_seconds.is_none()));
    }
}

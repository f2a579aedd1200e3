//! `policy/v1`, `scheduling.k8s.io` and `flowcontrol.apiserver.k8s.io/v1`.

use super::{cluster, namespaced};
use crate::names::NameRule;
use crate::printers::{flow, policy};
use crate::table::{Resource, Sub};

const POLICY: (&str, &str) = ("policy", "v1");
const FLOW_CONTROL: (&str, &str) = ("flowcontrol.apiserver.k8s.io", "v1");
const SCHEDULING: (&str, &str) = ("scheduling.k8s.io", "v1");
const WORKLOADS: (&str, &str) = ("scheduling.k8s.io", "v1alpha2");

pub(super) fn rows() -> Vec<Resource> {
    vec![
        namespaced(POLICY, "PodDisruptionBudget", "poddisruptionbudgets")
            .short(&["pdb"])
            .with_name_rule(NameRule::PathSegment)
            .subs(&[Sub::Status])
            .printed(policy::pod_disruption_budget()),
        cluster(FLOW_CONTROL, "FlowSchema", "flowschemas").subs(&[Sub::Status]).printed(flow::flow_schema()),
        cluster(FLOW_CONTROL, "PriorityLevelConfiguration", "prioritylevelconfigurations")
            .subs(&[Sub::Status])
            .printed(flow::priority_level_configuration()),
        cluster(SCHEDULING, "PriorityClass", "priorityclasses").short(&["pc"]).printed(policy::priority_class()),
    ]
}

pub(super) fn workloads() -> Vec<Resource> {
    vec![
        namespaced(WORKLOADS, "PodGroup", "podgroups").subs(&[Sub::Status]).printed(policy::pod_group()),
        namespaced(WORKLOADS, "Workload", "workloads").printed(crate::printers::name_and_age()),
    ]
}

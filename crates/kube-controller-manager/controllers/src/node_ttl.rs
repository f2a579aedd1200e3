//! The TTL controller: annotates each Node with how long its kubelet may cache Secrets and ConfigMaps.

use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use crate::meta::Meta;
use crate::plan::{Op, PatchType, Plan, Target};

/// The annotation, in seconds.
pub const ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";

/// Cluster sizes and their TTLs. The ranges overlap, so that a cluster near a boundary does not switch back and forth.
const TTL_BY_CLUSTER_SIZE: [(RangeInclusive<usize>, &str); 5] =
    [(0..=100, "0"), (90..=500, "15"), (450..=1000, "30"), (900..=2000, "60"), (1800..=usize::MAX, "300")];

/// Returns the one or two TTLs that suit a cluster of this size.
pub fn suitable_ttls(nodes: usize) -> Vec<&'static str> {
    TTL_BY_CLUSTER_SIZE.into_iter().filter(|(sizes, _)| sizes.contains(&nodes)).map(|(_, ttl)| ttl).collect()
}

/// Annotates `node` unless its TTL already suits a cluster of `nodes` nodes.
pub fn plan(node: &Node, nodes: usize) -> Plan {
    let (mut plan, suitable) = (Plan::default(), suitable_ttls(nodes));
    if node.annotation(ANNOTATION).is_none_or(|ttl| !suitable.contains(&ttl)) {
        let patch = json!({"metadata": {"uid": node.uid(), "annotations": {ANNOTATION: suitable[0]}}});
        plan.push(Op::patch(Target::of(node), PatchType::Merge, patch));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Verb;
    use crate::testing::object;

    #[test]
    fn the_ttl_follows_the_cluster_size_with_hysteresis() {
        for (old, nodes, expected) in [
            ("x", 1, Some("0")),
            ("0", 100, None),
            ("0", 101, Some("15")),
            ("15", 90, None),
            ("15", 89, Some("0")),
            ("60", 5000, Some("300")),
        ] {
            let plan = plan(&object(json!({"metadata": {"annotations": {ANNOTATION: old}}})), nodes);
            let written = plan.ops.first().and_then(|op| match &op.verb {
                Verb::Patch { patch, .. } => patch["metadata"]["annotations"][ANNOTATION].as_str(),
                _ => None,
            });
            assert_eq!(written, expected, "{old} {nodes}");
        }
    }
}

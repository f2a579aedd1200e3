//! Allocates each node's pod CIDRs from the cluster CIDRs.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use crate::meta::Meta;
use crate::metrics::CIDR_ALLOCATIONS;
use crate::plan::{Op, PatchType, Plan, Target, normal, reference};

/// One cluster CIDR, and the mask size of the node CIDRs in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pool {
    pub cluster: IpNet,
    pub node_prefix: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PoolError {
    #[error("node CIDR mask size /{node} must not be less than the cluster CIDR mask size /{cluster}")]
    MaskTooShort { node: u8, cluster: u8 },
    #[error("node CIDR mask size /{0} is too large for this IP family")]
    MaskTooLong(u8),
    #[error("node CIDR mask size /{node} must not exceed the cluster CIDR mask size /{cluster} by more than 16")]
    TooMany { node: u8, cluster: u8 },
}

impl Pool {
    pub fn new(cluster: IpNet, node_prefix: u8) -> Result<Self, PoolError> {
        let prefix = cluster.prefix_len();
        if node_prefix > cluster.max_prefix_len() {
            return Err(PoolError::MaskTooLong(node_prefix));
        }
        let bits =
            node_prefix.checked_sub(prefix).ok_or(PoolError::MaskTooShort { node: node_prefix, cluster: prefix })?;
        if bits > 16 && cluster.addr().is_ipv6() {
            return Err(PoolError::TooMany { node: node_prefix, cluster: prefix });
        }
        Ok(Self { cluster: cluster.trunc(), node_prefix })
    }

    pub fn size(&self) -> u32 {
        2_u32.saturating_pow(u32::from(self.node_prefix - self.cluster.prefix_len()))
    }

    pub fn has_cidr_of(&self, node: &Node) -> bool {
        cidrs(node).iter().any(|cidr| self.cluster.contains(cidr))
    }

    /// Returns the first free node CIDR. `taken` must be sorted.
    fn first_free(&self, taken: &[IpNet]) -> Option<IpNet> {
        let mut ahead = taken.iter().peekable();
        self.cluster.subnets(self.node_prefix).ok()?.find(|net| {
            while ahead.next_if(|other| other.broadcast() < net.network()).is_some() {}
            ahead.peek().is_none_or(|other| other.network() > net.broadcast())
        })
    }
}

/// CIDRs that were allocated but may not be in the cache yet. The key is the node's UID, because a name can be reused.
pub type ReservedCidrs = BTreeMap<String, Vec<IpNet>>;

pub struct ObservedState<'a> {
    pub node: &'a Node,
    pub nodes: &'a [Arc<Node>],
    pub pools: &'a [Pool],
    /// The Service CIDRs, which may overlap the pools.
    pub services: &'a [IpNet],
}

pub fn plan(observed: &ObservedState, reserved: &mut ReservedCidrs) -> Plan {
    let mut plan = Plan::default();
    reserved.retain(|uid, _| observed.nodes.iter().any(|node| node.uid() == uid && cidrs(node).is_empty()));
    if !cidrs(observed.node).is_empty() || observed.node.deleting() {
        return plan;
    }
    let (name, uid) = (observed.node.name(), observed.node.uid());
    if !reserved.contains_key(uid) {
        let mut taken: Vec<IpNet> = observed
            .nodes
            .iter()
            .flat_map(|node| cidrs(node))
            .chain(reserved.values().flatten().chain(observed.services).copied())
            .collect();
        taken.sort_unstable_by_key(IpNet::network);
        let cidrs_for_node: Option<Vec<IpNet>> = observed.pools.iter().map(|pool| pool.first_free(&taken)).collect();
        let Some(cidrs_for_node) = cidrs_for_node else {
            let message = format!("Node {name} status is now: CIDRNotAvailable");
            plan.events.push(normal(&reference(observed.node), "CIDRNotAvailable", message));
            return plan;
        };
        reserved.insert(uid.to_owned(), cidrs_for_node);
    }
    let cidrs_for_node: Vec<String> = reserved[uid].iter().map(ToString::to_string).collect();
    let patch = json!({
        "metadata": {"uid": observed.node.meta().uid},
        "spec": {"podCIDR": cidrs_for_node.first(), "podCIDRs": cidrs_for_node},
    });
    let given = observed.pools.iter().map(|pool| CIDR_ALLOCATIONS.of(1).with("clusterCIDR", &pool.cluster.to_string()));
    let failed = normal(
        &reference(observed.node),
        "CIDRAssignmentFailed",
        format!("Node {name} status is now: CIDRAssignmentFailed"),
    );
    plan.push(Op::patch(Target::of(observed.node), PatchType::Strategic, patch).with_samples(given).on_failure(failed));
    plan
}

pub fn cidrs(node: &Node) -> Vec<IpNet> {
    let Some(spec) = &node.spec else { return Vec::new() };
    let all: Vec<&String> = match &spec.pod_cidrs {
        Some(list) if !list.is_empty() => list.iter().collect(),
        _ => spec.pod_cidr.iter().collect(),
    };
    all.into_iter().filter_map(|cidr| cidr.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, cidr: Option<&str>) -> Arc<Node> {
        let mut node = Node::default();
        (node.metadata.name, node.metadata.uid) = (Some(name.into()), Some(name.into()));
        node.spec.get_or_insert_default().pod_cidr = cidr.map(str::to_owned);
        Arc::new(node)
    }

    fn check(nodes: &[Arc<Node>], reserved: &mut ReservedCidrs, expected: Option<&str>) {
        let pool = Pool::new("10.244.0.0/22".parse().expect("a network"), 24).expect("a pool");
        let services = ["10.244.3.0/25".parse().expect("a network")];
        let plan = plan(&ObservedState { node: &nodes[0], nodes, pools: &[pool], services: &services }, reserved);
        let patched = plan.ops.first().map(|op| match &op.verb {
            crate::plan::Verb::Patch { patch, .. } => patch["spec"]["podCIDR"].as_str().map(str::to_owned),
            _ => None,
        });
        assert_eq!(patched.flatten().as_deref(), expected);
    }

    #[test]
    fn a_recreated_node_does_not_keep_its_reserved_cidr() {
        let (mut reserved, mut again) = (ReservedCidrs::new(), node("a", None));
        check(&[again.clone()], &mut reserved, Some("10.244.0.0/24"));
        Arc::make_mut(&mut again).metadata.uid = Some("another".into());
        check(&[again, node("heir", Some("10.244.0.0/24"))], &mut reserved, Some("10.244.1.0/24"));
    }

    #[test]
    fn the_first_free_cidr_is_allocated_once() {
        let mut reserved = ReservedCidrs::new();
        let taken = node("b", Some("10.244.0.0/24"));
        check(&[node("a", None), taken.clone()], &mut reserved, Some("10.244.1.0/24"));
        // The first CIDR is reserved, although the cache does not show it yet.
        check(&[node("c", None), taken.clone(), node("a", None)], &mut reserved, Some("10.244.2.0/24"));
        check(&[node("a", None), taken.clone(), node("c", None)], &mut reserved, Some("10.244.1.0/24"));
        check(&[node("a", Some("10.244.1.0/24"))], &mut reserved, None);
    }

    #[test]
    fn an_exhausted_pool_emits_an_event() {
        let mut reserved = ReservedCidrs::new();
        let full: Vec<Arc<Node>> = std::iter::once(node("new", None))
            .chain((0..3).map(|n| node(&format!("n{n}"), Some(&format!("10.244.{n}.0/24")))))
            .collect();
        check(&full, &mut reserved, None);
    }

    #[test]
    fn only_ipv6_limits_the_number_of_node_cidrs() {
        let size = |net: &str| Pool::new(net.parse().expect("a network"), 26).ok().map(|pool| pool.size());
        assert_eq!(["10.0.0.0/8", "fd00::/8"].map(size), [Some(1 << 18), None]);
    }
}

//! Queues a node without a pod CIDR when it changes, and all such nodes when one is deleted. A single worker serializes
//! the allocations.

use client::{Change, Key};
use controllers::metrics::NODE_RELEASES;
use controllers::node_ipam::{self, Observed, Pool, Reserved};
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::index::Index;
use crate::informers::Cache;
use crate::work::Controller;

struct NodeIpamController {
    nodes: Cache<Node>,
    pools: Vec<Pool>,
    services: Vec<ipnet::IpNet>,
    reserved: Mutex<Reserved>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work("cidrallocator_node");
    let pools = setup.flags.pools.clone();
    if !pools.is_empty() {
        let (waker, waiting) =
            (work.clone(), Index::follow(&mut setup.informers.nodes, |node| lacks(node).then(String::new)));
        setup.informers.nodes.on_change(move |change| {
            let nodes =
                if matches!(change, Change::Deleted(_)) { waiting.get("") } else { vec![change.object().clone()] };
            nodes.iter().filter(|node| lacks(node)).for_each(|node| waker.add(Key::of(node.as_ref())));
        });
    }
    let all = pools.clone();
    setup.samples.follow(&mut setup.informers.nodes, move |old, new| {
        let left = all.iter().filter(|pool| new.is_none() && old.is_some_and(|node| pool.serves(node)));
        left.map(|pool| NODE_RELEASES.of(1).with("clusterCIDR", &pool.cluster.to_string())).collect()
    });
    let services = setup.flags.service_cluster_ip_range.clone();
    built(
        work,
        1,
        NodeIpamController { nodes: setup.caches.nodes.clone(), pools, services, reserved: Mutex::default() },
    )
}

fn lacks(node: &Node) -> bool {
    node_ipam::cidrs(node).is_empty()
}

impl Controller for NodeIpamController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        let Some(node) = self.nodes.get(key) else { return Plan::default() };
        let observed =
            Observed { node: &node, nodes: &self.nodes.list(), pools: &self.pools, services: &self.services };
        node_ipam::plan(&observed, &mut self.reserved.lock())
    }
}

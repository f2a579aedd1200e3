//! Queues a node without a pod CIDR when it changes, and all such nodes when one is deleted. A single worker serializes
//! the allocations.

use client::{Change, Key};
use controllers::metrics::CIDR_RELEASES;
use controllers::node_ipam::{self, ObservedState, ReservedCidrs};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;

use super::{Built, Setup, from_plan_fn};
use crate::index::Index;

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("cidrallocator_node");
    let pools = setup.flags.pools.clone();
    if !pools.is_empty() {
        let (queue, waiting) =
            (work.clone(), Index::new(&mut setup.informers.nodes, |node| lacks_cidr(node).then(String::new)));
        setup.informers.nodes.on_change(move |change| {
            let nodes =
                if matches!(change, Change::Deleted(_)) { waiting.get("") } else { vec![change.object().clone()] };
            nodes.iter().filter(|node| lacks_cidr(node)).for_each(|node| queue.add(Key::of(node.as_ref())));
        });
    }
    let all = pools.clone();
    setup.samples.record_on_change(&mut setup.informers.nodes, move |old, new| {
        let left = all.iter().filter(|pool| new.is_none() && old.is_some_and(|node| pool.has_cidr_of(node)));
        left.map(|pool| CIDR_RELEASES.of(1).with("clusterCIDR", &pool.cluster.to_string())).collect()
    });
    let services = setup.flags.service_cluster_ip_range.clone();
    let (nodes, reserved) = (setup.caches.nodes.clone(), Mutex::new(ReservedCidrs::new()));
    from_plan_fn(work, 1, move |key, _now| {
        let node = nodes.get(key)?;
        let observed = ObservedState { node: &node, nodes: &nodes.list(), pools: &pools, services: &services };
        Some(node_ipam::plan(&observed, &mut reserved.lock()))
    })
}

fn lacks_cidr(node: &Node) -> bool {
    node_ipam::cidrs(node).is_empty()
}

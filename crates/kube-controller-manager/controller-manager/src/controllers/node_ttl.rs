//! Queues a Node whose TTL is unsuitable, and all Nodes when the cluster size crosses a boundary.

use client::Key;
use controllers::meta::Meta;
use controllers::node_ttl;
use parking_lot::Mutex;

use super::{Built, Setup, from_plan_fn};

const WORKERS: usize = 5;

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("ttlcontroller");
    let (queue, nodes, previous) = (work.clone(), setup.caches.nodes.clone(), Mutex::new(Vec::new()));
    setup.informers.nodes.on_change(move |change| {
        let (node, suitable, mut previous) = (change.object(), node_ttl::suitable_ttls(nodes.count()), previous.lock());
        if *previous != suitable {
            *previous = suitable;
            queue.add_each(&nodes.list());
        } else if node.annotation(node_ttl::ANNOTATION).is_none_or(|ttl| !suitable.contains(&ttl)) {
            queue.add(Key::of(node.as_ref()));
        }
    });
    let nodes = setup.caches.nodes.clone();
    from_plan_fn(work, WORKERS, move |key, _now| Some(node_ttl::plan(&*nodes.get(key)?, nodes.count())))
}

//! Queues a Node whose TTL is unsuitable, and all Nodes when the cluster size crosses a boundary.

use client::Key;
use controllers::meta::Meta;
use controllers::{Failure, Plan, node_ttl};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::informers::Cache;
use crate::work::Controller;

const WORKERS: usize = 5;

struct NodeTtlController(Cache<Node>);

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work("ttlcontroller");
    let (waker, nodes, previous) = (work.clone(), setup.caches.nodes.clone(), Mutex::new(Vec::new()));
    setup.informers.nodes.on_change(move |change| {
        let (node, suitable, mut previous) = (change.object(), node_ttl::suitable(nodes.count()), previous.lock());
        if *previous != suitable {
            *previous = suitable;
            waker.add_each(&nodes.list());
        } else if node.annotation(node_ttl::ANNOTATION).is_none_or(|ttl| !suitable.contains(&ttl)) {
            waker.add(Key::of(node.as_ref()));
        }
    });
    built(work, WORKERS, NodeTtlController(setup.caches.nodes.clone()))
}

impl Controller for NodeTtlController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        self.0.get(key).map(|node| node_ttl::plan(&node, self.0.count())).unwrap_or_default()
    }
}

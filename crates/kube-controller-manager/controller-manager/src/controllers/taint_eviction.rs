//! Queues a node with a NoExecute taint when it or one of its pods changes.

use std::collections::HashMap;

use client::{Change, Key};
use controllers::pods;
use controllers::taint_eviction::{self, TolerationPeriods};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;

use super::{Built, Setup, from_plan_fn};

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("noexec_taint_node");
    let queue = work.clone();
    setup.informers.nodes.on_change(move |change| {
        let matters = match change {
            Change::Added(node) => has_no_execute_taint(node),
            Change::Updated { old, new } => has_no_execute_taint(old) || has_no_execute_taint(new),
            Change::Deleted(_) => true,
        };
        if matters {
            queue.add(Key::of(change.object().as_ref()));
        }
    });
    let (nodes, queue) = (setup.caches.nodes.clone(), work.clone());
    setup.informers.pods.on_change(move |change| {
        let key = Key::new("", pods::node_name(change.object()));
        if nodes.get(&key).is_some_and(|node| has_no_execute_taint(&node)) {
            queue.add(key);
        }
    });
    let (nodes, pods_by_node) = (setup.caches.nodes.clone(), setup.indexes.pods_by_node.clone());
    let waiting_by_node = Mutex::new(HashMap::<String, TolerationPeriods>::new());
    from_plan_fn(work, 4, move |key, now| {
        let mut waiting = waiting_by_node.lock().remove(&key.name).unwrap_or_default();
        let (node, pods) = (nodes.get(key)?, pods_by_node.get(&key.name));
        waiting.retain(|uid, _| pods.iter().any(|pod| pod.metadata.uid.as_deref() == Some(uid)));
        let plan = taint_eviction::plan(&node, &pods, &mut waiting, now);
        if !waiting.is_empty() {
            waiting_by_node.lock().insert(key.name.clone(), waiting);
        }
        Some(plan)
    })
}

fn has_no_execute_taint(node: &Node) -> bool {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.effect == "NoExecute")
}

//! Queues a DaemonSet when it, its pods or its revisions change, and all DaemonSets when a node's labels or taints do.

use client::{Change, Key};
use controllers::daemon_set::{self, ObservedState};
use controllers::meta::Meta;
use controllers::metrics::DAEMON_SET_SKIPS;
use controllers::selector;
use controllers::selector::Labels;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;

use super::{Built, Setup, from_plan_fn};
use crate::work::adopters;

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("daemonset");
    work.enqueue_on_change(&mut setup.informers.daemon_sets);
    work.enqueue_owner::<DaemonSet, Pod>(&mut setup.informers.pods);
    work.enqueue_owner::<DaemonSet, ControllerRevision>(&mut setup.informers.controller_revisions);
    let selects = |set: &DaemonSet, labels: Option<&Labels>| selector::matches(&set.spec.selector, labels);
    work.enqueue_adopters(&mut setup.informers.pods, adopters(&setup.caches.daemon_sets, selects));
    work.enqueue_adopters(&mut setup.informers.controller_revisions, adopters(&setup.caches.daemon_sets, selects));
    let (sets, queue) = (setup.caches.daemon_sets.clone(), work.clone());
    setup.informers.nodes.on_change(move |change| {
        if is_relevant(change) {
            sets.list().iter().for_each(|set| queue.add(Key::of(set.as_ref())));
        }
    });
    let backoff = Mutex::new(daemon_set::new_backoff());
    let (caches, indexes) = (setup.caches.clone(), setup.indexes.clone());
    let controller = from_plan_fn(work, setup.flags.concurrent_daemonset_syncs, move |key, now| {
        let set = caches.daemon_sets.get(key)?;
        let observed = ObservedState {
            set: &set,
            nodes: &caches.nodes.list(),
            pods: &indexes.pods.owned_and_orphans(set.uid(), &key.namespace),
            revisions: &indexes.revisions.owned_and_orphans(set.uid(), &key.namespace),
            name_taken: &|name| caches.controller_revisions.get(&Key::new(&key.namespace, name)).is_some(),
        };
        Some(daemon_set::plan(&observed, &mut backoff.lock(), now))
    });
    Built { skips: Some(&DAEMON_SET_SKIPS), ..controller }
}

/// Ignores status updates, which are frequent. Only labels and taints decide where daemon pods run.
fn is_relevant(change: &Change<Node>) -> bool {
    let Change::Updated { old, new } = change else { return true };
    let spec = |node: &Node| node.spec.as_ref().map(|spec| (spec.taints.clone(), spec.unschedulable));
    old.meta().labels != new.meta().labels || spec(old) != spec(new)
}

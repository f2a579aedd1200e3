//! Queues a Deployment when it or its ReplicaSets change and, with `Recreate`, when one of its pods terminates.

use std::sync::Arc;

use client::{Change, Key};
use controllers::deployment::{self, Observed};
use controllers::meta::Meta;
use controllers::selector::Labels;
use controllers::{Failure, Plan, pods, selector};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;

use super::{Built, Setup, built};
use crate::indexes::Indexes;
use crate::informers::Caches;
use crate::work::{Controller, adopters, owner_key};

struct DeploymentController {
    caches: Caches,
    indexes: Indexes,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("deployment");
    work.enqueue_on_change(&mut setup.informers.deployments);
    work.enqueue_owner::<Deployment, ReplicaSet>(&mut setup.informers.replica_sets);
    let selects = |it: &Deployment, labels: Option<&Labels>| selector::matches(&it.spec.selector, labels);
    work.enqueue_adopters(&mut setup.informers.replica_sets, adopters(&setup.caches.deployments, selects));
    let (caches, queue) = (setup.caches.clone(), work.clone());
    setup.informers.pods.on_change(move |change| {
        if has_terminated(change)
            && let Some(key) = recreate_deployment_of(&caches, change.object())
        {
            queue.add(key);
        }
    });
    let controller = DeploymentController { caches: setup.caches.clone(), indexes: setup.indexes.clone() };
    built(work, setup.flags.concurrent_deployment_syncs, controller)
}

fn has_terminated(change: &Change<Pod>) -> bool {
    match change {
        Change::Deleted(_) => true,
        Change::Updated { old, new } => !pods::is_terminal(old) && pods::is_terminal(new),
        Change::Added(_) => false,
    }
}

/// Returns the pod's Deployment if it uses `Recreate`, and so waits for the pod to terminate.
fn recreate_deployment_of(caches: &Caches, pod: &Pod) -> Option<Key> {
    let set = caches.replica_sets.get(&owner_key::<ReplicaSet, Pod>(pod)?)?;
    let key = owner_key::<Deployment, ReplicaSet>(&set)?;
    let deployment = caches.deployments.get(&key)?;
    deployment::uses_recreate(&deployment).then_some(key)
}

impl Controller for DeploymentController {
    fn plan(&self, key: &Key, failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(deployment) = self.caches.deployments.get(key) else { return Plan::default() };
        let sets = self.indexes.replica_sets.owned_and_orphans(deployment.uid(), &key.namespace);
        // Only the `Recreate` strategy needs the pods.
        let owned =
            sets.iter().filter(|set| deployment::uses_recreate(&deployment) && set.controlled_by(deployment.uid()));
        let pods: Vec<Arc<Pod>> = owned.flat_map(|set| self.indexes.pods.of(set.uid())).collect();
        let name_taken = |name: &str| self.caches.replica_sets.get(&Key::new(&key.namespace, name)).is_some();
        let observed = Observed { deployment: &deployment, sets: &sets, pods: &pods, name_taken: &name_taken, failure };
        deployment::plan(&observed, now)
    }
}

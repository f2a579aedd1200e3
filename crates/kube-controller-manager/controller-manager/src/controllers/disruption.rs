//! Queues a PodDisruptionBudget when it or its pods change. Also queues pods that have a DisruptionTarget condition or
//! several PDBs.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use client::kube::Client;
use client::{Change, Key};
use controllers::disruption::{self, ObservedState};
use controllers::meta::Meta;
use controllers::{Failure, Plan, selector, stale_disruption};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::informers::Caches;
use crate::label_index::LabelIndex;
use crate::scale;
use crate::work::Controller;

struct DisruptionController {
    caches: Caches,
    labels: LabelIndex,
    /// The desired replicas of uncached workloads by UID, fetched for the next plan of each PDB.
    fetched_scales: Mutex<HashMap<Key, HashMap<String, disruption::Scale>>>,
}

/// The name prefix that distinguishes a pod's key from a PDB's.
const POD_KEY_PREFIX: &str = "pod/";

/// The groups and kinds of the workloads that have an informer cache.
const CACHED_WORKLOADS: [(&str, &str); 4] =
    [("apps", "ReplicaSet"), ("apps", "StatefulSet"), ("apps", "Deployment"), ("", "ReplicationController")];

fn is_cached(owner: &OwnerReference) -> bool {
    CACHED_WORKLOADS.contains(&(owner.api_version.split_once('/').map_or("", |(group, _)| group), &owner.kind))
}

async fn fetch_scale(client: &Client, namespace: &str, owner: &OwnerReference) -> Option<disruption::Scale> {
    let scale = match scale::of_owner(client, namespace, owner).await {
        Ok(scale) => scale?,
        Err(why) => return Some(Err(why)),
    };
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or_default();
    i32::try_from(replicas)
        .ok()
        .filter(|_| scale["metadata"]["uid"] == *owner.uid)
        .map(|size| Ok((owner.uid.clone(), size)))
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("disruption");
    work.enqueue_on_change(&mut setup.informers.budgets);
    let (budgets, queue) = (setup.caches.budgets.clone(), work.clone());
    setup.informers.pods.on_change(move |change| {
        let old = if let Change::Updated { old, .. } = change { Some(old) } else { None };
        let new = change.object();
        let mut covering = budgets.list_in(new.namespace());
        covering.retain(|budget| selects_pod(budget, new) || old.is_some_and(|old| selects_pod(budget, old)));
        queue.add_each(&covering);
        if stale_disruption::disrupted_since(new).is_some() || covering.len() > 1 {
            queue.add(Key::new(new.namespace(), &format!("{POD_KEY_PREFIX}{}", new.name())));
        }
    });
    built(
        work,
        setup.flags.concurrent_disruption_syncs.into(),
        DisruptionController {
            caches: setup.caches.clone(),
            labels: setup.indexes.labels.clone(),
            fetched_scales: Mutex::default(),
        },
    )
}

fn selects_pod(budget: &PodDisruptionBudget, pod: &Arc<Pod>) -> bool {
    let wanted = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    wanted.is_some_and(|wanted| selector::matches(wanted, pod.meta().labels.as_ref()))
}

impl Controller for DisruptionController {
    fn prefetch<'a>(&'a self, key: &'a Key, client: &'a Client) -> Option<BoxFuture<'a, ()>> {
        let budget = self.caches.budgets.get(key).filter(|budget| disruption::needs_workload_scales(budget))?;
        let pods = self.candidate_pods(&budget);
        let owners = pods
            .iter()
            .filter(|pod| selects_pod(&budget, pod))
            .filter_map(|pod| self.scale_owner(pod.controller()?, key));
        let owners: BTreeMap<_, _> = owners.filter(|of| !is_cached(of)).map(|of| (of.uid.clone(), of)).collect();
        owners.first_key_value()?;
        Some(Box::pin(async move {
            let mut sizes = HashMap::new();
            for (uid, owner) in owners {
                sizes.extend(fetch_scale(client, &key.namespace, &owner).await.map(|size| (uid, size)));
            }
            self.fetched_scales.lock().insert(key.clone(), sizes);
        }))
    }

    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        if let Some(name) = key.name.strip_prefix(POD_KEY_PREFIX) {
            let Some(pod) = self.caches.pods.get(&Key::new(&key.namespace, name)) else { return Plan::default() };
            let mut covering = self.caches.budgets.list_in(&key.namespace);
            covering.retain(|budget| selects_pod(budget, &pod));
            return Plan {
                events: Vec::from_iter(disruption::multiple_pdbs_warning(&pod, &covering)),
                ..stale_disruption::plan(&pod, now)
            };
        }
        let fetched_scales = self.fetched_scales.lock().remove(key).unwrap_or_default();
        let Some(budget) = self.caches.budgets.get(key) else { return Plan::default() };
        let pods = self.candidate_pods(&budget);
        let scale = |owner: &OwnerReference| {
            let owner = self.scale_owner(owner, key)?;
            if is_cached(&owner) {
                self.cached_replicas(&owner, key).map(|size| Ok((owner.uid, size)))
            } else {
                fetched_scales.get(&owner.uid).cloned()
            }
        };
        disruption::plan(&ObservedState { budget: &budget, pods: &pods, scale: &scale }, now)
    }
}

impl DisruptionController {
    fn candidate_pods(&self, budget: &PodDisruptionBudget) -> Vec<Arc<Pod>> {
        let required = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
        self.labels.candidate_pods(budget.namespace(), required.into_iter().flatten())
    }

    /// Returns the workload whose replicas count for a pod's controller. For a Deployment's ReplicaSet, that is the
    /// Deployment.
    fn scale_owner(&self, controller: &OwnerReference, budget: &Key) -> Option<OwnerReference> {
        if !(is_cached(controller) && controller.kind == "ReplicaSet") {
            return Some(controller.clone());
        }
        let set = self.caches.replica_sets.get(&Key::new(&budget.namespace, &controller.name))?;
        Some(set.controller().filter(|parent| parent.kind == "Deployment").unwrap_or(controller).clone())
    }

    fn cached_replicas(&self, owner: &OwnerReference, budget: &Key) -> Option<i32> {
        let (key, caches) = (Key::new(&budget.namespace, &owner.name), &self.caches);
        let is_it = |found: &ObjectMeta| found.uid.as_ref() == Some(&owner.uid);
        let replicas = match owner.kind.as_str() {
            "ReplicaSet" => caches.replica_sets.get(&key).filter(|of| is_it(of.meta()))?.spec.replicas,
            "StatefulSet" => caches.stateful_sets.get(&key).filter(|of| is_it(of.meta()))?.spec.replicas,
            "Deployment" => caches.deployments.get(&key).filter(|of| is_it(of.meta()))?.spec.replicas,
            _ => caches.replication_controllers.get(&key).filter(|of| is_it(of.meta()))?.spec.as_ref()?.replicas,
        };
        Some(replicas.unwrap_or(1))
    }
}

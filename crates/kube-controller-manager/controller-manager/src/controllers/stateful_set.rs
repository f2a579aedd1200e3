//! Queues a StatefulSet when it, its pods, revisions or PVCs change, and all when a StorageClass allows expansion.

use std::collections::HashMap;
use std::sync::Arc;

use client::Key;
use client::kube::Client;
use controllers::meta::Meta;
use controllers::metrics::STATEFUL_SET_SKIPS;
use controllers::plan::{Kind, Op, Target};
use controllers::selector::Labels;
use controllers::stateful_set::{self, Observed};
use controllers::{Failure, Plan, selector};
use features::Features;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::index::Index;
use crate::indexes::Indexes;
use crate::informers::Caches;
use crate::request;
use crate::work::{Controller, adopters};

struct StatefulSetController {
    caches: Caches,
    indexes: Indexes,
    /// The targets of unfinished volume moves, by the keys of their PVCs.
    incoming: Index<PersistentVolume>,
    features: Features,
    honors_max_unavailable: bool,
    /// The StatefulSets, as they were cached, whose last plan updates a PVC.
    unconfirmed: Mutex<HashMap<Key, Arc<StatefulSet>>>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("statefulset");
    work.enqueue_on_change(&mut setup.informers.stateful_sets);
    work.enqueue_owner::<StatefulSet, Pod>(&mut setup.informers.pods);
    work.enqueue_owner::<StatefulSet, ControllerRevision>(&mut setup.informers.controller_revisions);
    let selects = |set: &StatefulSet, labels: Option<&Labels>| selector::matches(&set.spec.selector, labels);
    work.enqueue_adopters(&mut setup.informers.pods, adopters(&setup.caches.stateful_sets, selects));
    let (sets, queue) = (setup.caches.stateful_sets.clone(), work.clone());
    setup.informers.claims.on_change(move |change| {
        // A PVC is named TEMPLATE-SET-ORDINAL. Both names may contain dashes, so try every split.
        let (claim, named) = (change.object(), change.object().name().rsplit_once('-').unwrap_or_default().0);
        let keys = named.match_indices('-').map(|(at, _)| Key::new(claim.namespace(), &named[at + 1..]));
        keys.filter(|key| sets.get(key).is_some()).for_each(|key| queue.add(key));
    });
    let (sets, queue) = (setup.caches.stateful_sets.clone(), work.clone());
    setup.informers.storage_classes.on_change(move |change| {
        if change.object().allow_volume_expansion == Some(true) {
            queue.add_each(&sets.list());
        }
    });
    let honors_max_unavailable = setup.flags.feature_gates.is_on(crate::flags::MAX_UNAVAILABLE);
    let incoming = Index::new(&mut setup.informers.volumes, |volume| {
        local_volumes::moves::reserved_pvc_name(volume).map(|(namespace, name)| Key::new(namespace, name).to_string())
    });
    let controller = StatefulSetController {
        incoming,
        caches: setup.caches.clone(),
        indexes: setup.indexes.clone(),
        features: setup.flags.features(),
        honors_max_unavailable,
        unconfirmed: Mutex::default(),
    };
    Built { skips: Some(&STATEFUL_SET_SKIPS), ..built(work, setup.flags.concurrent_statefulset_syncs, controller) }
}

impl Controller for StatefulSetController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(mut set) = self.caches.stateful_sets.get(key) else { return Plan::default() };
        if !self.honors_max_unavailable
            && let Some(strategy) = &mut Arc::make_mut(&mut set).spec.update_strategy
            && let Some(rolling) = &mut strategy.rolling_update
        {
            rolling.max_unavailable = None;
        }
        let in_namespace = |name: &str| Key::new(&key.namespace, name);
        let has_templates = set.spec.volume_claim_templates.is_some();
        let observed = Observed {
            set: &set,
            pods: &self.indexes.pods.owned_and_orphans(set.uid(), &key.namespace),
            revisions: &self.indexes.revisions.owned_and_orphans(set.uid(), &key.namespace),
            name_taken: &|name| self.caches.controller_revisions.get(&in_namespace(name)).is_some(),
            claims: &if has_templates { self.caches.claims.list_in(&key.namespace) } else { Vec::new() },
        };
        let can_expand = |name: &str| {
            let class = self.caches.storage_classes.get(&Key::new("", name));
            class.is_some_and(|class| class.allow_volume_expansion == Some(true))
        };
        let mut plan = stateful_set::plan(self.features, &observed, &can_expand, now);
        // `volumes move` recreates this PVC itself, possibly with another class than the template's.
        let is_moving = |op: &Op| self.incoming.count(&in_namespace(&op.target.name).to_string()) > 0;
        plan.ops
            .retain(|op| !(op.target.kind == Kind::of::<PersistentVolumeClaim>() && op.is_create() && is_moving(op)));
        let updates_claim = |op: &Op| op.target.kind == Kind::of::<PersistentVolumeClaim>() && !op.is_create();
        if plan.ops.iter().any(updates_claim) {
            self.unconfirmed.lock().insert(key.clone(), set.clone());
        }
        plan
    }

    /// Changing a PVC's owner can cause its deletion, so first check that the cached replica count and retention policy
    /// are current.
    fn confirm_plan(&self, key: &Key, _plan: &Plan, client: &Client) -> Option<BoxFuture<'static, bool>> {
        let set = self.unconfirmed.lock().remove(key)?;
        Some(Box::pin(has_current_spec(client.clone(), set)))
    }
}

async fn has_current_spec(client: Client, set: Arc<StatefulSet>) -> bool {
    let live = request::get(&client, &Target::of(&*set)).await;
    let live = live.inspect_err(|error| tracing::warn!(%error, name = set.name(), "failed to get StatefulSet"));
    live.ok().flatten().is_some_and(|live| {
        api::meta::uid(&live) == set.uid() && live["metadata"]["generation"].as_i64() == set.metadata.generation
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn an_edited_restored_or_recreated_set_is_not_current() {
        let set =
            |uid: &str, generation: i64| json!({"metadata": {"name": "db", "uid": uid, "generation": generation}});
        for (uid, generation, expected) in [("u", 2, true), ("u", 3, false), ("u", 1, false), ("new", 2, false)] {
            let (executor, _asked) = crate::testing::executor(200, set(uid, generation));
            let cached = Arc::new(serde_json::from_value(set("u", 2)).expect("a StatefulSet"));
            assert_eq!(has_current_spec(executor.client().clone(), cached).await, expected, "{uid} {generation}");
        }
    }
}

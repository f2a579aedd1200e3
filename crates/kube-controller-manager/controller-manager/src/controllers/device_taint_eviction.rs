//! Queues a ResourceClaim when it or its pods change, or when its devices get a NoExecute taint.
//!
//! A key without a namespace is a DeviceTaintRule, whose status is written.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::devices::{allocation, claims_of, results};
use client::{Change, Key};
use controllers::device_taint_eviction::{self, ObservedState, evicting_rules, has_no_execute_taint};
use controllers::device_taint_rule::{self, ClusterView};
use controllers::meta::Meta;
use controllers::{Failure, Plan, pods};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::index::Index;
use crate::informers::{Cache, Caches};
use crate::work::{Controller, WorkQueue};

/// How long changes to claims and pods are collected before a rule's pods are counted again.
const RECOUNT_DELAY: Duration = Duration::from_secs(1);

struct DeviceTaintEvictionController {
    caches: Caches,
    pools: Index<ResourceSlice>,
    /// The evictions of each DeviceTaintRule, by its name.
    evictions: Mutex<HashMap<String, Evictions>>,
}

/// The pods that this process evicts because of one rule.
#[derive(Default)]
struct Evictions {
    rule_uid: String,
    /// Pods whose deletion was planned and has not been seen yet, by UID.
    planned: HashMap<String, Key>,
    done: usize,
}

fn pool_key(driver: &str, name: &str) -> String {
    format!("{driver}/{name}")
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("device_taint_eviction");
    let slices = &mut setup.informers.resource_slices;
    let pools = Index::new(slices, |slice| Some(pool_key(&slice.spec.driver, &slice.spec.pool.name)));
    let (claims, queue) = (setup.caches.device_claims.clone(), work.clone());
    slices.on_change(move |change| {
        let slice = change.object();
        if matches!(change, Change::Deleted(_)) || !has_no_execute_taint(slice) {
            return;
        }
        for claim in claims.list() {
            let mut devices = allocation(&claim).map(results).unwrap_or_default().iter();
            if devices.any(|device| device.driver == slice.spec.driver && device.pool == slice.spec.pool.name) {
                queue.add(Key::of(claim.as_ref()));
            }
        }
    });
    work.enqueue_on_change(&mut setup.informers.device_claims);
    watch_rules(setup, &work);
    let (rules, queue) = (setup.caches.taint_rules.clone(), work.clone());
    setup.informers.pods.on_change(move |change| {
        if claims_of(change.object()).next().is_some() {
            schedule_recount(&rules, &queue);
        }
        claims_of(change.object()).for_each(|claim| queue.add(Key::new(change.object().namespace(), claim)));
    });
    built(
        work,
        setup.flags.concurrent_device_taint_eviction_syncs.into(),
        DeviceTaintEvictionController { caches: setup.caches.clone(), pools, evictions: Mutex::default() },
    )
}

fn watch_rules(setup: &mut Setup, work: &WorkQueue) {
    let (claims, queue) = (setup.caches.device_claims.clone(), work.clone());
    setup.informers.taint_rules.on_change(move |change| {
        let rule = std::slice::from_ref(change.object());
        queue.add(Key::of(rule[0].as_ref()));
        if !matches!(change, Change::Updated { old, new } if old.spec == new.spec) {
            let mut affected = claims.list();
            affected.retain(|claim| evicting_rules(claim, rule, Timestamp::UNIX_EPOCH).next().is_some());
            queue.add_each(&affected);
        }
    });
    let (rules, queue) = (setup.caches.taint_rules.clone(), work.clone());
    setup.informers.device_claims.on_change(move |_| schedule_recount(&rules, &queue));
}

fn schedule_recount(rules: &Cache<DeviceTaintRule>, work: &WorkQueue) {
    for rule in rules.list().iter().filter(|rule| rule.spec.taint.effect == "NoExecute") {
        work.add_after(Key::of(rule.as_ref()), RECOUNT_DELAY);
    }
}

impl DeviceTaintEvictionController {
    fn with_evictions<T>(&self, rule: &DeviceTaintRule, visit: impl FnOnce(&mut Evictions) -> T) -> T {
        let mut all = self.evictions.lock();
        let evictions = all.entry(rule.name().to_owned()).or_default();
        if evictions.rule_uid != rule.uid() {
            *evictions = Evictions { rule_uid: rule.uid().to_owned(), ..Evictions::default() };
        }
        visit(evictions)
    }

    fn plan_rule(&self, key: &Key, now: Timestamp) -> Plan {
        let Some(rule) = self.caches.taint_rules.get(key) else {
            self.evictions.lock().remove(&key.name);
            return Plan::default();
        };
        let remains =
            |uid: &str, key: &Key| self.caches.pods.get(key).is_some_and(|it| it.uid() == uid && pods::is_active(&it));
        let evicted = self.with_evictions(&rule, |evictions| {
            evictions.done += evictions.planned.extract_if(|uid, key| !remains(uid, key)).count();
            evictions.done
        });
        device_taint_rule::plan(&rule, self, evicted, now)
    }

    fn record_evictions(&self, rule: &DeviceTaintRule, plan: &Plan) {
        let targets = plan.ops.iter().filter(|op| op.is_delete()).map(|op| &op.target);
        let pods = targets.filter_map(|it| self.pod(it.namespace.as_deref()?, &it.name));
        let planned = Vec::from_iter(pods.map(|pod| (pod.uid().to_owned(), Key::of(pod.as_ref()))));
        self.with_evictions(rule, |evictions| evictions.planned.extend(planned));
    }
}

impl ClusterView for DeviceTaintEvictionController {
    fn claims(&self) -> Vec<Arc<ResourceClaim>> {
        self.caches.device_claims.list()
    }

    fn pools(&self) -> Vec<Vec<Arc<ResourceSlice>>> {
        self.pools.bucket_keys().iter().map(|name| self.pools.get(name)).collect()
    }

    fn pod(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        self.caches.pods.get(&Key::new(namespace, name))
    }
}

impl Controller for DeviceTaintEvictionController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        if key.namespace.is_empty() {
            return self.plan_rule(key, now);
        }
        let Some(claim) = self.caches.device_claims.get(key) else { return Plan::default() };
        let slices = |driver: &str, name: &str| self.pools.get(&pool_key(driver, name));
        let pod = |name: &str| self.caches.pods.get(&Key::new(&key.namespace, name));
        let rules = self.caches.taint_rules.list();
        let plan = device_taint_eviction::plan(&claim, &ObservedState { slices: &slices, pod: &pod }, &rules, now);
        for (rule, _) in evicting_rules(&claim, &rules, now).filter(|(_, due)| *due <= now) {
            self.record_evictions(rule, &plan);
        }
        plan
    }
}

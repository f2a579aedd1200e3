//! Queues a ResourceQuota when its limits change, when usage may have dropped, and after each sync period.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Key};
use controllers::meta::Meta as _;
use controllers::resource_quota::{self, DEVICE_CLAIMS, Observed, QuotaObject};
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Built, Setup, built};
use crate::informers::{Cache, Caches, Object, Source};
use crate::object_counts::ObjectCounts;
use crate::work::{Controller, WorkQueue};

struct ResourceQuotaController {
    caches: Caches,
    counted: Arc<ObjectCounts>,
    sync_period: Duration,
    queue: QuotaQueue,
}

/// The work queue, with a record of which syncs may lower usage. A sync that only follows a status write must not.
#[derive(Clone)]
struct QuotaQueue {
    work: WorkQueue,
    /// When each quota was last fully recalculated, and whether the result was written. Removed when another is needed.
    recalculated: Arc<Mutex<HashMap<Key, (Instant, bool)>>>,
}

impl QuotaQueue {
    fn add(&self, key: Key) {
        self.recalculated.lock().remove(&key);
        self.work.add(key);
    }

    /// Returns whether this sync is a full recalculation. One is due every `period`, because a charged object may never
    /// have been created.
    fn start_recalculation(&self, key: &Key, period: Duration) -> bool {
        let mut recalculated = self.recalculated.lock();
        let is_due = recalculated.get(key).is_none_or(|(at, is_written)| !is_written || at.elapsed() >= period);
        if is_due {
            recalculated.insert(key.clone(), (Instant::now(), false));
        }
        is_due
    }

    fn finish_recalculation(&self, key: &Key, is_done: bool) {
        if let Some((_, is_written)) = self.recalculated.lock().get_mut(key) {
            *is_written |= is_done;
        }
    }
}

pub fn build(setup: &mut Setup) -> Built {
    let work = QuotaQueue { work: setup.work_queue("resourcequota_primary"), recalculated: Arc::default() };
    let queue = work.clone();
    setup.informers.resource_quotas.on_change(move |change| {
        let quota = change.object();
        // Quota admission updates the usage constantly, which needs no recalculation.
        if !matches!(change, Change::Updated { .. }) || resource_quota::has_new_limits(quota) {
            queue.add(Key::of(quota.as_ref()));
        } else if resource_quota::lacks_usage(quota) {
            queue.work.add(Key::of(quota.as_ref()));
        }
    });
    let quotas = &setup.caches.resource_quotas;
    watch_usage(&mut setup.informers.pods, "pods", quotas, &work, |pod| QuotaObject::Pod(Cow::Borrowed(pod)));
    watch_usage(&mut setup.informers.services, "services", quotas, &work, |s| QuotaObject::Service(Cow::Borrowed(s)));
    watch_usage(&mut setup.informers.claims, "persistentvolumeclaims", quotas, &work, |c| {
        QuotaObject::Claim(Cow::Borrowed(c))
    });
    watch_usage(&mut setup.informers.device_claims, DEVICE_CLAIMS, quotas, &work, |c| {
        QuotaObject::DeviceClaim(Cow::Borrowed(c), Default::default())
    });
    let (all, queue) = (quotas.clone(), work.clone());
    setup.informers.device_classes.on_change(move |_| enqueue_affected(&all.list(), DEVICE_CLAIMS, &queue));
    let (all, queue) = (quotas.clone(), work.clone());
    setup.counted.on_count_drop(move |resource, namespace| {
        let quotas = if namespace.is_empty() { all.list() } else { all.list_in(namespace) };
        enqueue_affected(&quotas, resource, &queue);
    });
    let controller = ResourceQuotaController {
        caches: setup.caches.clone(),
        counted: setup.counted.clone(),
        sync_period: setup.flags.resource_quota_sync_period,
        queue: work.clone(),
    };
    built(work.work, setup.flags.concurrent_resource_quota_syncs, controller)
}

/// Queues the quotas that limit a resource when an object is deleted, or its usage or scope changes.
fn watch_usage<K: Object>(
    source: &mut Source<K>,
    resource: &'static str,
    quotas: &Cache<ResourceQuota>,
    work: &QuotaQueue,
    subject: fn(&K) -> QuotaObject<'_>,
) {
    let (quotas, work) = (quotas.clone(), work.clone());
    source.on_change(move |change| {
        let quotas = quotas.list_in(change.object().namespace());
        if !quotas.is_empty() && changes_usage(change, &quotas, subject) {
            enqueue_affected(&quotas, resource, &work);
        }
    });
}

fn changes_usage<K>(change: &Change<K>, quotas: &[Arc<ResourceQuota>], subject: fn(&K) -> QuotaObject<'_>) -> bool {
    match change {
        Change::Added(_) => false,
        Change::Deleted(_) => true,
        Change::Updated { old, new } => {
            let (old, new, now) = (subject(old), subject(new), Timestamp::now());
            old.usage(now) != new.usage(now) || quotas.iter().any(|it| old.is_covered_by(it) != new.is_covered_by(it))
        }
    }
}

fn enqueue_affected(quotas: &[Arc<ResourceQuota>], resource: &str, work: &QuotaQueue) {
    // A quota with new limits may be writing its first count, which still includes the deleted object.
    let concerned = quotas
        .iter()
        .filter(|quota| resource_quota::limits_resource(quota, resource) || resource_quota::has_new_limits(quota));
    concerned.for_each(|quota| work.add(Key::of(quota.as_ref())));
}

impl Controller for ResourceQuotaController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let may_have_shrunk = self.queue.start_recalculation(key, self.sync_period);
        let Some(quota) = self.caches.resource_quotas.get(key) else {
            self.queue.recalculated.lock().remove(key);
            return Plan::default();
        };
        let namespace = &key.namespace;
        let observed = Observed {
            pods: &self.caches.pods.list_in(namespace),
            services: &self.caches.services.list_in(namespace),
            claims: &self.caches.claims.list_in(namespace),
            device_claims: &self.caches.device_claims.list_in(namespace),
            device_classes: &self.caches.device_classes.list(),
            count: &|resource| self.counted.count(resource, namespace),
            may_have_shrunk,
        };
        resource_quota::plan(&quota, &observed, self.sync_period, now)
    }

    fn after_execute(&self, key: &Key, is_done: bool) {
        self.queue.finish_recalculation(key, is_done);
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{from_value, json};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_recalculation_is_repeated_until_its_result_is_written() {
        let queue = QuotaQueue { work: crate::testing::work(), recalculated: Arc::default() };
        let (key, period) = (Key::new("n", "q"), Duration::from_secs(100));
        let count = |is_done: bool| {
            let is_due = queue.start_recalculation(&key, period);
            queue.finish_recalculation(&key, is_done);
            is_due
        };
        assert_eq!([false, true, false, true].map(count), [true, true, false, false]);
        tokio::time::advance(period).await;
        assert!(queue.start_recalculation(&key, period));
        queue.add(key.clone());
        queue.finish_recalculation(&key, true);
        assert!(queue.start_recalculation(&key, period), "another has come during the write");
    }

    #[test]
    fn a_pod_that_enters_or_leaves_a_scope_causes_a_recount() {
        let pod = |deadline: Option<i64>| -> Pod {
            from_value(json!({"spec": {"containers": [], "activeDeadlineSeconds": deadline}})).expect("a pod")
        };
        let change = Change::Updated { old: Arc::new(pod(None)), new: Arc::new(pod(Some(60))) };
        let is_woken = |scope: &str| {
            let quota: ResourceQuota = from_value(json!({"spec": {"scopes": [scope]}})).expect("a quota");
            changes_usage::<Pod>(&change, &[Arc::new(quota)], |pod| QuotaObject::Pod(Cow::Borrowed(pod)))
        };
        assert_eq!(["Terminating", "NotTerminating", "BestEffort"].map(is_woken), [true, true, false]);
    }
}

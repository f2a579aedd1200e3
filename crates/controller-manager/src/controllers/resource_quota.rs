//! Woken by ResourceQuotas whose limits change, by what they limit when there is less of it, and by the clock.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Key};
use controllers::meta::Meta as _;
use controllers::resource_quota::{self, DEVICE_CLAIMS, Observed, Subject};
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;

use super::{Built, Setup, built};
use crate::counted::Counted;
use crate::informers::{Cache, Caches, Feed, Object};
use crate::work::{Controller, Work};

struct Shell {
    caches: Caches,
    counted: Arc<Counted>,
    sync_period: Duration,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work("resourcequota_primary");
    let waker = work.clone();
    setup.informers.resource_quotas.on_change(move |change| {
        let quota = change.object();
        // The API server writes what is used all the time, and knows what it does.
        if matches!(change, Change::Added(_)) || resource_quota::is_behind(quota) {
            waker.add(Key::of(quota.as_ref()));
        }
    });
    let quotas = &setup.caches.resource_quotas;
    on_less(&mut setup.informers.pods, "pods", quotas, &work, |pod| Subject::Pod(Cow::Borrowed(pod)));
    on_less(&mut setup.informers.services, "services", quotas, &work, |s| Subject::Service(Cow::Borrowed(s)));
    on_less(&mut setup.informers.claims, "persistentvolumeclaims", quotas, &work, |c| Subject::Claim(Cow::Borrowed(c)));
    on_less(&mut setup.informers.device_claims, DEVICE_CLAIMS, quotas, &work, |c| {
        Subject::DeviceClaim(Cow::Borrowed(c), Default::default())
    });
    let (all, waker) = (quotas.clone(), work.clone());
    setup.informers.device_classes.on_change(move |_| wake(&all.list(), DEVICE_CLAIMS, &waker));
    let (all, waker) = (quotas.clone(), work.clone());
    setup.counted.on_fewer(move |resource, namespace| {
        let quotas = if namespace.is_empty() { all.list() } else { all.list_in(namespace) };
        wake(&quotas, resource, &waker);
    });
    let shell = Shell {
        caches: setup.caches.clone(),
        counted: setup.counted.clone(),
        sync_period: setup.flags.resource_quota_sync_period,
    };
    built(work, setup.flags.concurrent_resource_quota_syncs, shell)
}

/// Wakes the quotas that limit a resource when an object has gone, or counts otherwise than before.
fn on_less<K: Object>(
    feed: &mut Feed<K>,
    resource: &'static str,
    quotas: &Cache<ResourceQuota>,
    work: &Work,
    subject: fn(&K) -> Subject<'_>,
) {
    let (quotas, work) = (quotas.clone(), work.clone());
    feed.on_change(move |change| {
        let quotas = quotas.list_in(change.object().namespace());
        let counts_otherwise = || match change {
            Change::Added(_) => false,
            Change::Deleted(_) => true,
            Change::Updated { old, new } => {
                let (old, new, now) = (subject(old), subject(new), Timestamp::now());
                old.usage(now) != new.usage(now)
                    || quotas.iter().any(|it| old.is_covered_by(it) != new.is_covered_by(it))
            }
        };
        if !quotas.is_empty() && counts_otherwise() {
            wake(&quotas, resource, &work);
        }
    });
}

fn wake(quotas: &[Arc<ResourceQuota>], resource: &str, work: &Work) {
    let concerned = quotas.iter().filter(|quota| resource_quota::concerns(quota, resource));
    concerned.for_each(|quota| work.add(Key::of(quota.as_ref())));
}

impl Controller for Shell {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(quota) = self.caches.resource_quotas.get(key) else { return Plan::default() };
        let namespace = &key.namespace;
        let observed = Observed {
            pods: &self.caches.pods.list_in(namespace),
            services: &self.caches.services.list_in(namespace),
            claims: &self.caches.claims.list_in(namespace),
            device_claims: &self.caches.device_claims.list_in(namespace),
            device_classes: &self.caches.device_classes.list(),
            count: &|resource| self.counted.count(resource, namespace),
        };
        resource_quota::plan(&quota, &observed, self.sync_period, now)
    }
}

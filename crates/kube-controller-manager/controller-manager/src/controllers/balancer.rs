//! Assigns pool addresses to LoadBalancer Services, with one worker so that no address is assigned twice. A Service that
//! releases an address queues those that wait for one. Without a pool, it removes the finalizers that it added earlier
//! and warns about Services that stay pending.

use client::{Change, Key};
use controllers::balancer::{self, Observed, Range, Reserved, external, finalizer, pending};
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::index::Index;
use crate::informers::Cache;
use crate::work::Controller;

struct LoadBalancerController {
    services: Cache<Service>,
    pool: Vec<Range>,
    reserved: Mutex<Reserved>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work("service");
    let pool = setup.flags.load_balancer_addresses.clone();
    if pool.is_empty() {
        let waker = work.clone();
        setup.informers.services.on_change(move |change| {
            if finalizer::is_owned(change.object()) || pending::is_unclaimed(change.object()) {
                waker.add(Key::of(change.object().as_ref()));
            }
        });
    } else {
        work.on_self(&mut setup.informers.services);
        let waits = |service: &Service| balancer::is_waiting(service).then(String::new);
        let (waker, waiting) = (work.clone(), Index::follow(&mut setup.informers.services, waits));
        setup.informers.services.on_change(move |change| {
            // A Service may have a reserved IP that is not in its status yet, so a spec change can free one too.
            let frees = match change {
                Change::Added(_) => false,
                Change::Deleted(_) => true,
                Change::Updated { old, new } => {
                    (&old.spec, balancer::is_managed(old)) != (&new.spec, balancer::is_managed(new))
                        || balancer::ingress(old).iter().any(|address| !balancer::ingress(new).contains(address))
                }
            };
            if frees {
                waker.add_each(&waiting.get(""));
            }
        });
    }
    built(work, 1, LoadBalancerController { services: setup.caches.services.clone(), pool, reserved: Mutex::default() })
}

impl Controller for LoadBalancerController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(service) = self.services.get(key) else { return Plan::default() };
        let mut plan = Plan::default();
        // Listing all Services for each ordinary one would take quadratic time.
        if !self.pool.is_empty() && (balancer::is_managed(&service) || !balancer::ingress(&service).is_empty()) {
            let observed = Observed { service: &service, services: &self.services.list(), pool: &self.pool };
            plan = balancer::plan(&observed, &mut self.reserved.lock());
        } else if pending::is_unclaimed(&service) {
            plan = pending::plan(&service, &self.services.list(), now);
        }
        // A second write would conflict with the first, which queues the Service again.
        if plan.ops.is_empty() {
            plan.ops.extend(finalizer::update(&service, &self.pool).or_else(|| external::reset_count(&service)));
        }
        plan
    }
}

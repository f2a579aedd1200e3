//! Assigns pool addresses to LoadBalancer Services, with one worker so that no address is assigned twice. A Service that
//! releases an address queues those that wait for one. Without a pool, it removes the finalizers that it added earlier
//! and warns about Services that stay pending.

use client::Change;
use controllers::Plan;
use controllers::balancer::{self, ObservedState, ReservedIps, external, finalizer, pending};
use k8s_openapi::api::core::v1::Service;
use parking_lot::Mutex;

use super::{Built, Setup, from_plan_fn};
use crate::index::Index;

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("service");
    let pool = setup.flags.load_balancer_addresses.clone();
    if pool.is_empty() {
        work.enqueue_if(&mut setup.informers.services, |service| {
            finalizer::is_added_by_us(service) || pending::is_unclaimed(service)
        });
    } else {
        work.enqueue_on_change(&mut setup.informers.services);
        let is_waiting = |service: &Service| balancer::is_waiting_for_ip(service).then(String::new);
        let (queue, waiting) = (work.clone(), Index::new(&mut setup.informers.services, is_waiting));
        setup.informers.services.on_change(move |change| {
            // A Service may have a reserved IP that is not in its status yet, so a spec change can free one too.
            let frees_address = match change {
                Change::Added(_) => false,
                Change::Deleted(_) => true,
                Change::Updated { old, new } => {
                    (&old.spec, balancer::is_managed(old)) != (&new.spec, balancer::is_managed(new))
                        || balancer::ingress(old).iter().any(|address| !balancer::ingress(new).contains(address))
                }
            };
            if frees_address {
                queue.add_each(&waiting.get(""));
            }
        });
    }
    let (services, reserved) = (setup.caches.services.clone(), Mutex::new(ReservedIps::new()));
    from_plan_fn(work, 1, move |key, now| {
        let service = services.get(key)?;
        let mut plan = Plan::default();
        // Skip Services without a load balancer, because listing all Services for each would take quadratic time.
        if !pool.is_empty() && (balancer::is_managed(&service) || !balancer::ingress(&service).is_empty()) {
            let observed = ObservedState { service: &service, services: &services.list(), pool: &pool };
            plan = balancer::plan(&observed, &mut reserved.lock());
        } else if pending::is_unclaimed(&service) {
            plan = pending::plan(&service, &services.list(), now);
        }
        // Plan one write at most, because a second would conflict. The first one queues the Service again.
        if plan.ops.is_empty() {
            plan.ops.extend(finalizer::update(&service, &pool).or_else(|| external::reset_count(&service)));
        }
        Some(plan)
    })
}

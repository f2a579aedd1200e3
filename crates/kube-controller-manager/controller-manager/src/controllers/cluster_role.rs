//! Queues all aggregated ClusterRoles when any ClusterRole changes.

use client::Key;
use controllers::cluster_role;

use super::{Built, Setup, from_plan_fn};

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("ClusterRoleAggregator");
    let (roles, queue) = (setup.caches.cluster_roles.clone(), work.clone());
    setup.informers.cluster_roles.on_change(move |_| {
        let aggregated = roles.list().into_iter().filter(|role| role.aggregation_rule.is_some());
        aggregated.for_each(|role| queue.add(Key::of(role.as_ref())));
    });
    let roles = setup.caches.cluster_roles.clone();
    from_plan_fn(work, 1, move |key, _now| Some(cluster_role::plan(&*roles.get(key)?, &roles.list())))
}

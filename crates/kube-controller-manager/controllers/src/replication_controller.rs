//! ReplicationController: like a ReplicaSet, but with an equality selector that defaults to its template's labels.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Pod, ReplicationController, ReplicationControllerCondition, ReplicationControllerStatus,
};

use crate::controller_ref::claim;
use crate::meta::{Meta, nonzero, time};
use crate::plan::{Failure, Op, Plan};
use crate::pods::await_availability;
use crate::replicas::{Counts, ReplicaSpec, claimable_pods};
use crate::selector;

const REPLICA_FAILURE: &str = "ReplicaFailure";

pub struct ObservedState<'a> {
    pub controller: &'a ReplicationController,
    /// The pods that the ReplicationController owns, and the orphans in its namespace.
    pub pods: &'a [Arc<Pod>],
    pub failure: Option<&'a Failure>,
}

pub fn plan(observed: &ObservedState, now: jiff::Timestamp) -> Plan {
    let mut plan = Plan::default();
    let (controller, Some(spec)) = (observed.controller, &observed.controller.spec) else { return plan };
    let (empty, none) = (Default::default(), Default::default());
    let set = ReplicaSpec {
        owner: controller,
        replicas: spec.replicas.unwrap_or(1),
        min_ready_seconds: spec.min_ready_seconds.unwrap_or_default(),
        template: spec.template.as_ref().unwrap_or(&empty),
    };
    let wanted = spec.selector.as_ref().unwrap_or(&none);
    let matches = |labels: Option<&selector::Labels>| !wanted.is_empty() && selector::contains(labels, wanted);
    let claimed = claim(controller, &claimable_pods(observed.pods), matches);
    plan.ops.extend(claimed.ops);
    let status = status(controller, &set.count(&claimed.owned, now), observed.failure, now);
    if controller.status.as_ref() != Some(&status) {
        plan.push(
            Op::update_status(&ReplicationController { status: Some(status), ..controller.clone() })
                .tolerate_conflict()
                .tolerate_denial(),
        );
    }
    if !controller.deleting() {
        if !set.requeue_if_backing_off(observed.pods, &claimed.owned, now, &mut plan) {
            set.scale(&claimed.owned, &claimed.owned, now, &mut plan);
        }
        await_availability(&claimed.owned, set.min_ready_seconds, now, &mut plan);
    }
    plan
}

fn status(
    controller: &ReplicationController,
    counts: &Counts,
    failure: Option<&Failure>,
    now: jiff::Timestamp,
) -> ReplicationControllerStatus {
    let mut conditions = controller.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let known = conditions.iter().any(|condition| {
        condition.type_ == REPLICA_FAILURE && failure.is_some_and(|f| condition.reason.as_deref() == Some(f.reason))
    });
    if !known {
        conditions.retain(|condition| condition.type_ != REPLICA_FAILURE);
        conditions.extend(failure.map(|failure| ReplicationControllerCondition {
            type_: REPLICA_FAILURE.into(),
            status: "True".into(),
            reason: Some(failure.reason.into()),
            message: Some(failure.message.clone()),
            last_transition_time: Some(time(now)),
        }));
    }
    ReplicationControllerStatus {
        replicas: counts.replicas,
        fully_labeled_replicas: nonzero(counts.fully_labeled),
        ready_replicas: nonzero(counts.ready),
        available_replicas: nonzero(counts.available),
        observed_generation: controller.meta().generation,
        conditions: (!conditions.is_empty()).then_some(conditions),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, object, pod, writes};

    #[test]
    fn pods_are_created_up_to_the_replica_count() {
        let run = |replicas: i32, labels: Value, failure: Option<&Failure>| {
            let template = json!({"metadata": {"labels": {"app": "a"}}});
            let controller = object(json!({"metadata": {"name": "r", "namespace": "ns", "uid": "u"},
                "spec": {"replicas": replicas, "selector": {"app": "a"}, "template": template}}));
            plan(
                &ObservedState { controller: &controller, pods: &[pod("p", "u", labels, "Running", true)], failure },
                at(0),
            )
        };
        let check = |replicas, app: &str, expected: &[&str]| {
            assert_eq!(writes(&run(replicas, json!({"app": app}), None)), expected)
        };
        check(1, "a", &[]);
        check(2, "a", &["create pods/r-"]);
        check(0, "a", &["delete pods/p"]);
        check(1, "b", &["patch pods/p", "create pods/r-"]);
        let failure = Failure { reason: "FailedCreate", message: "quota".into() };
        let said = crate::testing::status(&run(2, json!({"app": "a"}), Some(&failure))).expect("written");
        assert_eq!((&said["readyReplicas"], &said["conditions"][0]["reason"]), (&json!(1), &json!("FailedCreate")));
    }
}

//! ReplicaSet: keeps the wanted number of pods that match its selector.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use k8s_openapi::api::core::v1::Pod;

use crate::controller_ref::claim;
use crate::meta::{Meta, nonzero, time};
use crate::plan::{Failure, Op, Plan};
use crate::pods::await_availability;
use crate::replicas::{Counts, ReplicaSpec, claimable_pods};
use crate::selector;

const REPLICA_FAILURE: &str = "ReplicaFailure";

pub struct ObservedState<'a> {
    pub set: &'a ReplicaSet,
    /// The pods that the ReplicaSet owns, and the orphans in its namespace.
    pub pods: &'a [Arc<Pod>],
    /// Pods of all sets that share this set's controller, this one's included.
    pub related: &'a [Arc<Pod>],
    pub failure: Option<&'a Failure>,
}

pub fn plan(observed: &ObservedState, now: jiff::Timestamp) -> Plan {
    let mut plan = Plan::default();
    let (set, spec) = (observed.set, &observed.set.spec);
    let empty = Default::default();
    let replicas = ReplicaSpec {
        owner: set,
        replicas: spec.replicas.unwrap_or(1),
        min_ready_seconds: spec.min_ready_seconds.unwrap_or_default(),
        template: spec.template.as_ref().unwrap_or(&empty),
    };
    let claimed = claim(set, &claimable_pods(observed.pods), |labels| selector::matches(&spec.selector, labels));
    plan.ops.extend(claimed.ops);
    let counts = replicas.count(&claimed.owned, now);
    let status = status(set, &counts, observed.failure, now);
    if set.status.as_ref() != Some(&status) {
        plan.push(
            Op::update_status(&ReplicaSet { status: Some(status), ..set.clone() })
                .tolerate_conflict()
                .tolerate_denial(),
        );
    }
    if !set.deleting() {
        if !replicas.requeue_if_backing_off(observed.pods, &claimed.owned, now, &mut plan) {
            replicas.scale(&claimed.owned, observed.related, now, &mut plan);
        }
        await_availability(&claimed.owned, replicas.min_ready_seconds, now, &mut plan);
    }
    plan
}

fn status(set: &ReplicaSet, counts: &Counts, failure: Option<&Failure>, now: jiff::Timestamp) -> ReplicaSetStatus {
    let old = set.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    ReplicaSetStatus {
        replicas: counts.replicas,
        fully_labeled_replicas: nonzero(counts.fully_labeled),
        ready_replicas: nonzero(counts.ready),
        available_replicas: nonzero(counts.available),
        terminating_replicas: Some(counts.terminating),
        observed_generation: set.meta().generation,
        conditions: conditions(old, failure, now),
    }
}

fn conditions(
    mut conditions: Vec<ReplicaSetCondition>,
    failure: Option<&Failure>,
    now: jiff::Timestamp,
) -> Option<Vec<ReplicaSetCondition>> {
    let known = conditions.iter().any(|condition| {
        condition.type_.as_deref() == Some(REPLICA_FAILURE)
            && failure.is_some_and(|f| condition.reason.as_deref() == Some(f.reason))
    });
    if !known {
        conditions.retain(|condition| condition.type_.as_deref() != Some(REPLICA_FAILURE));
        conditions.extend(failure.map(|failure| ReplicaSetCondition {
            type_: Some(REPLICA_FAILURE.into()),
            status: Some("True".into()),
            reason: Some(failure.reason.into()),
            message: Some(failure.message.clone()),
            last_transition_time: Some(time(now)),
        }));
    }
    (!conditions.is_empty()).then_some(conditions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication_controller;
    use crate::testing::{at, event_lines, object, status, writes};
    use crate::testing::{rejected, workload};
    use jiff::Timestamp;
    use serde_json::{Value, json};

    fn set(replicas: i32) -> ReplicaSet {
        object(json!({
            "metadata": {"name": "rs", "namespace": "ns", "uid": "u", "generation": 3},
            "spec": {"replicas": replicas, "selector": {"matchLabels": {"a": "b"}},
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}},
        }))
    }

    fn pod(name: &str, phase: &str, ready: bool) -> Arc<Pod> {
        crate::testing::pod(name, "u", json!({"a": "b"}), phase, ready)
    }

    fn edited(pod: &Arc<Pod>, edit: impl FnOnce(&mut Pod)) -> Arc<Pod> {
        let mut pod = (**pod).clone();
        edit(&mut pod);
        Arc::new(pod)
    }

    fn run(set: &ReplicaSet, pods: &[Arc<Pod>], failure: Option<&Failure>) -> Plan {
        plan(&ObservedState { set, pods, related: pods, failure }, at(1000))
    }

    fn check(replicas: i32, pods: &[Arc<Pod>], expected: &[&str]) {
        assert_eq!(writes(&run(&set(replicas), pods, None)), expected);
    }

    #[test]
    fn counts_up_and_down() {
        let good = pod("good", "Running", true);
        check(2, &[], &["create pods/rs-", "create pods/rs-"]);
        check(2, std::slice::from_ref(&good), &["create pods/rs-"]);
        check(1, std::slice::from_ref(&good), &[]);
        // Ended pods do not count, and are not deleted either.
        check(1, &[pod("ended", "Failed", false)], &["create pods/rs-"]);
        check(0, &[good], &["delete pods/good"]);
    }

    #[test]
    fn pods_are_deleted_in_ranking_order() {
        let good = pod("good", "Running", true);
        let unready = pod("unready", "Running", false);
        let pending = pod("pending", "Pending", false);
        let cheap = edited(&pod("cheap", "Running", true), |pod| {
            let cost = ("controller.kubernetes.io/pod-deletion-cost".to_owned(), "-1".to_owned());
            pod.metadata.annotations = Some([cost].into());
        });
        let homeless = edited(&pending, |pod| {
            pod.metadata.name = Some("homeless".into());
            pod.spec.get_or_insert_default().node_name = None;
        });
        let all = [good, cheap, unready, pending, homeless];
        let order = ["delete pods/homeless", "delete pods/pending", "delete pods/unready", "delete pods/cheap"];
        check(1, &all, &order);
    }

    #[test]
    fn crowded_nodes_lose_one_first() {
        let on = |name: &str, node: &str| {
            edited(&pod(name, "Running", true), |pod| {
                pod.spec.get_or_insert_default().node_name = Some(node.into());
            })
        };
        check(2, &[on("a", "n1"), on("b", "n2"), on("c", "n2")], &["delete pods/b"]);
    }

    #[test]
    fn adopts_and_releases() {
        let orphan = edited(&pod("orphan", "Running", true), |pod| pod.metadata.owner_references = None);
        check(1, &[orphan], &["patch pods/orphan"]);
        let stray = edited(&pod("stray", "Running", true), |pod| pod.metadata.labels = None);
        check(1, &[stray], &["patch pods/stray", "create pods/rs-"]);
        let other = crate::testing::pod("other", "somebody", json!({"a": "b"}), "Running", true);
        check(0, &[other], &[]);
    }

    #[test]
    fn status_and_failure() {
        let failure = Failure { reason: "FailedCreate", message: "quota".into() };
        let plan = run(&set(2), &[pod("a", "Running", true)], Some(&failure));
        let status: Value = status(&plan).expect("written");
        assert_eq!(status["replicas"], 1);
        assert_eq!((&status["readyReplicas"], &status["availableReplicas"]), (&json!(1), &json!(1)));
        assert_eq!((&status["observedGeneration"], &status["terminatingReplicas"]), (&json!(3), &json!(0)));
        assert_eq!(status["conditions"][0]["reason"], "FailedCreate");
        assert_eq!(event_lines(&plan), ["SuccessfulCreate: Created pod: {name}"]);
    }

    #[test]
    fn waits_for_availability() {
        let mut set = set(1);
        set.spec.min_ready_seconds = Some(1010);
        let plan = run(&set, &[pod("a", "Running", true)], None);
        assert_eq!(plan.requeue_after.map(|after| after.as_secs()), Some(10));
        assert!(status(&plan).expect("written")["availableReplicas"].is_null());
    }

    #[test]
    fn finished_pods_are_not_adopted() {
        check(0, &[edited(&pod("ended", "Succeeded", false), |pod| pod.metadata.owner_references = None)], &[]);
    }

    /// Rejects each pod at once for 200 s, and returns the seconds at which the controller created one.
    fn creations(plan: impl Fn(&[Arc<Pod>], Timestamp) -> Plan) -> Vec<i64> {
        let (mut seconds, mut now) = (Vec::new(), 0);
        while now < 200 && seconds.len() < 100 {
            let plan = plan(&Vec::from_iter(seconds.iter().copied().map(rejected)), at(now));
            if writes(&plan).is_empty() {
                now += i64::try_from(plan.requeue_after.expect("a retry").as_secs()).expect("small");
            } else {
                seconds.push(now);
            }
        }
        seconds
    }

    #[test]
    fn replica_sets_and_replication_controllers_back_off() {
        let (set, controller) = (&workload(json!({"matchLabels": {"a": "b"}})), &workload(json!({"a": "b"})));
        let expected = [0, 1, 3, 7, 15, 31, 63, 127, 191];
        let of_set = creations(|pods, now| plan(&ObservedState { set, pods, related: pods, failure: None }, now));
        assert_eq!(of_set, expected);
        let of_controller = creations(|pods, now| {
            replication_controller::plan(
                &replication_controller::ObservedState { controller, pods, failure: None },
                now,
            )
        });
        assert_eq!(of_controller, expected);
    }
}

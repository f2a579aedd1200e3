//! Evicts pods from nodes with NoExecute taints, at once or when their toleration expires.

use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};

use crate::meta::{Meta, after_seconds};
use crate::metrics::{TAINT_DELAY, TAINT_DELETIONS};
use crate::node_match::tolerates;
use crate::plan::{Op, Plan, normal, reference};
use crate::pods;

/// The start and end of each pod's toleration period, by UID. The caller keeps it between syncs.
pub type TolerationPeriods = HashMap<String, (Timestamp, Timestamp)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TolerationLimit {
    Forever,
    Expired,
    ForSeconds(i64),
}

pub fn plan(node: &Node, pods: &[Arc<Pod>], waiting: &mut TolerationPeriods, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let taints: Vec<&Taint> = node
        .spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten())
        .filter(|taint| taint.effect == "NoExecute")
        .collect();
    let tainted = taints.iter().map(|taint| taint.time_added.as_ref().map_or(now, |time| time.0)).max();
    for pod in pods.iter().filter(|pod| !pod.deleting()) {
        match tolerance_of(pod, &taints) {
            TolerationLimit::Forever => {
                if waiting.remove(pod.uid()).is_some() {
                    let message = format!("Cancelling deletion of Pod {}/{}", pod.namespace(), pod.name());
                    plan.events.push(normal(&reference(pod.as_ref()), "TaintManagerEviction", message));
                }
            }
            TolerationLimit::Expired => evict(pod, tainted.map_or(now, |at| at.max(pod.created())), now, &mut plan),
            TolerationLimit::ForSeconds(seconds) => {
                let at = eviction_time(waiting, pod, seconds, now);
                if at <= now { evict(pod, at, now, &mut plan) } else { plan.requeue_at(at, now) }
            }
        }
    }
    plan.all_independent()
}

/// Returns when a pod is evicted. A later taint with a shorter toleration gets its full period from now, but does not
/// extend the existing deadline.
fn eviction_time(waiting: &mut TolerationPeriods, pod: &Pod, seconds: i64, now: Timestamp) -> Timestamp {
    let (began, ends) = waiting.entry(pod.uid().to_owned()).or_insert((now, now));
    *ends = after_seconds(*began, seconds).max(after_seconds(now, seconds).min(*ends));
    *ends
}

fn tolerance_of(pod: &Pod, taints: &[&Taint]) -> TolerationLimit {
    if taints.is_empty() {
        return TolerationLimit::Forever;
    }
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    if taints.iter().any(|taint| !tolerations.iter().any(|toleration| tolerates(toleration, taint))) {
        return TolerationLimit::Expired;
    }
    let used = taints.iter().filter_map(|taint| tolerations.iter().find(|toleration| tolerates(toleration, taint)));
    match used.filter_map(|toleration| toleration.toleration_seconds).min() {
        None => TolerationLimit::Forever,
        Some(seconds) if seconds <= 0 => TolerationLimit::Expired,
        Some(seconds) => TolerationLimit::ForSeconds(seconds),
    }
}

fn evict(pod: &Pod, due: Timestamp, now: Timestamp, plan: &mut Plan) {
    let message = format!("Marking for deletion Pod {}/{}", pod.namespace(), pod.name());
    plan.events.push(normal(&reference(pod), "TaintManagerEviction", message));
    if !pods::is_terminal(pod) {
        let message = "Taint manager: deleting due to NoExecute taint";
        plan.push(pods::set_disruption_target(pod, "DeletionByTaintManager", message, now));
    }
    plan.push(Op::delete(pod).with_samples([TAINT_DELETIONS.of(1), TAINT_DELAY.elapsed(due, now)]));
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Toleration;

    fn check(tolerations: &[(&str, Option<i64>)], taints: &[&str], expected: TolerationLimit) {
        let mut pod = Pod::default();
        let convert = |(key, seconds): &(&str, Option<i64>)| Toleration {
            key: Some((*key).into()),
            operator: Some("Exists".into()),
            toleration_seconds: *seconds,
            ..Toleration::default()
        };
        pod.spec.get_or_insert_default().tolerations = Some(tolerations.iter().map(convert).collect());
        let taints: Vec<Taint> = taints
            .iter()
            .map(|key| Taint { key: (*key).into(), effect: "NoExecute".into(), value: None, time_added: None })
            .collect();
        assert_eq!(tolerance_of(&pod, &taints.iter().collect::<Vec<_>>()), expected);
    }

    #[test]
    fn the_shortest_toleration_counts() {
        check(&[], &[], TolerationLimit::Forever);
        check(&[], &["a"], TolerationLimit::Expired);
        check(&[("a", None)], &["a"], TolerationLimit::Forever);
        check(&[("a", None)], &["a", "b"], TolerationLimit::Expired);
        check(&[("a", Some(300)), ("b", Some(60))], &["a", "b"], TolerationLimit::ForSeconds(60));
        check(&[("a", Some(300)), ("b", Some(60))], &["a"], TolerationLimit::ForSeconds(300));
        check(&[("a", None), ("a", Some(1))], &["a"], TolerationLimit::Forever);
        check(&[("a", Some(0))], &["a"], TolerationLimit::Expired);
    }

    #[test]
    fn a_wait_runs_from_when_it_was_first_seen() {
        let at = |second| Timestamp::from_second(second).expect("in range");
        let mut node = Node::default();
        let taint = Taint { key: "a".into(), effect: "NoExecute".into(), value: None, time_added: None };
        node.spec.get_or_insert_default().taints = Some(vec![taint]);
        let mut pod = Pod::default();
        pod.metadata.uid = Some("u".into());
        pod.spec.get_or_insert_default().tolerations = Some(vec![Toleration {
            operator: Some("Exists".into()),
            toleration_seconds: Some(30),
            ..Toleration::default()
        }]);
        let pods = [Arc::new(pod)];
        let mut waiting = TolerationPeriods::new();
        assert!(plan(&node, &pods, &mut waiting, at(100)).ops.is_empty());
        assert!(plan(&node, &pods, &mut waiting, at(129)).ops.is_empty());
        assert!(plan(&node, &pods, &mut waiting, at(130)).ops.iter().any(Op::is_delete));
    }

    #[test]
    fn a_later_taint_is_tolerated_from_when_it_came() {
        let (mut waiting, at) = (TolerationPeriods::new(), crate::testing::at);
        for (now, seconds, ends) in [(0, 300, 300), (100, 60, 160), (150, 60, 160), (155, 300, 300), (290, 60, 300)] {
            assert_eq!(eviction_time(&mut waiting, &Pod::default(), seconds, at(now)), at(ends), "at {now}");
        }
    }
}

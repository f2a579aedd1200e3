//! A preemptor stops waiting for a node that will not free its room.

use super::*;

/// Fills the nodes, and preempts one pod, which then stays terminating. Returns that pod.
fn preempt(fixture: &mut Fixture, nodes: &[&str]) -> Arc<PodInfo> {
    nodes.iter().for_each(|node| fixture.pod(&on(&pod(node, 800, 1), node)));
    fixture.pod(&pod("high", 800, 9));
    let victim = PodInfo::clone(&fixture.report().victims[0]);
    let victim = Arc::new(PodInfo { terminating: true, preempted: true, grace_seconds: 30, ..victim });
    fixture.pod(&victim);
    assert!(fixture.step().is_none());
    victim
}

fn assert_preempts_elsewhere(fixture: &mut Fixture, victim: &PodInfo) {
    let other = if &*victim.node_name == "a" { "b" } else { "a" };
    let report = fixture.report();
    assert_eq!((report.nomination, &*report.victims[0].name), (Nomination::Set(other.into()), other));
}

#[test]
fn a_preemptor_leaves_a_node_that_it_can_no_longer_use() {
    let not_ready = json!({"taints": [{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]});
    for spec in [Some(not_ready), Some(json!({"unschedulable": true})), None] {
        let mut fixture = Fixture::new(&["a", "b"]);
        let victim = preempt(&mut fixture, &["a", "b"]);
        match spec {
            Some(spec) => fixture.node(&victim.node_name, spec),
            None => fixture.core.node_deleted(&victim.node_name, fixture.now),
        }
        assert_preempts_elsewhere(&mut fixture, &victim);
    }
}

#[test]
fn a_preemptor_leaves_a_victim_that_outlasts_its_grace_period_by_a_minute() {
    let mut fixture = Fixture::new(&["a", "b"]);
    let victim = preempt(&mut fixture, &["a", "b"]);
    fixture.now += 89 * SECOND;
    fixture.pod(&victim);
    assert!(fixture.step().is_none());
    fixture.now += SECOND;
    assert_eq!(fixture.core.next_wakeup(), Some(fixture.now));
    assert_preempts_elsewhere(&mut fixture, &victim);
}

#[test]
fn a_preemptor_with_no_other_node_keeps_its_nomination() {
    let mut fixture = Fixture::new(&["a"]);
    let victim = preempt(&mut fixture, &["a"]);
    fixture.now += 90 * SECOND;
    assert_eq!(fixture.report().nomination, Nomination::Keep);
    fixture.core.pod_deleted(&victim, fixture.now);
    assert_eq!((&*fixture.binding().pod.name, fixture.core.next_wakeup()), ("high", None));
}

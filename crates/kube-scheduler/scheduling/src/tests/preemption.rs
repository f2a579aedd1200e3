//! Victim and node selection by DefaultPreemption, with the default profile.

use std::sync::Arc;

use features::{Features, Version};
use jiff::Timestamp;
use serde_json::json;

use crate::node::NodeInfo;
use crate::plugins::testing::cluster;
use crate::pod::PodInfo;
use crate::post_filter::Nomination;
use crate::profile::{Profile, ProfileConfig};
use crate::schedule::{Outcome, schedule};
use crate::snapshot::{PdbInfo, Snapshot};
use crate::testing::{node, pod, sized};

fn one_core(name: &str) -> NodeInfo {
    node(name, json!({"status": {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "10"}}}))
}

/// The node and the victims' names, or the message.
fn check(snapshot: &Snapshot, pod: &PodInfo, expected: Result<(&str, &[&str]), &str>) {
    for seed in 0..4 {
        let outcome = schedule(&Profile::default(), snapshot, pod, seed).outcome;
        let Outcome::Unfit(_, post) = &outcome else { panic!("it fits: {outcome:?}") };
        let names: Vec<&str> = post.victims.iter().map(|v| &*v.name).collect();
        match (&post.nomination, expected) {
            (Nomination::Set(node), Ok(expected)) => assert_eq!((&**node, &names[..]), expected),
            (_, expected) => assert_eq!(outcome.message().as_deref(), expected.err()),
        }
    }
}

#[test]
fn the_lowest_priority_goes_first() {
    let pods = [("a", sized("low", 400, 1)), ("a", sized("mid", 400, 5)), ("b", sized("high", 900, 8))];
    let snapshot = cluster([one_core("a"), one_core("b")], pods);
    check(&snapshot, &sized("p", 600, 9), Ok(("a", &["low"])));
    check(&snapshot, &sized("p", 1000, 9), Ok(("a", &["mid", "low"])));
}

#[test]
fn messages() {
    let snapshot = cluster([one_core("a"), one_core("b")], [("a", sized("x", 900, 5)), ("b", sized("y", 900, 5))]);
    let short = "0/2 nodes are available: 2 Insufficient cpu.";
    let found_none = "preemption: 0/2 nodes are available: 2 No preemption victims found for incoming pod.";
    check(&snapshot, &sized("p", 500, 5), Err(&format!("{short} {found_none}")));
    let unhelpful = "preemption: 0/2 nodes are available: 2 Preemption is not helpful for scheduling.";
    check(&snapshot, &sized("p", 2000, 9), Err(&format!("{short} {unhelpful}")));
    let never = PodInfo { never_preempts: true, ..sized("p", 500, 9) };
    check(&snapshot, &never, Err(&format!("{short} preemption: not eligible due to preemptionPolicy=Never.")));
}

#[test]
fn the_message_names_the_nominated_node_from_1_37() {
    let snapshot = cluster([one_core("a")], [("a", sized("x", 900, 5))]);
    let message = |version| {
        let profile = Profile::with_features(&ProfileConfig::default(), Features::of(version)).expect("the defaults");
        schedule(&profile, &snapshot, &sized("p", 500, 9), 0).outcome.message_for(&profile).expect("a failure")
    };
    let short = "0/1 nodes are available: 1 Insufficient cpu.";
    let found = "preemption: found a potential placement for pod on node a, preempting 1 victims";
    assert_eq!([Version::V1_36, Version::V1_37].map(message), [short.to_owned(), format!("{short} {found}")]);
}

#[test]
fn a_pod_waits_for_its_victims_to_leave() {
    let victim = PodInfo { terminating: true, preempted: true, ..sized("x", 900, 1) };
    let snapshot = cluster([one_core("a")], [("a", victim)]);
    let waiting = PodInfo { nominated_node: "a".into(), ..sized("p", 500, 9) };
    let text = "0/1 nodes are available: 1 Insufficient cpu. \
                preemption: not eligible due to a terminating pod on the nominated node.";
    check(&snapshot, &waiting, Err(text));
}

#[test]
fn budgets_are_respected_while_there_is_a_choice() {
    let labelled = |name: &str, app: &str| {
        let requests = json!({"requests": {"cpu": "900m"}});
        let object = json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"resources": requests}]}});
        pod(name, object)
    };
    let pods = [("a", labelled("guarded", "db")), ("b", PodInfo { priority: 3, ..labelled("free", "web") })];
    let mut snapshot = cluster([one_core("a"), one_core("b")], pods);
    check(&snapshot, &sized("p", 500, 9), Ok(("a", &["guarded"])));
    let selector = crate::selector::Selector::equal_to([("app", "db")]);
    let budget = PdbInfo { selector, allowed: 0, disrupted: Box::new([]) };
    snapshot.budgets_mut().insert(("default".into(), "db".into()), budget);
    check(&snapshot, &sized("p", 500, 9), Ok(("b", &["free"])));
}

#[test]
fn anti_affinity_is_resolved_by_evicting_the_neighbour() {
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "x"}}});
    let far = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let spec = json!({"priority": 9, "affinity": far});
    let neighbour = pod("n", json!({"metadata": {"labels": {"app": "x"}}}));
    let snapshot = cluster([one_core("a")], [("a", neighbour), ("a", sized("other", 100, 0))]);
    check(&snapshot, &pod("p", json!({"spec": spec})), Ok(("a", &["n"])));
}

#[test]
fn room_made_for_one_pod_is_not_taken_by_another_of_lower_priority() {
    let mut snapshot = cluster([one_core("a")], []);
    snapshot.nominate("a", Arc::new(sized("first", 800, 9)));
    check(
        &snapshot,
        &sized("p", 500, 5),
        Err("0/1 nodes are available: 1 Insufficient cpu. \
             preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod."),
    );
    let outcome = schedule(&Profile::default(), &snapshot, &sized("p", 500, 10), 0).outcome;
    assert!(matches!(outcome, Outcome::Bind(_)), "{outcome:?}");
}

#[test]
fn among_equal_victims_an_unstarted_pod_is_evicted() {
    let running = PodInfo { started: Some(Timestamp::UNIX_EPOCH), ..sized("running", 900, 1) };
    let snapshot = cluster([one_core("a"), one_core("b")], [("a", running), ("b", sized("new", 900, 1))]);
    check(&snapshot, &sized("p", 500, 9), Ok(("b", &["new"])));
}

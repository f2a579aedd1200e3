//! Compares the rules from a node's limited watches with the rules from all pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::selector::Selector;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use netpolicy::handover::{GRACE, PeerSyncTransition, STARTUP_GRACE};
use netpolicy::plan::{Direction, NodePolicyRules, plan};
use netpolicy::pods::Pods;
use netpolicy::rule::{Protocol, Rule};
use netpolicy::scope::Scope;
use netpolicy::watches::{MAX_WATCHES, PodCidrs, WATCH_ALL_HOLD_TIME, WatchPlan, WatchPlanner, mark_reused_addresses};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::tests::{object, pod, with};

/// A cluster, and the watches of its node `0`. Node N has 10.0.N.0/24.
struct World {
    nodes: Vec<String>,
    namespaces: Vec<Arc<Namespace>>,
    pods: Vec<Arc<Pod>>,
    policies: Vec<Arc<NetworkPolicy>>,
    planner: WatchPlanner,
    handover: PeerSyncTransition,
    synced: BTreeSet<Scope>,
    now: Duration,
}

impl World {
    /// Has `size` nodes and namespaces, and one local pod, `0/db`. All nodes block reused addresses.
    fn new(size: usize) -> Self {
        let app = |n: usize| if n < 2 { "a" } else { "b" };
        let namespace = |n: usize| object(json!({"metadata": {"name": n.to_string(), "labels": {"app": app(n)}}}));
        let mut planner = WatchPlanner::new("0");
        planner.set_blocking_nodes((0..size).map(|n| n.to_string()).collect());
        Self {
            nodes: (0..size).map(|n| n.to_string()).collect(),
            namespaces: (0..size).map(namespace).collect(),
            pods: vec![object(pod("0", "db", "0", &["10.0.0.200"], 80))],
            policies: Vec::new(),
            planner,
            handover: PeerSyncTransition::default(),
            synced: BTreeSet::new(),
            now: Duration::ZERO,
        }
    }

    fn allow(&mut self, peer: Value) {
        self.policies = vec![policy(0, 0, json!({"ingress": [{"from": [peer]}]}))];
    }

    /// Selects as the API server does, from the text of the selectors.
    fn list(&self, scope: &Scope) -> Vec<Arc<Pod>> {
        let labels = Selector::parse(&scope.label_selector().unwrap_or_default()).expect("a valid selector");
        let selected = self.pods.iter().filter(|pod| {
            let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
            scope.namespace().is_none_or(|it| pod.metadata.namespace.as_deref() == Some(it))
                && scope.field_selector().is_none_or(|it| it.strip_prefix("spec.nodeName=") == node)
                && labels.matches_opt(pod.metadata.labels.as_ref())
        });
        selected.cloned().collect()
    }

    fn rules(&self, pods: &[Arc<Pod>]) -> NodePolicyRules {
        plan("0", &self.policies, &Pods::new(pods, &self.namespaces), &Pods::new(&[], &[]))
    }

    /// Plans once. Then each new watch syncs if `syncs` returns true.
    fn step(&mut self, mut syncs: impl FnMut() -> bool) -> WatchPlan {
        let cidr = |node: &str| vec![format!("10.0.{node}.0/24").parse().expect("a CIDR")];
        let cidrs = PodCidrs::from_iter(self.nodes.iter().map(|node| (node.as_str(), cidr(node))));
        let synced = BTreeMap::from_iter(self.synced.iter().map(|scope| (scope.clone(), self.list(scope))));
        let own = self.list(&Scope::of_node("0"));
        let decision = self.planner.plan_watches(&self.policies, &self.namespaces, &cidrs, &own, &synced, self.now);
        assert!(decision.watches.len() <= MAX_WATCHES + 1);
        self.synced = decision.watches.iter().filter(|scope| synced.contains_key(scope) || syncs()).cloned().collect();
        decision
    }

    /// Like `step`, and returns the plan to enforce.
    fn enforce(&mut self, syncs: impl FnMut() -> bool) -> Option<NodePolicyRules> {
        let decision = self.step(syncs);
        let latest = self.rules(&decision.pods);
        self.handover.choose_plan(latest, &self.policies, &self.namespaces, &decision)
    }

    /// Lets all watches sync, and asserts that exactly the rules from all pods are then enforced.
    fn enforce_settled(&mut self) -> NodePolicyRules {
        self.settle();
        let full = self.rules(&self.pods);
        assert_eq!(self.enforce(|| true).as_ref(), Some(&full));
        full
    }

    /// Returns which of the `peers` can reach a port of `0/db` while no new watch syncs.
    fn reach_db<const N: usize>(&mut self, peers: [&str; N], port: u16) -> [bool; N] {
        let plan = self.enforce(|| false).expect("a plan");
        peers.map(|peer| allows(&plan, Direction::Ingress, [10, 0, 0, 200].into(), peer.parse().expect("an IP"), port))
    }

    /// Lets all watches sync, and returns them as text.
    fn settle(&mut self) -> Vec<String> {
        let [.., last] = [(); 4].map(|()| self.step(|| true));
        assert!(last.is_complete);
        assert_eq!(self.rules(&last.pods), self.rules(&self.pods));
        let selector = |scope: &Scope| scope.label_selector().or(scope.field_selector()).unwrap_or_default();
        last.watches.iter().map(|scope| format!("{}/{}", scope.namespace().unwrap_or("*"), selector(scope))).collect()
    }

    /// Asserts that the rules are right although no new watch syncs.
    fn assert_right_during_outage(&mut self) {
        for decision in [(); 2].map(|()| self.step(|| false)) {
            assert_eq!(self.rules(&decision.pods), self.rules(&self.pods));
        }
    }
}

fn policy(namespace: usize, name: usize, spec: Value) -> Arc<NetworkPolicy> {
    object(json!({"metadata": {"namespace": namespace.to_string(), "name": name.to_string()}, "spec": spec}))
}

fn app(name: &str) -> Value {
    json!({"matchLabels": {"app": name}})
}

fn terminating(pod: Value) -> Value {
    with(pod, "metadata", "deletionTimestamp", json!("2026-01-01T00:00:00Z"))
}

fn pick<T: Clone>(rng: &mut StdRng, options: &[T]) -> T {
    options[rng.random_range(0..options.len())].clone()
}

fn random_selector(rng: &mut StdRng) -> Value {
    let (key, values) =
        (pick(rng, &["app", "tier"]), [(); 2].map(|()| pick(rng, &["a", "a", "b", "b", "c", "", "x)"])));
    match pick(rng, &["", "=", "=", "=", "In", "In", "NotIn", "Exists", "DoesNotExist"]) {
        "" => json!({}),
        "=" => json!({"matchLabels": {"app": values[0], key: values[1]}}),
        operator => json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]}),
    }
}

fn random_policy(rng: &mut StdRng, name: usize) -> Arc<NetworkPolicy> {
    let [ingress, egress] = ["from", "to"].map(|side| {
        let peers = Vec::from_iter((0..rng.random_range(0..4)).map(|_| match rng.random_range(0..8) {
            0 => json!({"ipBlock": {"cidr": "10.0.2.0/23"}}),
            1 => json!({"namespaceSelector": random_selector(rng)}),
            2..5 => json!({"namespaceSelector": random_selector(rng), "podSelector": random_selector(rng)}),
            _ => json!({"podSelector": random_selector(rng)}),
        }));
        json!([{side: peers, "ports": [{"port": pick(rng, &[json!(80), json!(81), json!("main")])}]}])
    });
    let types = pick(rng, &[json!([]), json!(["Ingress"]), json!(["Egress"])]);
    let spec = json!({"podSelector": random_selector(rng), "policyTypes": types, "ingress": ingress, "egress": egress});
    policy(rng.random_range(0..3), name, spec)
}

/// Returns a pod, and sometimes a previous owner of its address.
fn random_pods(rng: &mut StdRng, n: u16) -> Vec<Arc<Pod>> {
    let node = (n % 4).to_string();
    let [new, old] = ["new", "old"].map(|name| {
        let namespace = pick(rng, &["0", "0", "1", "1", "2", "6"]);
        let labels = json!({"app": pick(rng, &["a", "b", "c"]), "tier": pick(rng, &["a", "b", ""])});
        with(
            pod(namespace, &format!("{name}-{n}"), &node, &[&format!("10.0.{node}.{n}")], 80 + n),
            "metadata",
            "labels",
            labels,
        )
    });
    let new = with(new, "metadata", "creationTimestamp", json!("2026-01-01T00:00:00Z"));
    let pods = match rng.random_range(0..12) {
        // Another node would block this address, so the rules need not exclude it.
        0 if node == "0" => vec![new, terminating(old)],
        1 => vec![
            new,
            with(old, "status", "conditions", json!([{"type": "PodReadyToStartContainers", "status": "False"}])),
        ],
        2 => vec![new, with(old, "spec", "nodeName", json!("deleted"))],
        3 => vec![new, with(old, "status", "phase", json!("Failed"))],
        4 => vec![terminating(new)],
        5 => vec![with(new, "spec", "hostNetwork", json!(true))],
        _ => vec![new],
    };
    pods.into_iter().map(object).collect()
}

/// Asserts that two plans for the same policies isolate the same pods, and that `narrow` allows no more than `wide`.
fn assert_within(narrow: &NodePolicyRules, wide: &NodePolicyRules) {
    let watches = |plan: &NodePolicyRules| {
        Vec::from_iter(plan.iter().map(|(direction, filter)| (*direction, filter.pods.clone())))
    };
    assert_eq!(watches(narrow), watches(wide));
    let rules = |plan: &NodePolicyRules| {
        Vec::from_iter(plan.values().flat_map(|it| &it.policies).flat_map(|it| it.rules.clone()))
    };
    let named = |rule: &Rule| rule.ports.clone().unwrap_or_default().named;
    for (narrow, wide) in rules(narrow).iter().zip(&rules(wide)) {
        assert_eq!(narrow.peers.is_some(), wide.peers.is_some());
        let has_peers =
            narrow.peers.iter().flatten().all(|peer| wide.peers.iter().flatten().any(|it| it.contains(peer)));
        assert!(has_peers && named(narrow).is_subset(&named(wide)), "{narrow:?} exceeds {wide:?}");
    }
}

#[test]
fn rules_grow_to_those_from_all_pods_in_any_sync_order() {
    let mut limited = 0;
    for seed in 0..150 {
        println!("seed {seed}");
        let (rng, mut world) = (&mut StdRng::seed_from_u64(seed), World::new(7));
        world.pods.extend((0..32).flat_map(|n| random_pods(rng, n)));
        for _ in 0..4 {
            world.policies = (0..rng.random_range(1..4)).map(|name| random_policy(rng, name)).collect();
            let (full, mut previous) = (world.rules(&world.pods), None);
            for _ in 0..rng.random_range(1..6) {
                world.now += WATCH_ALL_HOLD_TIME / 2;
                let decision = world.step(|| rng.random_bool(0.5));
                let rules = world.rules(&decision.pods);
                assert_within(&rules, &full);
                assert_within(previous.as_ref().unwrap_or(&rules), &rules);
                assert!(!decision.is_complete || rules == full);
                limited +=
                    usize::from(decision.is_complete && world.synced.first().is_some_and(|it| *it != Scope::ALL));
                previous = Some(rules);
            }
        }
        world.settle();
    }
    assert!(limited > 20, "only {limited} plans had limited watches");
}

#[test]
fn only_peers_of_local_pods_are_watched() {
    for (peer, expected) in [
        (json!({"ipBlock": {"cidr": "10.0.0.0/8"}}), vec![]),
        (json!({"podSelector": app("web")}), vec!["0/app in (web)"]),
        (json!({"namespaceSelector": app("a")}), vec!["0/", "1/"]),
        (json!({"namespaceSelector": app("b"), "podSelector": app("web")}), vec!["*/app in (web)"]),
        (json!({"namespaceSelector": app("b")}), vec!["*/"]),
    ] {
        let mut world = World::new(100);
        world.allow(peer);
        world.policies.push(policy(1, 0, json!({"ingress": [{"from": [{"namespaceSelector": {}}]}]})));
        assert_eq!(world.settle(), expected);
    }
}

#[test]
fn a_peer_stays_allowed_until_its_address_is_reused() {
    let (mut world, web) = (World::new(2), pod("0", "web", "1", &["10.0.1.2"], 80));
    world.pods.push(object(web.clone()));
    world.allow(json!({"podSelector": {}}));
    world.settle();
    world.allow(json!({"podSelector": app("web")}));
    world.assert_right_during_outage();
    world.pods[1] = object(terminating(web));
    world.assert_right_during_outage();
    assert_eq!(world.settle(), ["*/spec.nodeName=1", "0/app in (web)"]);
    world.pods.push(object(pod("1", "other", "1", &["10.0.1.2"], 80)));
    world.assert_right_during_outage();
}

#[test]
fn too_many_watches_become_one_for_a_while() {
    let mut world = World::new(100);
    world.allow(json!({"podSelector": {}}));
    let peer = |n: usize| terminating(pod("0", &format!("web-{n}"), &n.to_string(), &[&format!("10.0.{n}.2")], 80));
    world.pods.extend((1..100).map(peer).map(object));
    assert_eq!(world.settle(), ["*/"]);
    world.pods.truncate(1);
    assert_eq!(world.settle(), ["*/"]);
    world.now += WATCH_ALL_HOLD_TIME;
    assert_eq!(world.settle(), ["0/"]);
}

fn allows(plan: &NodePolicyRules, direction: Direction, own: IpAddr, peer: IpAddr, port: u16) -> bool {
    let Some(filter) = plan.get(&direction) else { return true };
    let pod = filter.pods.iter().find(|pod| pod.ips.contains(&own)).expect("a local pod");
    let destination = if direction == Direction::Ingress { own } else { peer };
    let matches = |rule: &Rule| {
        rule.peers.as_ref().is_none_or(|peers| peers.iter().any(|network| network.contains(&peer)))
            && rule.ports.as_ref().is_none_or(|ports| ports.has((destination, Protocol::Tcp, port)))
    };
    pod.policies.is_empty() || pod.policies.iter().flat_map(|index| &filter.policies[*index].rules).any(matches)
}

#[test]
fn traffic_unaffected_by_a_policy_change_keeps_its_verdict_in_any_sync_order() {
    let peers = Vec::from_iter((0..12).map(|n| IpAddr::from([10, 0, n % 4, n])));
    let verdicts = |plan: &NodePolicyRules| {
        let flows = peers.iter().flat_map(|peer| [80, 81, 82, 83].map(|port| (*peer, port)));
        Vec::from_iter(flows.flat_map(|(peer, port)| {
            [Direction::Egress, Direction::Ingress].map(|direction| allows(plan, direction, peers[0], peer, port))
        }))
    };
    for seed in 0..200 {
        let (rng, mut world) = (&mut StdRng::seed_from_u64(seed), World::new(7));
        world.pods.extend((0..).zip(&peers).map(|(n, ip): (u16, _)| {
            let name = format!("{}-{n}", pick(rng, &["a", "b"]));
            object(pod(&(n % 3).to_string(), &name, &(n % 4).to_string(), &[&ip.to_string()], 80 + n % 3))
        }));
        for _ in 0..3 {
            world.now += WATCH_ALL_HOLD_TIME;
            let before = verdicts(&world.enforce_settled());
            world.policies = (0..4).map(|name| random_policy(rng, name)).collect();
            let after = verdicts(&world.rules(&world.pods));
            for _ in 0..3 {
                let now = verdicts(&world.enforce(|| rng.random_bool(0.3)).expect("a plan"));
                assert!((0..now.len()).all(|n| now[n] == before[n] || now[n] == after[n]), "seed {seed}");
            }
        }
    }
}

#[test]
fn a_slow_list_delays_no_revocation_of_a_peer() {
    let (mut world, peers) = (World::new(2), ["10.0.1.2", "10.0.1.3", "10.0.1.4"]);
    let names = ["web-1", "web-2", "api"].into_iter().zip(peers);
    world.pods.extend(names.map(|(name, ip)| object(pod("0", name, "1", &[ip], 80))));
    world.allow(json!({"podSelector": app("web")}));
    assert_eq!(world.enforce(|| false), None, "the table of the last process stays");
    world.enforce_settled();
    world.allow(json!({"podSelector": {}}));
    assert_eq!(world.reach_db(peers, 80), [true, true, false]);
    world.pods.remove(1);
    assert_eq!(world.reach_db(peers, 80), [false, true, false]);
    world.allow(json!({"podSelector": app("api")}));
    assert_eq!(world.reach_db(peers, 80), [false; 3]);
    world.settle();
    assert_eq!(world.reach_db(peers, 80), [false, false, true]);
}

#[test]
fn a_slow_list_cuts_only_what_a_new_policy_cannot_allow() {
    let (mut world, peers) = (World::new(2), ["10.0.1.2", "10.0.0.3", "192.0.2.1"]);
    world.pods.extend([pod("0", "web", "1", &peers[..1], 80), pod("0", "api", "0", &peers[1..2], 80)].map(object));
    world.handover.unrestricted_plan();
    let on_port = |port: u16| {
        vec![policy(0, 0, json!({"ingress": [{"from": [{"podSelector": app("web")}], "ports": [{"port": port}]}]}))]
    };
    world.policies = on_port(80);
    for _ in 0..3 {
        assert_eq!(world.reach_db(peers, 80), [true, false, false]);
        assert_eq!(world.reach_db(peers, 81), [false; 3]);
    }
    world.policies = on_port(81);
    assert_eq!([80, 81].map(|port| world.reach_db(peers, port)), [[false; 3]; 2]);
    world.enforce_settled();
}

#[test]
fn unlisted_pods_are_denied_after_a_grace_period_that_changes_do_not_extend() {
    let (mut world, peers) = (World::new(2), ["10.0.1.2", "10.0.1.3"]);
    world.pods.extend([pod("0", "web", "1", &peers[..1], 80), pod("0", "api", "1", &peers[1..], 80)].map(object));
    let ingress = |rule: Value| vec![policy(0, 0, json!({"ingress": [rule]}))];
    for open in [vec![], ingress(json!({})), ingress(json!({"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}))] {
        world.policies = open;
        world.enforce_settled();
        let deadline = world.now + GRACE;
        for (name, is_open) in [("a", true), ("b", true), ("c", false), ("web", false)] {
            world.allow(json!({"podSelector": app(name)}));
            assert_eq!(world.reach_db(peers, 80), [is_open; 2], "{name}");
            assert_eq!(world.handover.deadline(), is_open.then_some(deadline));
            world.now += GRACE / 2;
        }
        world.settle();
        assert_eq!(world.reach_db(peers, 80), [true, false]);
    }
}

#[test]
fn the_table_of_the_last_process_is_replaced_even_if_peers_are_never_listed() {
    let mut world = World::new(2);
    for name in ["web", "api"] {
        world.allow(json!({"podSelector": app(name)}));
        assert_eq!(world.enforce(|| false), None);
        assert_eq!(world.handover.deadline(), Some(STARTUP_GRACE));
        world.now += STARTUP_GRACE / 2;
    }
    assert_eq!(world.reach_db(["10.0.1.2"], 80), [false]);
}

fn without_sandbox(pod: Value) -> Value {
    with(pod, "status", "conditions", json!([{"type": "PodReadyToStartContainers", "status": "False"}]))
}

#[test]
fn a_reused_address_is_blocked_on_its_node_or_denied_by_others_without_a_new_list() {
    let changes: [fn(Value) -> Value; 4] =
        [std::convert::identity, terminating, without_sandbox, |pod| with(pod, "spec", "nodeName", json!("deleted"))];
    for (change, is_blocked) in changes.into_iter().zip([true, true, false, false]) {
        let (mut world, web) = (World::new(2), pod("0", "web", "1", &["10.0.1.2"], 80));
        world.pods.push(object(web.clone()));
        world.allow(json!({"podSelector": app("web")}));
        world.enforce_settled();
        world.pods[1] = object(change(web));
        world.pods.push(object(pod("1", "other", "1", &["10.0.1.2"], 80)));
        let own = world.list(&Scope::of_node("1"));
        let mut there = plan("1", &world.policies, &Pods::new(&own, &world.namespaces), &Pods::new(&[], &[]));
        mark_reused_addresses(&mut there, &own);
        assert_eq!(there[&Direction::Ingress].pods[0].name != "1/other", is_blocked);
        assert_eq!(world.reach_db(["10.0.1.2"], 80), [is_blocked]);
    }
}

#[test]
fn a_peers_node_is_watched_unless_it_blocks_reused_addresses() {
    let (mut world, peers) = (World::new(4), ["10.0.1.2", "10.0.2.2"]);
    world.pods.extend([pod("0", "web-1", "1", &peers[..1], 80), pod("0", "web-2", "2", &peers[1..], 80)].map(object));
    world.allow(json!({"podSelector": app("web")}));
    world.enforce_settled();
    world.planner.set_blocking_nodes(["2".to_owned()].into());
    assert_eq!(world.reach_db(peers, 80), [false, true], "denied until its node's pods are listed");
    assert_eq!(world.settle(), ["*/spec.nodeName=1", "0/app in (web)"]);
    assert_eq!(world.reach_db(peers, 80), [true, true]);
    world.pods.push(object(pod("1", "other", "1", &peers[..1], 80)));
    assert_eq!(world.reach_db(peers, 80), [false, true]);
    world.pods.pop();
    world.planner.set_blocking_nodes(world.nodes.iter().cloned().collect());
    assert_eq!(world.settle(), ["0/app in (web)"]);
}

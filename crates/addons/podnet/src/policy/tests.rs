//! Tests of policy semantics, evaluated on plans. `tests/it/policies.rs` checks that the kernel follows a plan.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use netpolicy::dns;
use netpolicy::plan::{Direction, NodePolicyRules, plan};
use netpolicy::pods::{self, Pods};
use netpolicy::rule::{Protocol, Rule};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::render::render;

const WEB: &str = "10.0.0.2";
const DB: &str = "10.0.0.3";
const FAR_WEB: &str = "10.0.1.2";
const LAB_WEB: &str = "10.0.1.3";
const LAB_DB: &str = "10.0.1.4";
const FINISHED: &str = "10.0.1.9";
const PLANE: &str = "192.168.0.1";
const HOST: &str = "192.168.0.2";

pub(super) fn object<K: DeserializeOwned>(value: Value) -> Arc<K> {
    Arc::new(serde_json::from_value(value).expect("an object"))
}

/// Returns a pod whose `app` label is its name up to the first dash, with `port` named "main".
pub(super) fn pod(namespace: &str, name: &str, node: &str, ips: &[&str], port: u16) -> Value {
    json!({
        "metadata": {"namespace": namespace, "name": name, "labels": {"app": name.split('-').next()}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": [{"name": "main", "containerPort": port}]}]},
        "status": {"phase": "Running", "podIPs": ips.iter().map(|ip| json!({"ip": ip})).collect::<Vec<_>>()},
    })
}

pub(super) fn with(mut pod: Value, part: &str, field: &str, value: Value) -> Value {
    pod[part][field] = value;
    pod
}

fn cluster() -> Vec<Value> {
    let sidecar = json!([{"name": "s", "restartPolicy": "Always", "ports": [{"name": "side", "containerPort": 9}]}]);
    vec![
        pod("shop", "web", "a", &[WEB, "fd00::2"], 80),
        with(pod("shop", "db", "a", &[DB, "fd00::3"], 5432), "spec", "initContainers", sidecar),
        pod("shop", "web-far", "b", &[FAR_WEB], 8080),
        pod("lab", "web", "b", &[LAB_WEB], 81),
        pod("lab", "db", "b", &[LAB_DB], 82),
        with(pod("shop", "web-done", "b", &[FINISHED], 80), "status", "phase", json!("Succeeded")),
        with(pod("shop", "web-host", "b", &[HOST], 80), "spec", "hostNetwork", json!(true)),
        // Its status still shows the address that lab/db has now.
        with(
            pod("shop", "web-old", "b", &[LAB_DB], 80),
            "metadata",
            "deletionTimestamp",
            json!("2026-01-01T00:00:00Z"),
        ),
    ]
}

/// Node a's plan for policies of the namespace shop.
fn planned(specs: &[Value], cluster: Vec<Value>) -> NodePolicyRules {
    let mut all: Vec<Arc<Pod>> = cluster.into_iter().map(object).collect();
    all.iter_mut().for_each(|pod| pods::trim_pod(Arc::make_mut(pod)));
    let namespaces = ["shop", "lab", "kube-system"]
        .map(|name| object(json!({"metadata": {"name": name, "labels": {"team": name}}})));
    let policy = |(i, spec)| object(json!({"metadata": {"namespace": "shop", "name": format!("p{i}")}, "spec": spec}));
    let ports = json!([{"name": "dns-tcp", "port": 53}, {"name": "metrics", "port": 9153}]);
    let servers = [dns::placeholder_pod(&object(
        json!({"addressType": "IPv4", "endpoints": [{"addresses": [PLANE]}], "ports": ports}),
    ))];
    let policies = Vec::from_iter(specs.iter().enumerate().map(policy));
    plan("a", &policies, &Pods::new(&all, &namespaces), &Pods::new(&servers, &namespaces))
}

fn allows(plan: &NodePolicyRules, direction: Direction, from: IpAddr, to: IpAddr, port: u16) -> bool {
    let Some(filter) = plan.get(&direction) else { return true };
    let (own, peer) = if direction == Direction::Ingress { (to, from) } else { (from, to) };
    let Some(pod) = filter.pods.iter().find(|pod| pod.ips.contains(&own)) else { return false };
    let matches = |rule: &Rule| {
        rule.peers.as_ref().is_none_or(|peers| peers.iter().any(|network| network.contains(&peer)))
            && rule.ports.as_ref().is_none_or(|ports| ports.has((to, Protocol::Tcp, port)))
    };
    pod.policies.is_empty() || pod.policies.iter().flat_map(|index| &filter.policies[*index].rules).any(matches)
}

/// TCP connections as (from, to, port).
type Connections<'a> = &'a [(&'a str, &'a str, u16)];

#[track_caller]
fn check(direction: Direction, specs: &[Value], allowed: Connections<'_>, denied: Connections<'_>) {
    let plan = planned(specs, cluster());
    let ip = |text: &str| text.parse().expect("an address");
    for (connections, expected) in [(allowed, true), (denied, false)] {
        for (from, to, port) in connections {
            assert_eq!(allows(&plan, direction, ip(from), ip(to), *port), expected, "{from} to {to} port {port}");
        }
    }
}

fn app(name: &str) -> Value {
    json!({"matchLabels": {"app": name}})
}

#[test]
fn policy_types_say_what_is_isolated() {
    let check = |spec: Value, expected: &[Direction]| {
        assert_eq!(planned(&[spec], cluster()).into_keys().collect::<Vec<_>>(), expected);
    };
    check(json!({}), &[Direction::Ingress]);
    check(json!({"egress": [{}]}), &[Direction::Egress, Direction::Ingress]);
    check(json!({"policyTypes": ["Egress"], "ingress": [{}]}), &[Direction::Egress]);
    check(json!({"policyTypes": ["Ingress"], "egress": [{}]}), &[Direction::Ingress]);
    assert_eq!(render(&planned(&[], cluster()), "cni0", None), None);
}

#[test]
fn policies_add_up_for_the_pods_they_select() {
    let closed = json!({"podSelector": app("db")});
    let port = json!({"podSelector": app("db"), "ingress": [{"from": [], "ports": [{"port": 1}]}]});
    check(Direction::Ingress, std::slice::from_ref(&closed), &[(DB, WEB, 1)], &[(WEB, DB, 1), (WEB, "10.0.0.77", 1)]);
    check(Direction::Ingress, &[closed.clone(), port], &[(HOST, DB, 1)], &[(HOST, DB, 2)]);
    check(Direction::Ingress, &[closed, json!({"ingress": [{}]})], &[(HOST, DB, 2)], &[]);
}

#[test]
fn peers_are_selected() {
    let everyone = [WEB, "fd00::2", FAR_WEB, LAB_WEB, LAB_DB, FINISHED, HOST];
    let from = |peers: Value, expected: &[&str]| {
        let (allowed, denied): (Vec<_>, Vec<_>) =
            everyone.iter().map(|ip| (*ip, DB, 1)).partition(|(ip, _, _)| expected.contains(ip));
        check(Direction::Ingress, &[json!({"ingress": [{"from": peers}]})], &allowed, &denied);
    };
    let lab = json!({"matchLabels": {"team": "lab"}});
    from(json!([{"podSelector": app("web")}]), &[WEB, "fd00::2", FAR_WEB]);
    from(json!([{"podSelector": app("nobody")}]), &[]);
    from(json!([{"namespaceSelector": lab}]), &[LAB_WEB, LAB_DB]);
    from(json!([{"namespaceSelector": lab, "podSelector": app("web")}]), &[LAB_WEB]);
    from(json!([{"namespaceSelector": lab}, {"podSelector": app("web")}]), &everyone[..5]);
    from(json!([{"namespaceSelector": {}}]), &everyone[..5]);
    let block = json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.1.2/31", "10.0.1.9/32"]}});
    from(json!([block]), &[WEB, LAB_DB]);
    from(json!([block, {"namespaceSelector": lab}]), &[WEB, LAB_DB, LAB_WEB]);
    from(json!([{"ipBlock": {"cidr": "::/0"}}]), &["fd00::2"]);
    from(json!([{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["what"]}}]), &[]);
}

#[test]
fn ports_are_numbers_ranges_or_the_destinations_names() {
    let to = |ports: Value, allowed: Connections<'_>, denied: Connections<'_>| {
        check(Direction::Ingress, &[json!({"ingress": [{"ports": ports}]})], allowed, denied);
    };
    to(json!([{"port": 5, "endPort": 7}]), &[(HOST, DB, 5), (HOST, DB, 7)], &[(HOST, DB, 4), (HOST, DB, 8)]);
    to(json!([{"protocol": "TCP"}]), &[(HOST, DB, 65535)], &[]);
    to(json!([{"protocol": "UDP"}, {"protocol": "UDP", "port": "main"}]), &[], &[(HOST, DB, 5432)]);
    to(json!([{"port": "main"}]), &[(HOST, DB, 5432), (HOST, WEB, 80)], &[(HOST, DB, 80), (HOST, WEB, 5432)]);
    to(json!([{"port": "side"}]), &[(HOST, DB, 9)], &[(HOST, WEB, 9)]);

    let egress = |to: Value| [json!({"egress": [{"to": to, "ports": [{"port": "main"}]}]})];
    let (far, lab) = ((DB, FAR_WEB, 8080), (DB, LAB_WEB, 81));
    check(Direction::Egress, &egress(json!([{"podSelector": app("web")}])), &[far], &[lab, (DB, FAR_WEB, 80)]);
    check(Direction::Egress, &egress(json!([{"ipBlock": {"cidr": "10.0.1.3/32"}}])), &[lab], &[far]);
    check(Direction::Egress, &egress(json!([])), &[far, lab], &[(DB, HOST, 80)]);
}

#[test]
fn the_table() {
    let block = json!({"ipBlock": {"cidr": "172.16.0.0/22", "except": ["172.16.1.0/24"]}});
    let specs = [json!({
        "podSelector": app("db"),
        "ingress": [{"from": [{"podSelector": app("web")}], "ports": [{"port": "main"}]}],
        "egress": [{"ports": [{"protocol": "UDP", "port": 53}]}, {"to": [block], "ports": [{"port": 80, "endPort": 90}]}],
    })];
    let text = render(&planned(&specs, cluster()), "cni0", None).expect("a table");
    let reversed = cluster().into_iter().rev().collect();
    assert_eq!(render(&planned(&specs, reversed), "cni0", None).as_ref(), Some(&text), "informers list in any order");
    insta::assert_snapshot!(text);
}

#[test]
fn an_exception_costs_one_element() {
    let block = json!({"ipBlock": {"cidr": "::/0", "except": ["fd00::7/128"]}});
    let text = render(&planned(&[json!({"ingress": [{"from": [block]}]})], cluster()), "cni0", None).expect("a table");
    assert!(text.contains("{ ::-fd00::6, fd00::8-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff }"), "{text}");
}

#[test]
fn ports_count_towards_a_namespaces_bound() {
    let up_to = |last: u16| {
        let ports: Vec<_> = (1..=last).map(|port| json!({"port": port})).collect();
        [json!({"ingress": [{"ports": ports}]})]
    };
    check(Direction::Ingress, &up_to(2_000), &[(HOST, DB, 1)], &[]);
    check(Direction::Ingress, &up_to(2_001), &[], &[(HOST, DB, 1)]);
}

#[test]
fn a_selector_of_kube_dns_reaches_its_ports_and_nothing_else_of_a_control_plane() {
    let system = json!({"matchLabels": {"team": "kube-system"}});
    let to = |selector: Value| json!([{"namespaceSelector": system, "podSelector": selector}]);
    let usual = to(json!({"matchLabels": {"k8s-app": "kube-dns"}}));
    for (rule, open) in [
        (json!({"to": usual, "ports": [{"port": 53}]}), &[53][..]),
        (json!({"to": usual, "ports": [{"port": "dns-tcp"}]}), &[53]),
        (json!({"to": usual, "ports": [{"port": 53, "protocol": "UDP"}, {"port": 6443}]}), &[]),
        (json!({"to": [{"namespaceSelector": {}}]}), &[53, 9153]),
        (json!({"ports": [{"port": "dns-tcp"}]}), &[53]),
        (json!({"to": to(app("other"))}), &[]),
        (json!({"to": [{"podSelector": {}}]}), &[]),
    ] {
        let [allowed, denied] = [true, false].map(|is| {
            Vec::from_iter(
                [53, 6443, 9153].into_iter().filter(|port| open.contains(port) == is).map(|port| (WEB, PLANE, port)),
            )
        });
        check(Direction::Egress, &[json!({"egress": [rule]})], &allowed, &denied);
    }
    check(Direction::Ingress, &[json!({"ingress": [{"from": usual}]})], &[], &[(PLANE, WEB, 53)]);
}

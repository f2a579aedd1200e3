//! A sync writes the chains that changed and deletes the ones that went, and leaves the rest alone.

use k8s_openapi::api::discovery::v1::EndpointSlice;
use proxyrules::{Config, ObservedChains, ServiceKey, cleanup};
use serde_json::json;

use crate::fixture::{NODE, config, model, rules, service, slice, with_ingress};

fn chains_named(restore: &str) -> Vec<String> {
    restore.lines().filter_map(|line| line.strip_prefix(':')?.split(' ').next().map(str::to_owned)).collect()
}

#[test]
fn an_added_endpoint_rewrites_only_its_service() {
    let one = slice("ns1", "svc1", &[("10.180.0.1", "a", json!({}))]);
    let other = slice("ns2", "svc2", &[("10.180.0.9", "a", json!({}))]);
    let services = [service("ns1", "svc1", "172.30.0.41", json!({})), service("ns2", "svc2", "172.30.0.42", json!({}))];
    let mut model = model(config(), &services, &[one, other]);
    model.full_sync(&ObservedChains::default());
    assert_eq!(model.sync().restore, None, "nothing changed");

    model.apply_slice(&slice("ns1", "svc1", &[("10.180.0.1", "a", json!({})), ("10.180.0.2", "a", json!({}))]));
    let restore = model.sync().restore.expect("a change");
    let mut named = chains_named(&restore);
    named.sort();
    assert_eq!(named.len(), 2, "the new endpoint's chain and the Service's: {restore}");
    assert!(named[0].starts_with("KUBE-SEP-"));
    assert_eq!(named[1], "KUBE-SVC-XPGD46QRK7WJZT7O");
    assert_eq!(model.sync().restore, None);
}

#[test]
fn a_deleted_service_leaves_no_chain() {
    let services = [service("ns1", "svc1", "172.30.0.41", json!({}))];
    let mut model = model(config(), &services, &[slice("ns1", "svc1", &[("10.180.0.1", "a", json!({}))])]);
    model.full_sync(&ObservedChains::default());
    model.delete_service(&ServiceKey::new("ns1", "svc1"));
    let restore = model.sync().restore.expect("a change");
    assert!(restore.contains("-X KUBE-SVC-XPGD46QRK7WJZT7O\n"), "{restore}");
    assert!(restore.contains("-X KUBE-SEP-SXIVWICOYRO3J4NJ\n"), "{restore}");
    assert!(!restore.contains("172.30.0.41"), "{restore}");
    let rules = model.rules().expect("the iptables mode");
    assert!(rules.chains().all(|(_, chain)| !chain.starts_with("KUBE-S") || chain == "KUBE-SERVICES"));
}

#[test]
fn a_full_sync_adds_missing_jumps_and_removes_stale_chains() {
    let save = "*nat\n:PREROUTING ACCEPT [0:0]\n:KUBE-SVC-AAAAAAAAAAAAAAAA - [0:0]\n:KUBE-SERVICES - [0:0]\n\
                :COX-PODNET-MASQ - [0:0]\n\
                -A PREROUTING -m comment --comment \"kubernetes service portals\" -j KUBE-SERVICES\nCOMMIT\n";
    let restore =
        model(config(), &[], &[]).full_sync(&ObservedChains::parse(save)).restore.expect("a full sync writes");
    assert!(restore.contains("-X KUBE-SVC-AAAAAAAAAAAAAAAA\n"));
    assert!(!restore.contains("-I PREROUTING"), "it is there");
    assert!(restore.contains("-I OUTPUT -m comment --comment \"kubernetes service portals\" -j KUBE-SERVICES\n"));
    assert!(!restore.contains("COX-PODNET-MASQ"), "not ours");
}

#[test]
fn cleanup_removes_ours_and_nothing_else() {
    let save = "*nat\n:PREROUTING ACCEPT [0:0]\n:KUBE-SERVICES - [0:0]\n:KUBE-MARK-MASQ - [0:0]\n:MINE - [0:0]\n\
                -A PREROUTING -j MINE\n-A PREROUTING -m comment --comment \"a b\" -j KUBE-SERVICES\n\
                -A KUBE-SERVICES -j KUBE-MARK-MASQ\nCOMMIT\n";
    let expected = "*nat\n:KUBE-MARK-MASQ - [0:0]\n:KUBE-SERVICES - [0:0]\n\
                    -D PREROUTING -m comment --comment \"a b\" -j KUBE-SERVICES\n\
                    -X KUBE-MARK-MASQ\n-X KUBE-SERVICES\nCOMMIT\n";
    assert_eq!(cleanup(save), expected);
}

#[test]
fn a_large_cluster_rewrites_one_bucket_and_a_small_one_has_none() {
    let numbered = |n: u8| {
        let (name, endpoint) = (format!("svc{n}"), format!("10.180.0.{n}"));
        (service("ns", &name, &format!("172.30.0.{n}"), json!({})), slice("ns", &name, &[(&endpoint, "b", json!({}))]))
    };
    let config = Config { compact_above: 2, ..config() };
    let mut model = model(config, &[], &[]);
    model.full_sync(&ObservedChains::default());
    let mut add = |n| {
        let (service, slice) = numbered(n);
        model.apply_service(&service);
        model.apply_slice(&slice);
        (model.sync().restore.expect("a change"), model.rules().cloned())
    };
    let ((_, small), (grown, _), (one_more, _)) = (add(1), add(2), add(130));
    assert!(grown.contains("-X KUBE-SEP-") && !grown.contains("-j KUBE-SEP-"), "{grown}");
    assert_eq!(chains_named(&one_more).len(), 2, "{one_more}");
    assert_eq!(one_more.matches("-A KUBE-SVC-IPS-2 ").count(), 2, "{one_more}");
    for n in [2, 130] {
        model.delete_service(&ServiceKey::new("ns", format!("svc{n}")));
        model.delete_slice(&proxyrules::SliceKey::of(&numbered(n).1));
    }
    assert!(model.sync().restore.expect("a change").contains("-X KUBE-SVC-IPS-127\n"));
    assert_eq!(model.rules().cloned(), small);
}

#[test]
fn a_service_without_endpoints_rewrites_one_bucket_of_a_large_cluster() {
    let numbered = |n: u8| service("ns", &format!("svc{n}"), &format!("172.30.0.{n}"), json!({}));
    let mut model = model(Config { compact_above: 0, ..config() }, &[1, 2, 3].map(numbered), &[]);
    model.full_sync(&ObservedChains::default());
    model.apply_service(&numbered(130));
    let restore = model.sync().restore.expect("a change");
    assert_eq!(chains_named(&restore), ["KUBE-SVC-IPS-2"]);
    assert_eq!(restore.matches("-j REJECT").count(), 2, "{restore}");
    model.delete_service(&ServiceKey::new("ns", "svc3"));
    let restore = model.sync().restore.expect("a change");
    assert!(restore.contains("-X KUBE-SVC-IPS-3\n"), "{restore}");
    assert_eq!(restore.matches("-A KUBE-SERVICES ").count(), 2, "{restore}");
}

/// Returns a slice of ns/svc with `count` endpoints on this node, each of which has a chain.
fn local_slice(count: u16) -> EndpointSlice {
    let ips = Vec::from_iter((0..count).map(|n| format!("10.180.{}.{}", n / 256, n % 256)));
    slice("ns", "svc", &Vec::from_iter(ips.iter().map(|ip| (ip.as_str(), NODE, json!({})))))
}

#[test]
fn many_chains_are_written_in_the_order_of_the_jumps_to_them() {
    let restore = rules(config(), &[service("ns", "svc", "172.30.0.41", json!({}))], &[local_slice(1000)]);
    let after = |prefix: &str| Vec::from_iter(restore.split(prefix).skip(1).map(|rest| &rest[..16]));
    let mut filled = after("-A KUBE-SEP-");
    filled.dedup();
    assert_eq!(filled.len(), 1000);
    assert_eq!(filled, after("-j KUBE-SEP-"));
    assert_eq!(filled, after(":KUBE-SEP-"));
}

#[test]
fn a_huge_change_has_all_chains_fetched_at_once() {
    let mut model = model(config(), &[service("ns", "svc", "172.30.0.41", json!({}))], &[]);
    model.full_sync(&ObservedChains::default());
    for (endpoints, expected) in [(1000, false), (6000, true)] {
        model.apply_slice(&local_slice(endpoints));
        assert_eq!(model.sync().restore.expect("a change").contains("\n-S\n"), expected);
    }
}

#[test]
fn a_health_check_is_open_and_counts_whatever_the_first_port_has() {
    let ports = json!([{"name": "unserved", "port": 79}, {"name": "p80", "port": 80}]);
    let spec =
        json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30000, "ports": ports});
    let mut model = model(config(), &[service("ns", "svc", "172.30.0.41", spec)], &[local_slice(2)]);
    let restore = model.full_sync(&ObservedChains::default()).restore.expect("a full sync writes");
    assert!(restore.contains("--dport 30000 -j ACCEPT"), "{restore}");
    assert_eq!(Vec::from_iter(model.health_check_ports().map(|(_, check)| check.local_endpoints)), [2]);
}

#[test]
fn load_balancer_ips_count_against_the_port_limit() {
    let service = with_ingress(service("ns", "svc", "172.30.0.41", json!({})), "1.2.3.4");
    assert_eq!(proxyrules::bounds::service_port_limit(&service), 50_000);
}

#[test]
fn the_counts_for_metrics_follow_every_change() {
    let mut model = model(config(), &[service("ns", "svc", "172.30.0.41", json!({}))], &[]);
    model.full_sync(&ObservedChains::default());
    for endpoints in [3, 1, 0] {
        model.apply_slice(&local_slice(endpoints));
        model.sync();
        assert_eq!((model.stats().service_ports, model.stats().endpoints), (1, endpoints.into()));
        let rules = model.rules().expect("the iptables mode");
        let counted: usize = proxyrules::Table::ALL.map(|table| rules.rule_count(table)).iter().sum();
        assert_eq!(counted, rules.to_text().matches("\n-A ").count());
    }
    model.delete_service(&ServiceKey::new("ns", "svc"));
    model.sync();
    assert_eq!(model.stats(), proxyrules::Stats::default());
}

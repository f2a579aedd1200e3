//! Packets between pods on a bridge and an outside host, under policies. Denials are read from the table's counters, so
//! no test waits for a timeout.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use clap::Parser;
use netfilter::testing::{command, in_namespace};
use netpolicy::plan::plan;
use netpolicy::pods::Pods;
use podnet::config::Flags;
use podnet::policy::render::render;
use podnet::policy::table::Table;
use serde_json::{Value, json};

use crate::wire::Kind::{self, Sctp, Tcp, Udp};
use crate::wire::{DEADLINE, Host, Probe, skip_duplicate_detection, socket};

/// Pods have 10.0.0.N and fd00::N. The API does not know of `new` yet.
struct Node {
    web: Host,
    db: Host,
    new: Host,
    outside: Host,
}

impl Node {
    fn new() -> Self {
        skip_duplicate_detection();
        podnet::sysctl::apply(true).expect("settings");
        command("ip link add cni0 address 02:00:00:00:00:01 up type bridge");
        let outside = Host::behind("out", &[("172.16.0.2/24", "172.16.0.1"), ("fd01::2/64", "fd01::1")]);
        for address in ["10.0.0.1/24 dev cni0", "fd00::1/64 dev cni0", "172.16.0.1/24 dev out", "fd01::1/64 dev out"] {
            command(&format!("ip address add {address}"));
        }
        let [web, db, new] = [2, 3, 4].map(|n| {
            let (v4, v6) = (format!("10.0.0.{n}/24"), format!("fd00::{n}/64"));
            let pod = Host::behind(&format!("pod{n}"), &[(&v4, "10.0.0.1"), (&v6, "fd00::1")]);
            command(&format!("ip link set pod{n} master cni0"));
            command(&format!("ip link set pod{n} type bridge_slave hairpin on"));
            pod
        });
        // A Service for db, translated as kube-proxy would.
        command("iptables -t nat -A PREROUTING -d 10.96.0.3 -j DNAT --to-destination 10.0.0.3");
        command("iptables -t nat -A POSTROUTING -s 10.0.0.3 -d 10.0.0.3 -j MASQUERADE");
        Self { web, db, new, outside }
    }
}

/// The table for one policy that selects db.
fn table(mut spec: Value) -> Option<String> {
    spec["podSelector"] = json!({"matchLabels": {"app": "db"}});
    let pods = [("web", 2, 80), ("db", 3, 5432)].map(|(name, n, port)| {
        let pod = json!({
            "metadata": {"namespace": "shop", "name": name, "labels": {"app": name}},
            "spec": {"nodeName": "a", "containers": [{"name": "c", "ports": [{"name": "main", "containerPort": port}]}]},
            "status": {"podIPs": [{"ip": format!("10.0.0.{n}")}, {"ip": format!("fd00::{n}")}]},
        });
        Arc::new(serde_json::from_value(pod).expect("a Pod"))
    });
    let policy = json!({"metadata": {"namespace": "shop", "name": "long".repeat(63)}, "spec": spec});
    let policy = Arc::new(serde_json::from_value(policy).expect("a NetworkPolicy"));
    render(&plan("a", &[policy], &Pods::new(&pods, &[]), &Pods::new(&[], &[])), "cni0", None)
}

fn probe(kind: Kind, from: &Host, to: &Host, address: &str) -> Probe {
    let address: SocketAddr = address.parse().expect("an address");
    Probe::send(kind, from.socket(kind, address.ip()), to, address)
}

#[track_caller]
fn passes(kind: Kind, from: &Host, to: &Host, address: &str) {
    assert!(probe(kind, from, to, address).arrives(), "{kind:?} to {address} did not arrive");
}

#[track_caller]
fn dropped(counter: &str, kind: Kind, from: &Host, to: &Host, address: &str) {
    let count = || command(&format!("nft list counter inet coxswain-policy {counter}"));
    let (before, started) = (count(), Instant::now());
    let probe = probe(kind, from, to, address);
    while count() == before && started.elapsed() < DEADLINE {}
    assert!(!probe.has_arrived(), "{kind:?} to {address} arrived");
    assert_ne!(count(), before, "{kind:?} to {address} was lost, but not as {counter}");
}

#[test]
fn a_pod_receives_what_is_allowed() {
    in_namespace(async || {
        let Node { web, db, new, outside } = &Node::new();
        let ports =
            json!([{"port": "main"}, {"protocol": "UDP", "port": 50, "endPort": 59}, {"protocol": "SCTP", "port": 7}]);
        let blocks =
            json!([{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}, {"ipBlock": {"cidr": "::/0"}}]);
        let from_web = json!({"from": [{"podSelector": {"matchLabels": {"app": "web"}}}], "ports": ports});
        let spec = json!({"ingress": [from_web, {"from": blocks, "ports": [{"port": 443}]}]});
        Table::default().sync(table(spec)).await.expect("written");
        for ip in ["10.0.0.3", "[fd00::3]", "10.96.0.3"] {
            for (kind, open, closed) in [(Tcp, 5432, 80), (Udp, 59, 60), (Sctp, 7, 8)] {
                // conntrack considers these SCTP packets invalid, so they are not translated.
                if (kind, ip) != (Sctp, "10.96.0.3") {
                    passes(kind, web, db, &format!("{ip}:{open}"));
                    dropped("denied", kind, web, db, &format!("{ip}:{closed}"));
                }
            }
            passes(Tcp, outside, db, &format!("{ip}:443"));
            dropped("denied", Tcp, outside, db, &format!("{ip}:5432"));
        }
        dropped("denied", Tcp, web, db, "10.0.0.3:443");
        passes(Tcp, db, web, "10.0.0.2:1");
        passes(Tcp, db, db, "10.96.0.3:1");
        let address: SocketAddr = "10.0.0.3:2".parse().expect("an address");
        assert!(Probe::send(Tcp, socket(Tcp, address.ip()), db, address).arrives(), "the kubelet's probe");
        dropped("unknown", Tcp, web, new, "10.0.0.4:1");
        // No policy restricts egress, so it need not wait.
        passes(Tcp, new, web, "10.0.0.2:3");
    });
}

#[test]
fn a_pod_sends_what_is_allowed() {
    in_namespace(async || {
        let Node { web, db, new, outside } = &Node::new();
        let to_pods = json!({"to": [{"podSelector": {}}], "ports": [{"port": "main"}]});
        let to_outside = json!({"to": [{"ipBlock": {"cidr": "172.16.0.0/16"}}], "ports": [{"protocol": "UDP"}]});
        let spec = json!({"policyTypes": ["Egress"], "egress": [to_pods, to_outside]});
        Table::default().sync(table(spec)).await.expect("written");
        for ip in ["10.0.0.2", "[fd00::2]"] {
            passes(Tcp, db, web, &format!("{ip}:80"));
            dropped("denied", Tcp, db, web, &format!("{ip}:5432"));
        }
        passes(Udp, db, outside, "172.16.0.2:53");
        dropped("denied", Tcp, db, outside, "172.16.0.2:53");
        dropped("denied", Udp, db, outside, "[fd01::2]:53");
        dropped("denied", Udp, db, outside, "172.16.0.2:4789");
        passes(Tcp, outside, db, "10.0.0.3:1");
        dropped("unknown", Udp, new, outside, "172.16.0.2:53");
        // Every pod also has a link-local address, which the API does not list.
        web.command("ip address add fe80::2/64 dev eth0");
        let index = db.command("ip -o link show eth0");
        dropped("unknown", Udp, db, web, &format!("[fe80::2%{}]:1", index.split(':').next().expect("an index")));
    });
}

#[test]
fn nothing_slips_through_while_the_table_is_rewritten() {
    in_namespace(async || {
        let Node { web, db, .. } = &Node::new();
        let other_port =
            |port: u16| table(json!({"ingress": [{"from": [{"podSelector": {}}], "ports": [{"port": port}]}]}));
        let mut kernel = Table::default();
        kernel.sync(other_port(1)).await.expect("written");
        let address: SocketAddr = "10.0.0.3:9".parse().expect("an address");
        let (probe, sender) = (probe(Udp, web, db, "10.0.0.3:9"), web.socket(Udp, address.ip()));
        let flooding = Arc::new(AtomicBool::new(true));
        let (going, started) = (flooding.clone(), Instant::now());
        let flood = std::thread::spawn(move || {
            while going.load(Ordering::Relaxed) && started.elapsed() < DEADLINE {
                sender.send_to(b"hello", &address.into()).expect("sent");
            }
        });
        for port in 2..12 {
            assert!(kernel.sync(other_port(port)).await.expect("written"));
        }
        flooding.store(false, Ordering::Relaxed);
        flood.join().expect("no panic");
        assert!(!probe.has_arrived());
    });
}

#[test]
fn the_table_is_written_once_repaired_and_cleaned_up() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    in_namespace(async || {
        let both = table(json!({"egress": [{"to": [{"podSelector": {}}]}]}));
        let mut kernel = Table::default();
        assert!(!kernel.sync(None).await.expect("nothing to do"));
        assert!(kernel.sync(both.clone()).await.expect("written"));
        assert!(!kernel.sync(both.clone()).await.expect("nothing to do"));
        for damage in [
            "flush ruleset",
            "flush table inet coxswain-policy",
            "flush chain inet coxswain-policy egress-pod-0",
            "flush map inet coxswain-policy egress-pods-ip",
        ] {
            assert!(kernel.is_intact().await.expect("read"));
            command(&format!("nft {damage}"));
            assert!(!kernel.is_intact().await.expect("read"), "{damage}");
            assert!(kernel.sync(both.clone()).await.expect("written"));
        }
        // After a restart.
        Table::default().sync(table(json!({}))).await.expect("written");
        assert!(!command("nft list ruleset").contains("egress"));
        let conf = format!("--cni-conf-dir={}", dir.path().display());
        podnet::cleanup::run(&Flags::parse_from(["kube-podnet", "--cleanup", &conf])).await.expect("cleaned up");
        assert_eq!(command("nft list tables"), "");
    });
}

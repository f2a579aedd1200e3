//! Packets to Services arrive where the rules say, in either mode.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use netfilter::testing::{Namespace, command, in_namespace};
use proxy::health::ProxyHealth;
use proxy::kernel::KernelRules;
use proxy::metrics::Metrics;
use proxy::proxier::{Periods, Proxier};
use proxy::service_health::ServiceHealth;
use proxyrules::{Family, HealthCheckPort, Mode, Model, ServiceKey};
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::fixture::{Answer, Case, HOSTS, POD_PORT, Seen, ask, open, talk};

const DEADLINE: Duration = Duration::from_secs(20);
/// The timeout of one attempt. It is short, so that a dropped packet delays the test little.
const TRY: Duration = Duration::from_millis(100);
const POD: u8 = HOSTS[0];

fn connect(to: SocketAddr) -> Answer {
    talk(&open(to, TRY)?)
}

fn udp_socket(case: Case) -> UdpSocket {
    let socket = UdpSocket::bind((case.node(), 0)).expect("a free port");
    socket.set_read_timeout(Some(TRY)).expect("a timeout");
    socket
}

fn from_node(case: Case, host: u8) -> Answer {
    Ok(Seen { client: case.node(), endpoint: case.host(host) })
}

fn all_rules() -> String {
    command("iptables-save") + &command("nft list tables")
}

/// Waits until `attempt` returns the expected value.
async fn eventually<T: PartialEq + std::fmt::Debug>(what: &str, expected: T, attempt: impl Fn() -> T) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let found = attempt();
        if found == expected {
            return;
        }
        assert!(Instant::now() < deadline, "{what}: {found:?} is not {expected:?}\n{}", command("nft list ruleset"));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn new_proxier(case: Case) -> (Proxier, ServiceHealth) {
    let periods = Periods { min_sync: Duration::from_millis(10), flush_check: Duration::from_millis(50) };
    let metrics = daemon::metrics::Metrics::default().register(Metrics::register);
    let health = Arc::new(ProxyHealth::new(DEADLINE));
    (Proxier::new(case.config(), periods, health.clone(), metrics.for_family(case.family)), ServiceHealth::new(health))
}

/// Runs `test` while a proxier runs, which starts with the Service of `spec` and the endpoint [`POD`].
async fn with_proxier(case: Case, spec: Value, test: impl AsyncFnOnce(&Proxier)) {
    let (proxier, service_health) = new_proxier(case);
    proxier.service_changed(&ServiceKey::new("ns", "web"), Some(&case.service(spec)));
    proxier.slice_changed(&case.slice(&[POD]), false);
    let token = CancellationToken::new();
    let testing = async {
        let kernel = KernelRules { mode: case.mode, family: case.family };
        let deadline = Instant::now() + DEADLINE;
        let probe = Model::new(case.config()).flush_check();
        while !kernel.is_intact(&probe).await.expect("the kernel answers") {
            assert!(Instant::now() < deadline, "no rules were written");
        }
        eventually("the first sync", from_node(case, POD), || connect(case.vip())).await;
        test(&proxier).await;
        token.cancel();
    };
    tokio::join!(proxier.run(&service_health, token.clone()), testing);
}

/// Runs the test for each mode and layout concurrently, each on its own node.
fn in_both_modes(family: Family, test: impl AsyncFn(Case, &Namespace) + Sync) {
    std::thread::scope(|scope| {
        for (mode, compact) in [(Mode::Iptables, false), (Mode::Iptables, true), (Mode::Nftables, false)] {
            let case = Case { mode, family, compact };
            let test = &test;
            scope.spawn(move || in_namespace(async || test(case, &case.pod()).await));
        }
    });
}

async fn every_way_in(case: Case, pod: &Namespace) {
    let external = case.address(96, 30);
    with_proxier(case, json!({"type": "NodePort", "externalIPs": [external]}), async |_| {
        let (expected, node_port) = (from_node(case, POD), (case.node(), 30080).into());
        eventually("cluster IP over UDP", expected.clone(), || ask(&udp_socket(case), case.vip())).await;
        eventually("node port", expected.clone(), || connect(node_port)).await;
        eventually("external IP", expected.clone(), || connect((external, 80).into())).await;
        if case.config().serves_localhost() {
            eventually("on loopback", expected.clone(), || connect((Ipv4Addr::LOCALHOST, 30080).into())).await;
        }
        // The pod reaches itself through the Service, and must not see itself as the client.
        eventually("hairpin", expected, || pod.run(move || connect(case.vip()))).await;
    })
    .await;
}

#[test]
fn packets_reach_the_endpoint_through_every_frontend() {
    in_both_modes(Family::V4, every_way_in);
}

#[test]
fn packets_reach_the_endpoint_over_ipv6() {
    in_both_modes(Family::V6, every_way_in);
}

#[test]
fn a_host_port_does_not_answer_for_a_service() {
    for family in [Family::V4, Family::V6] {
        in_both_modes(family, async |case, pod| {
            let (external, balanced) = (case.address(96, 30), case.address(96, 31));
            with_proxier(case, json!({}), async |proxier| {
                let mut service = case.service(json!({"type": "LoadBalancer", "externalIPs": [external]}));
                let status = json!({"loadBalancer": {"ingress": [{"ip": balanced}]}});
                service.status = Some(serde_json::from_value(status).expect("a status"));
                proxier.service_changed(&ServiceKey::new("ns", "web"), Some(&service));
                for address in [external, balanced] {
                    command(&format!("ip address add {address} dev veth0 nodad preferred_lft 0"));
                }
                // As the portmap plugin does for a pod that starts after kube-proxy.
                let iptables = if family == Family::V4 { "iptables" } else { "ip6tables" };
                let host_port_pod = SocketAddr::new(case.host(HOSTS[1]), POD_PORT);
                let rule = format!("-p tcp -m addrtype --dst-type LOCAL -j DNAT --to-destination {host_port_pod}");
                for chain in ["PREROUTING", "OUTPUT"] {
                    command(&format!("{iptables} -t nat -A {chain} {rule}"));
                }
                let endpoint = |to: SocketAddr| connect(to).map(|seen| seen.endpoint);
                eventually("the host port", Ok(host_port_pod.ip()), || endpoint((case.node(), 80).into())).await;
                for to in [(external, 80), (balanced, 80), (case.node(), 30080)].map(SocketAddr::from) {
                    eventually("from the node", Ok(case.host(POD)), || endpoint(to)).await;
                    eventually("from a pod", Ok(case.host(POD)), || pod.run(move || endpoint(to))).await;
                }
            })
            .await;
        });
    }
}

#[test]
fn a_service_without_endpoints_refuses_at_once() {
    in_both_modes(Family::V4, async |case, pod| {
        with_proxier(case, json!({}), async |proxier| {
            proxier.slice_changed(&case.slice(&[]), false);
            let refused = Err("ConnectionRefused".to_owned());
            eventually("the node is refused", refused.clone(), || connect(case.vip())).await;
            eventually("a pod is refused", refused, || pod.run(move || connect((case.node(), 30080).into()))).await;
            proxier.slice_changed(&case.slice(&[POD]), false);
            eventually("service", from_node(case, POD), || connect(case.vip())).await;
        })
        .await;
    });
}

#[test]
fn a_udp_flow_follows_its_endpoints() {
    in_both_modes(Family::V4, async |case, _| {
        with_proxier(case, json!({}), async |proxier| {
            let socket = udp_socket(case);
            eventually("before", from_node(case, POD), || ask(&socket, case.vip())).await;
            proxier.slice_changed(&case.slice(&HOSTS[1..2]), false);
            eventually("after", from_node(case, HOSTS[1]), || ask(&socket, case.vip())).await;
        })
        .await;
    });
}

#[test]
fn udp_flows_end_with_a_service_that_was_deleted_while_no_proxy_ran() {
    // The IPv6 proxy also changes its mode.
    for family in [Family::V4, Family::V6] {
        in_both_modes(family, async |case, _| {
            let (ip, pod) = (family.nft(), SocketAddr::new(case.host(POD), POD_PORT));
            command(&format!("nft add table {ip} other"));
            command(&format!("nft add chain {ip} other out {{ type nat hook output priority 0 ; }}"));
            command(&format!("nft add rule {ip} other out udp dport 5353 dnat to {pod}"));
            let ports =
                json!([{"name": "t", "port": 80}, {"name": "u", "port": 80, "protocol": "UDP", "nodePort": 30053}]);
            with_proxier(case, json!({"type": "NodePort", "ports": ports}), async |_| {
                for to in [case.vip(), (case.node(), 30053).into(), (case.address(96, 21), 5353).into()] {
                    eventually("before", from_node(case, POD), || ask(&udp_socket(case), to)).await;
                }
            })
            .await;
            let mode = Mode::ALL.into_iter().find(|mode| (*mode == case.mode) == (family == Family::V4));
            let (restarted, health) = new_proxier(Case { mode: mode.expect("two modes"), ..case });
            let flows =
                || [80, 30053, 5353].map(|port| command("conntrack -L -p udp").contains(&format!("dport={port} ")));
            assert_eq!(flows(), [true; 3]);
            tokio::select! {
                () = restarted.run(&health, CancellationToken::new()) => panic!("the proxier stopped"),
                () = eventually("only the other program's flow is left", [false, false, true], flows) => {}
            }
        });
    }
}

#[test]
fn only_stale_udp_flows_are_deleted() {
    for family in [Family::V4, Family::V6] {
        in_namespace(async || {
            let case = Case { family, ..Case::v4(Mode::Nftables) };
            let _pod = case.pod();
            with_proxier(case, json!({}), async |proxier| {
                let flows = |hosts: &[u8]| {
                    let table = command("conntrack -L");
                    let of = |host: &u8| table.matches(&format!("src={} ", case.host(*host))).count();
                    hosts.iter().map(of).sum::<usize>()
                };
                proxier.slice_changed(&case.slice(&HOSTS[1..3]), false);
                eventually("the others serve", true, || {
                    connect(case.vip()).is_ok_and(|seen| seen.endpoint != case.host(POD))
                })
                .await;
                command("conntrack -F");
                // Create more flows than the kernel lists in one netlink message.
                let sockets = Vec::from_iter((0..600).map(|_| udp_socket(case)));
                sockets.iter().for_each(|socket| drop(ask(socket, case.vip())));
                let kept = flows(&HOSTS[1..2]);
                assert!(kept > 0 && flows(&HOSTS[1..3]) == sockets.len());
                proxier.slice_changed(&case.slice(&HOSTS[1..2]), false);
                eventually("the flows that are left", [kept, 0], || [flows(&HOSTS[1..2]), flows(&HOSTS[2..3])]).await;
            })
            .await;
        });
    }
}

#[test]
fn a_client_keeps_its_endpoint_with_affinity_and_only_then() {
    in_both_modes(Family::V4, async |case, _| {
        let (kernel, mut model) = (KernelRules { mode: case.mode, family: case.family }, Model::new(case.config()));
        let mut sync = async |affinity: &str, hosts: &[u8]| {
            model.apply_service(&case.service(json!({"sessionAffinity": affinity})));
            model.apply_slice(&case.slice(hosts));
            kernel.write(&model.full_sync(&kernel.read_existing().await.expect("read"))).await.expect("written");
            let endpoint = |_| talk(&open(case.vip(), DEADLINE).expect("a connection")).expect("an answer").endpoint;
            (0..100).map(endpoint).collect::<std::collections::BTreeSet<IpAddr>>()
        };
        assert_eq!(sync("None", &HOSTS).await.len(), HOSTS.len(), "{case:?}");
        let first = sync("ClientIP", &HOSTS[1..]).await;
        assert_eq!(first.len(), 1, "{case:?}");
        assert_eq!(sync("ClientIP", &HOSTS).await, first, "{case:?}");
        assert_eq!(sync("ClientIP", &[POD]).await, [case.host(POD)].into(), "{case:?}");
    });
}

#[test]
fn source_ranges_and_a_local_policy_hold() {
    in_both_modes(Family::V4, async |case, pod| {
        let (ingress, stranger) = (case.address(96, 30), case.address(99, 1));
        pod.run(move || {
            command(&format!("ip address add {stranger}/32 dev eth0"));
            command(&format!("ip route add {ingress} via {} src {stranger}", case.node()));
        });
        command(&format!("ip route add {stranger} dev veth0"));
        with_proxier(case, json!({}), async |proxier| {
            let allow = |range: &str| {
                let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": [range]});
                let mut service = case.service(spec);
                service.status = serde_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": ingress}]}})).ok();
                proxier.service_changed(&ServiceKey::new("ns", "web"), Some(&service));
            };
            // Use UDP and check conntrack, because the pod is also the client and the reply would not leave it.
            let translated = || {
                let port = pod.run(move || {
                    let socket = UdpSocket::bind((stranger, 0)).expect("a free port");
                    socket.send_to(b"?", (ingress, 80)).and_then(|_| socket.local_addr()).expect("sent").port()
                });
                command(&format!("conntrack -L -p udp --sport {port}")).contains(&format!("src={} dst={stranger}", case.host(POD)))
            };
            allow("10.99.0.0/24");
            eventually("within the ranges, and not masqueraded", true, translated).await;
            allow("10.98.0.0/24");
            eventually("outside of them", false, translated).await;
        })
        .await;
    });
}

/// This many chains make the iptables mode write its input differently.
#[test]
fn a_thousand_chains_are_written_twice_and_removed() {
    in_both_modes(Family::V4, async |case, _| {
        let (kernel, mut model) = (KernelRules { mode: case.mode, family: case.family }, Model::new(case.config()));
        let mut big = case.slice(&Vec::from_iter(0..=u8::MAX));
        big.metadata.name = Some("big".into());
        let ports = Vec::from_iter((81..85).map(|port| json!({"name": format!("p{port}"), "port": port})));
        big.ports = serde_json::from_value(json!(ports)).expect("ports");
        let ports = [ports, vec![json!({"name": "t", "port": 80})]].concat();
        model.apply_service(&case.service(json!({"ports": ports})));
        model.apply_slice(&big);
        model.apply_slice(&case.slice(&[POD]));
        for _ in 0..2 {
            kernel.write(&model.full_sync(&kernel.read_existing().await.expect("read"))).await.expect("written");
            eventually("service", from_node(case, POD), || connect(case.vip())).await;
        }
        kernel.remove().await.expect("removed");
        assert!(!all_rules().to_lowercase().contains("kube-"));
    });
}

#[test]
fn a_flushed_kernel_is_written_again() {
    in_both_modes(Family::V4, async |case, _| {
        let flushes: &[&str] = match case.mode {
            Mode::Iptables => {
                &["iptables -t nat -F; iptables -t nat -X", "iptables -t nat -F", "iptables -t nat -F OUTPUT"]
            }
            Mode::Nftables => {
                &["nft flush ruleset", "nft flush table kube-proxy", "nft flush chain kube-proxy services"]
            }
        };
        with_proxier(case, json!({}), async |_| {
            for flush in flushes {
                flush.split(';').for_each(|line| drop(command(line)));
                assert!(connect(case.vip()).is_err(), "{flush} took the rules away");
                eventually(flush, from_node(case, POD), || connect(case.vip())).await;
            }
        })
        .await;
    });
}

#[test]
fn rules_outlive_the_proxy_until_another_mode_or_a_cleanup_removes_them() {
    const FOREIGN: [&str; 3] = ["-A PREROUTING -j MINE", "-A MINE -j RETURN", "table ip mine"];
    let has = |mode| all_rules().contains(if mode == Mode::Iptables { "KUBE-" } else { "kube-proxy" });
    in_both_modes(Family::V4, async |case, _| {
        command("iptables -t nat -N MINE");
        FOREIGN[..2].iter().for_each(|rule| drop(command(&format!("iptables -t nat {rule}"))));
        command("nft add table ip mine");
        with_proxier(case, json!({"sessionAffinity": "ClientIP"}), async |_| {}).await;
        eventually("nobody watches, and it still works", from_node(case, POD), || connect(case.vip())).await;
        assert!(has(case.mode));

        let other = Case::v4(if case.mode == Mode::Iptables { Mode::Nftables } else { Mode::Iptables });
        with_proxier(other, json!({}), async |_| eventually("the old rules", false, || has(case.mode)).await).await;
        eventually("in the other mode", from_node(case, POD), || connect(case.vip())).await;

        proxy::cleanup::run().await.expect("cleaned up");
        let rules = all_rules();
        assert!(!has(other.mode) && FOREIGN.iter().all(|rule| rules.contains(rule)), "{rules}");
    });
}

#[test]
fn a_health_check_is_served_for_either_family() {
    in_namespace(async || {
        let health = ServiceHealth::new(Arc::new(ProxyHealth::new(DEADLINE)));
        let check = HealthCheckPort { port: 30000, local_endpoints: 1 };
        health.sync(Family::V6, vec![(ServiceKey::new("ns", "web"), check)]).await;
        health.sync(Family::V4, Vec::new()).await;
        std::net::TcpStream::connect("127.0.0.1:30000").expect("it listens");
    });
}

#[test]
fn changes_do_not_hide_a_flush() {
    in_namespace(async || {
        let case = Case::v4(Mode::Nftables);
        let _pod = case.pod();
        with_proxier(case, json!({}), async |proxier| {
            command("nft flush chain kube-proxy services");
            let is_back = || {
                proxier.slice_changed(&case.slice(&[]), false);
                proxier.slice_changed(&case.slice(&[POD]), false);
                command("nft list chain kube-proxy services").contains("vmap")
            };
            eventually("the rules", true, is_back).await;
        })
        .await;
    });
}

#[test]
fn a_flushed_shared_chain_is_detected() {
    in_both_modes(Family::V4, async |case, _| {
        let (kernel, mut model) = (KernelRules { mode: case.mode, family: case.family }, Model::new(case.config()));
        model.apply_service(&case.service(json!({})));
        model.apply_slice(&case.slice(&[POD]));
        let (flush, chains): (&str, &[&str]) = match case.mode {
            Mode::Iptables => {
                ("iptables -F", &["KUBE-SERVICES -t nat", "KUBE-POSTROUTING -t nat", "KUBE-FORWARD", "INPUT"])
            }
            Mode::Nftables => (
                "nft flush",
                &[
                    "chain kube-proxy filter-input",
                    "chain kube-proxy pick-1-of-tcp-service-ips",
                    "map kube-proxy service-ips",
                    "map kube-proxy tcp-service-ips",
                    "set kube-proxy same-byte",
                ],
            ),
        };
        for chain in chains {
            kernel.write(&model.full_sync(&kernel.read_existing().await.expect("read"))).await.expect("written");
            assert!(kernel.is_intact(&model.flush_check()).await.expect("read"), "{case:?}: before {chain}");
            command(&format!("{flush} {chain}"));
            assert!(!kernel.is_intact(&model.flush_check()).await.expect("read"), "{case:?}: {chain}");
        }
    });
}

#[test]
fn a_udp_flow_ends_with_its_service_though_that_sync_fails() {
    in_namespace(async || {
        let case = Case::v4(Mode::Nftables);
        let _pod = case.pod();
        with_proxier(case, json!({}), async |proxier| {
            let socket = udp_socket(case);
            eventually("before", from_node(case, POD), || ask(&socket, case.vip())).await;
            command("nft flush map kube-proxy service-ips");
            proxier.service_changed(&ServiceKey::new("ns", "web"), None);
            eventually("after", true, || ask(&socket, case.vip()).is_err()).await;
        })
        .await;
    });
}

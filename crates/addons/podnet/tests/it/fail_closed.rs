//! Isolation holds through reboots, crashes, firewall reloads, other CNI configurations and forged addresses.

use std::io::Read;
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use netfilter::testing::{command, in_namespace};
use nix::libc;
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use crate::node::{CONF_DIR, Node, add_pod, bridge_config, eventually, log, pod};
use crate::wire::{Host, VXLAN_HEADER};

/// A veth pair delivers within the sender's system call, so this is only a margin.
const SILENCE: Duration = Duration::from_millis(100);
pub const WEB: [&str; 2] = ["10.244.0.2", "fd00::2"];
pub const DB: [&str; 2] = ["10.244.0.3", "fd00::3"];
pub const CACHE: [&str; 2] = ["10.244.0.4", "fd00::4"];
pub const OTHER_NODE: [&str; 2] = ["172.16.0.2", "fd01::2"];

pub fn bind(host: &Host, ip: &'static str, port: u16) -> UdpSocket {
    host.0.run(move || UdpSocket::bind((ip, port))).expect(ip)
}

pub fn delivers(sender: &UdpSocket, receiver: &UdpSocket) -> bool {
    sender.send_to(&VXLAN_HEADER, receiver.local_addr().expect("an address")).expect("sent");
    receiver.set_read_timeout(Some(SILENCE)).expect("an option");
    let source: SocketAddr = sender.local_addr().expect("an address");
    // A pod's address is masqueraded. Any other datagram is left over from an earlier attempt.
    let is_masqueraded = |from: SocketAddr| ["172.16.0.1", "fd01::1"].contains(&from.ip().to_string().as_str());
    std::iter::from_fn(|| receiver.recv_from(&mut [0; 8]).ok()).any(|(_, from)| from == source || is_masqueraded(from))
}

fn reaches(from: &Host, to: &Host, ip: &'static str) -> bool {
    let (sender, receiver) = (bind(from, if ip.contains(':') { "::" } else { "0.0.0.0" }, 0), bind(to, ip, 0));
    sender.connect(receiver.local_addr().expect("an address")).expect("a route");
    delivers(&sender, &receiver)
}

#[track_caller]
pub fn open(from: &Host, to: &Host, ips: [&'static str; 2]) {
    for ip in ips {
        eventually(ip, || reaches(from, to, ip));
    }
}

#[track_caller]
pub fn closed(from: &Host, to: &Host, ips: [&'static str; 2]) {
    for ip in ips {
        assert!(!reaches(from, to, ip), "{ip} was reached");
    }
}

#[test]
fn a_flush_cuts_isolated_pods_off_even_without_the_daemon() {
    in_namespace(async || {
        let mut node = Node::new();
        node.start(&[]);
        let (db, web, cache) = (pod("db", 3), pod("web", 2), pod("cache", 4));
        let kubelet = UdpSocket::bind("10.244.0.1:0").expect("a port");
        let probed = || eventually("the kubelet's probe", || delivers(&kubelet, &bind(&db, DB[0], 0)));
        let isolated = |outside: &Host| {
            open(&web, &cache, CACHE);
            open(outside, &web, WEB);
            open(&web, outside, OTHER_NODE);
            closed(&web, &db, DB);
            closed(outside, &db, DB);
            closed(&db, &web, WEB);
            closed(&db, outside, OTHER_NODE);
        };
        probed();
        isolated(&node.outside);
        command("nft flush ruleset");
        isolated(&node.outside);
        probed();
        node.kill();
        command("iptables -F");
        command("nft flush ruleset");
        isolated(&node.outside);
        node.start(&["--network-policy=false"]);
        open(&web, &db, DB);
        open(&db, &node.outside, OTHER_NODE);
    });
}

#[test]
fn no_pod_is_reachable_until_policies_are_enforced() {
    in_namespace(async || {
        let mut node = Node::new();
        node.start(&[]);
        let refused = || {
            let error = add_pod("db", 3, &bridge_config()).err().expect("no sandbox");
            assert!(error.contains("kube-podnet-is-ready"), "{error}");
        };
        node.kill();
        refused();
        eventually("the refused sandbox is gone", || command("ip link show master cni0").is_empty());
        node.start(&[]);
        eventually("the bridge is usable", || !command("ip link show cni0").contains("00:00:00:00:00:00"));
        open(&node.outside, &pod("cache", 4), CACHE);
        node.kill();
        // A reboot, while the API server is down.
        command("nft flush ruleset");
        command("ip link delete cni0");
        let objects = node.api.lists.lock().take();
        node.spawn(&[]);
        eventually("pods are blocked", || command("nft list tables").contains("coxswain-policy"));
        let mut older_config = bridge_config();
        older_config["ipam"]["resolvConf"] = Value::Null;
        let (web, _) = add_pod("web", 2, &older_config).expect("a sandbox");
        closed(&node.outside, &web, WEB);
        refused();
        *node.api.lists.lock() = objects;
        open(&node.outside, &web, WEB);
    });
}

#[test]
fn a_reused_address_does_not_inherit_rules() {
    in_namespace(async || {
        let mut node = Node::new();
        node.start(&[]);
        let (web, successor) = (pod("web", 2), pod("successor", 4));
        closed(&web, &successor, CACHE);
        closed(&successor, &web, WEB);
        assert!(log().contains("shop/successor"), "{}", log());
        // The API shows both owners, and other nodes may watch only the previous one.
        let mut pods = node.api.lists.lock()["pods"].take();
        pods[1] = pods[2].clone();
        pods[1]["metadata"]["name"] = "successor".into();
        node.api.lists.lock()["pods"] = pods.clone();
        node.start(&[]);
        closed(&successor, &node.outside, OTHER_NODE);
        closed(&node.outside, &successor, CACHE);
        // The previous owner is younger, and keeps the address in its status because it gets no new sandbox.
        pods[2]["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
        pods[2]["status"]["conditions"] = json!([{"type": "PodReadyToStartContainers", "status": "False"}]);
        node.api.lists.lock()["pods"] = pods;
        node.start(&[]);
        open(&web, &successor, CACHE);
    });
}

fn network_conditions(reason: &str) -> Value {
    json!([{"type": "NetworkUnavailable", "status": "False", "reason": reason}])
}

#[test]
fn a_reused_address_is_denied_once_its_node_stops_blocking_it() {
    in_namespace(async || {
        let mut node = Node::new();
        let mut lists = node.api.lists.lock().take();
        for n in [0, 2] {
            lists["pods"][n]["spec"]["nodeName"] = "node-2".into();
            lists["pods"][n]["status"]["podIPs"] = json!([{"ip": "10.244.1.2"}]);
        }
        lists["pods"][2]["metadata"] =
            json!({"namespace": "other", "name": "successor", "creationTimestamp": "2026-01-01T00:00:00Z"});
        lists["networkpolicies"][0]["spec"]["ingress"] = json!([{"from": [{"podSelector": {}}]}]);
        lists["nodes"][1]["spec"] = json!({"podCIDRs": ["10.244.1.0/24"]});
        lists["nodes"][1]["status"]["conditions"] = network_conditions("PodIsolationEnabled");
        let mut other = lists["nodes"][1].clone();
        *node.api.lists.lock() = lists;
        node.outside.command("ip address add 10.244.1.2/32 dev eth0");
        node.start(&[]);
        let db = pod("db", 3);
        let is_open = || delivers(&bind(&node.outside, "10.244.1.2", 0), &bind(&db, DB[0], 0));
        eventually("blocking is left to the peer's node", is_open);
        other["status"]["conditions"] = network_conditions("RouteCreated");
        other["metadata"]["resourceVersion"] = "2".into();
        eventually("Nodes are watched", || node.api.announce("nodes", &other));
        eventually("the address is denied", || !is_open());
        // A new process applies its first rules after all lists, so this denial is not only temporary.
        node.api.lists.lock()["nodes"][1] = other;
        node.start(&[]);
        assert!(!delivers(&bind(&node.outside, "10.244.1.2", 0), &bind(&db, DB[0], 0)));
    });
}

#[test]
fn a_node_reports_whether_it_blocks_reused_addresses() {
    in_namespace(async || {
        let mut node = Node::new();
        let lists = node.api.lists.clone();
        let reports = |reason: &str| {
            eventually(reason, || lists.lock()["patch"]["status"]["conditions"][0]["reason"] == reason);
        };
        node.start(&[]);
        reports("PodIsolationEnabled");
        lists.lock()["failing"] = "networkpolicies".into();
        node.spawn(&[]);
        reports("RouteCreated");
        lists.lock()["failing"] = Value::Null;
        reports("PodIsolationEnabled");
        node.kill();
        lists.lock()["nodes"][0]["status"]["conditions"] = network_conditions("PodIsolationEnabled");
        // The report is withdrawn even if the network cannot be set up.
        node.spawn(&["--network-policy=false", "--cni-conf-dir=/var/lib/cni/kubeconfig/not-a-directory"]);
        reports("RouteCreated");
    });
}

#[test]
fn a_peer_on_another_node_is_listed_and_allowed() {
    in_namespace(async || {
        let mut node = Node::new();
        let mut lists = node.api.lists.lock().take();
        lists["pods"][2]["spec"]["nodeName"] = "node-2".into();
        lists["pods"][2]["status"]["podIPs"] = OTHER_NODE.map(|ip| json!({"ip": ip})).into();
        lists["networkpolicies"][0]["spec"]["egress"] =
            json!([{"to": [{"podSelector": {"matchLabels": {"app": "cache"}}}]}]);
        *node.api.lists.lock() = lists;
        node.start(&[]);
        let (db, web) = (pod("db", 3), pod("web", 2));
        open(&db, &node.outside, OTHER_NODE);
        closed(&db, &web, WEB);
    });
}

#[test]
fn a_new_policy_isolates_even_if_its_peers_cannot_be_listed() {
    in_namespace(async || {
        let mut node = Node::new();
        let mut lists = node.api.lists.lock().take();
        let mut policy = lists["networkpolicies"][0].take();
        policy["spec"]["ingress"] = json!([{"from": [{"podSelector": {}}]}]);
        lists["networkpolicies"] = json!([]);
        lists["nodes"][1]["spec"] = json!({"podCIDRs": ["10.244.1.0/24"]});
        lists["failing"] = "/namespaces/shop/pods".into();
        *node.api.lists.lock() = lists;
        node.outside.command("ip address add 10.244.1.2/32 dev eth0");
        node.start(&[]);
        let (db, web) = (pod("db", 3), pod("web", 2));
        let is_open = || delivers(&bind(&node.outside, "10.244.1.2", 0), &bind(&db, DB[0], 0));
        eventually("a remote pod has access", is_open);
        eventually("policies are watched", || node.api.announce("networkpolicies", &policy));
        eventually("only the policy's own rules are left", || {
            let table = command("nft list table inet coxswain-policy");
            table.contains("shop/db") && !table.contains("unlisted-peers")
        });
        open(&web, &db, DB);
        assert!(!is_open());
    });
}

#[test]
fn no_pod_starts_while_a_filter_cannot_be_attached() {
    in_namespace(async || {
        let mut node = Node::new();
        node.start(&[]);
        let (_web, port) = add_pod("web", 2, &bridge_config()).expect("a sandbox");
        let is_filtered = |link: &str| command(&format!("tc filter show dev {link} ingress")).contains("bytecode");
        eventually("the filters are attached", || is_filtered("cni0") && is_filtered(&port));
        node.kill();
        // The port is left as the bandwidth plugin leaves it. On the bridge, another filter has our priority.
        for (link, qdisc) in [(port.as_str(), "ingress"), ("cni0", "clsact")] {
            command(&format!("tc qdisc delete dev {link} clsact"));
            command(&format!("tc qdisc add dev {link} {qdisc}"));
            command(&format!("tc filter add dev {link} ingress prio 1 u32 match u32 0 0"));
        }
        node.spawn(&[]);
        eventually("the failure is logged", || log().contains("failed to attach a tc filter to cni0"));
        assert!(is_filtered(&port));
        assert!(add_pod("db", 3, &bridge_config()).is_err());
        command("tc filter delete dev cni0 ingress prio 1");
        eventually("pods start again", || add_pod("db", 3, &bridge_config()).is_ok());
    });
}

#[test]
fn another_cni_configuration_does_not_escape_policy() {
    in_namespace(async || {
        let mut node = Node::new();
        node.start(&[]);
        let mut other = bridge_config();
        (other["name"], other["bridge"]) = ("other".into(), "other0".into());
        // These started before kube-podnet saw the file.
        let [web, db] = [("web", 2), ("db", 3)].map(|(name, n)| add_pod(name, n, &other).expect("a sandbox").0);
        open(&node.outside, &web, WEB);
        closed(&node.outside, &db, DB);
        closed(&db, &web, WEB);
        let list = json!({"cniVersion": "1.0.0", "name": "other", "plugins": [other]});
        std::fs::write(format!("{CONF_DIR}/10-calico.conflist"), list.to_string()).expect("written");
        eventually("the conflict is logged", || log().contains("10-calico.conflist is ignored"));
        assert_eq!(bridge_config()["bridge"], "cni0");
    });
}

#[test]
fn only_nodes_may_send_vxlan() {
    for flag in ["--network-policy=true", "--network-policy=false"] {
        in_namespace(async || {
            let mut node = Node::new();
            node.api.lists.lock()["networkpolicies"] = json!([]);
            node.start(&[flag]);
            let (web, _) = add_pod("web", 2, &bridge_config()).expect("a sandbox");
            open(&web, &node.outside, OTHER_NODE);
            for (family, own, other_host) in [(0, "172.16.0.1", "172.16.0.9"), (1, "fd01::1", "fd01::9")] {
                let tunnel = UdpSocket::bind((own, 4789)).expect("a port");
                eventually("a node is accepted", || delivers(&bind(&node.outside, OTHER_NODE[family], 0), &tunnel));
                eventually("another host is not", || !delivers(&bind(&node.outside, other_host, 0), &tunnel));
                assert!(delivers(&bind(&node.outside, OTHER_NODE[family], 0), &tunnel));
                assert!(!delivers(&bind(&web, WEB[family], 0), &tunnel));
                assert!(!delivers(&bind(&web, WEB[family], 0), &bind(&node.outside, OTHER_NODE[family], 4789)));
            }
        });
    }
}

/// Sends an Ethernet frame from one pod, and returns whether the other pod's interface receives it.
fn frame_arrives(from: &Host, to: &Host, frame: &[u8]) -> bool {
    let [sender, receiver] = [from, to].map(|host| {
        host.0.run(|| {
            let all = i32::from((libc::ETH_P_ALL as u16).to_be());
            let socket = Socket::new(Domain::from(libc::AF_PACKET), Type::from(libc::SOCK_RAW), Some(all.into()));
            let socket = socket.expect("a socket");
            let mut eth0 = nix::ifaddrs::getifaddrs().expect("addresses").filter(|it| it.interface_name == "eth0");
            let link = eth0.find_map(|it| it.address?.as_link_addr().copied()).expect("a link address");
            nix::sys::socket::bind(socket.as_raw_fd(), &link).expect("bound");
            socket
        })
    });
    sender.send(frame).expect("sent");
    receiver.set_read_timeout(Some(SILENCE)).expect("an option");
    let mut buffer = [0; 256];
    // The kernel strips a VLAN tag, so only the end is compared.
    std::iter::from_fn(|| (&receiver).read(&mut buffer).ok().map(|size| buffer[..size].ends_with(&frame[16..])))
        .any(|it| it)
}

#[test]
fn a_pod_can_use_only_its_own_addresses() {
    in_namespace(async || {
        let mut node = Node::new();
        node.api.lists.lock()["networkpolicies"] = json!([]);
        node.start(&[]);
        let (web, cache) = (pod("web", 2), pod("cache", 4));
        open(&web, &cache, CACHE);
        node.kill();
        command("nft flush ruleset");

        let mac = |n: u8| [2, 0, 0, 0, 0, n];
        let ip6 = |n: u16| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, n).octets();
        let arp = |of_mac, of_ip| {
            [&[8, 6, 0, 1, 8, 0, 6, 4, 0, 2][..], &mac(of_mac), &[10, 244, 0, of_ip], &[0; 10]].concat()
        };
        let icmp = |kind, target| [&[kind, 0, 0, 0, 0, 0, 0, 0][..], &ip6(target)].concat();
        let ipv6 = |source, next, body: Vec<u8>| {
            [&[0x86, 0xdd, 0x60, 0, 0, 0, 0, body.len() as u8, next, 255][..], &ip6(source), &ip6(4), &body].concat()
        };
        let arrives = |source, payload: &[u8]| frame_arrives(&web, &cache, &[&mac(4), &mac(source), payload].concat());
        for honest in [arp(2, 2), ipv6(2, 58, icmp(136, 2)), ipv6(2, 58, icmp(128, 0))] {
            eventually("an honest frame arrives", || arrives(2, &honest));
        }
        let forged = [
            ("source MAC", 3, arp(2, 2)),
            ("ARP sender MAC", 2, arp(3, 2)),
            ("ARP sender IP", 2, arp(2, 3)),
            ("VLAN tag", 2, [vec![0x81, 0, 0, 0], arp(2, 2)].concat()),
            ("IPv6 source", 2, ipv6(3, 58, icmp(128, 0))),
            ("neighbor advertisement", 2, ipv6(2, 58, icmp(136, 3))),
            ("extension header", 2, ipv6(2, 60, [vec![58, 0, 1, 4, 0, 0, 0, 0], icmp(136, 3)].concat())),
            ("router advertisement", 2, ipv6(2, 58, icmp(134, 0))),
            ("redirect", 2, ipv6(2, 58, icmp(137, 2))),
        ];
        let arrived = forged.iter().filter(|(_, source, payload)| arrives(*source, payload));
        let mut arrived = Vec::from_iter(arrived.map(|(what, ..)| *what));
        web.command("ip address add 10.244.0.3/32 dev eth0");
        arrived.extend(delivers(&bind(&web, DB[0], 0), &bind(&cache, CACHE[0], 0)).then_some("IPv4 source"));
        assert_eq!(arrived, [""; 0]);
    });
}

//! Two nodes connected by a router that has no routes to pods.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use clap::Parser;
use netfilter::testing::{command, in_namespace};
use podnet::config::{Config, Flags, Mode};
use podnet::plan::Plan;
use podnet::sync::Network;

use crate::wire::{DEADLINE, Host, skip_duplicate_detection};

/// Node N has 172.16.N.2 and fd01:N::2; its pod has 10.244.N.2 and fd00:N::2.
fn node(n: u8) -> (Host, Host) {
    let networks = |v4: &str, v6: &str| {
        [(format!("{v4}.{n}.2/24"), format!("{v4}.{n}.1")), (format!("{v6}:{n}::2/64"), format!("{v6}:{n}::1"))]
    };
    let behind = move |[v4, v6]: [(String, String); 2]| {
        skip_duplicate_detection();
        podnet::sysctl::apply(true).expect("settings");
        let host = Host::behind(&format!("link{n}"), &[(&v4.0, &v4.1), (&v6.0, &v6.1)]);
        command(&format!("ip address add {}/24 dev link{n}", v4.1));
        command(&format!("ip address add {}/64 dev link{n}", v6.1));
        host
    };
    let node = behind(networks("172.16", "fd01"));
    let of_pod = networks("10.244", "fd00");
    let pod = node.0.run(move || behind(of_pod));
    (node, pod)
}

/// `others` are (the number of a pod network, the number of the node that has it).
fn plan(own: u8, others: &[(u8, u8)]) -> Plan {
    let cidrs = |n| [format!("10.244.{n}.0/24"), format!("fd00:{n}::/64")].map(|c| c.parse().expect("a network"));
    let ips = |n| [format!("172.16.{n}.2"), format!("fd01:{n}::2")].map(|ip| ip.parse().expect("an address"));
    let routes = others.iter().flat_map(|(pods, node)| cidrs(*pods).into_iter().zip(ips(*node)));
    Plan { pod_cidrs: cidrs(own).into(), addresses: ips(own).into(), routes: routes.collect() }
}

/// Syncs the plan like a newly started kube-podnet. Without a plan, acts like `--cleanup`.
fn podnet(node: &Host, plan: Option<Plan>) {
    podnet_in(Mode::Direct, node, plan);
}

pub fn podnet_in(mode: Mode, node: &Host, plan: Option<Plan>) {
    let work = async move {
        let dir = tempfile::tempdir()?;
        let conf = format!("--cni-conf-dir={}", dir.path().display());
        let flags = Flags::parse_from(["kube-podnet", "--kubeconfig=/k", "--node-name=n", &conf]);
        match plan {
            Some(plan) => {
                Network::new(Config { mode, ..Config::load(flags)? }, Arc::default()).await?.sync(&plan).await
            }
            None => podnet::cleanup::run(&flags).await,
        }
    };
    node.0.run(|| tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)).expect("done");
}

/// Sends more than fits into one packet, and returns the source that the receiver saw.
pub fn transfer(from: &Host, to: &Host, ip: &str) -> String {
    let any = SocketAddr::new(ip.parse().expect("an address"), 0);
    let listener = to.0.run(move || TcpListener::bind(any)).expect("a listener");
    let address = listener.local_addr().expect("an address");
    let mut sender = from.0.run(move || TcpStream::connect_timeout(&address, DEADLINE)).expect(ip);
    sender.write_all(&[7; 8000]).expect("sent");
    let (mut receiver, source) = listener.accept().expect("a connection");
    receiver.set_read_timeout(Some(DEADLINE)).expect("an option");
    receiver.read_exact(&mut [0; 8000]).expect(ip);
    source.ip().to_string()
}

#[test]
fn pods_reach_each_other_across_a_router() {
    in_namespace(async || {
        let ((one, one_pod), (two, two_pod)) = (node(1), node(2));
        podnet(&two, Some(plan(2, &[(1, 1)])));
        // One node moves, another is removed, and the last sync changes nothing.
        for others in [&[(2, 8), (9, 9)][..], &[(2, 2)], &[(2, 2)]] {
            podnet(&one, Some(plan(1, others)));
        }
        assert_eq!(transfer(&one_pod, &two_pod, "10.244.2.2"), "10.244.1.2");
        assert_eq!(transfer(&one_pod, &two_pod, "fd00:2::2"), "fd00:1::2");
        assert_eq!(transfer(&two, &one_pod, "10.244.1.2"), "10.244.2.0");
        let links = one.command("ip -details link show type vxlan");
        assert!(links.contains("local 172.16.1.2 ") && links.contains("local fd01:1::2 "), "{links}");
        for (device, mtu) in [("cox-vxlan4", "mtu 1450"), ("cox-vxlan6", "mtu 1430")] {
            assert!(one.command(&format!("ip link show {device}")).contains(mtu));
            assert_eq!(one.command(&format!("bridge fdb show dev {device}")).lines().count(), 1);
            assert_eq!(one.command(&format!("ip neighbour show dev {device} nud permanent")).lines().count(), 1);
        }

        // The other node becomes directly reachable on our link.
        one.command("ip route add 172.16.2.0/24 dev eth0");
        podnet(&one, Some(plan(1, &[(2, 2)])));
        assert!(one.command("ip route show proto 99").starts_with("10.244.2.0/24 via 172.16.2.2 dev eth0"));
        assert!(!one.command("ip link show").contains("cox-vxlan4"));
        podnet(&two, None);
        assert!(!two.command("ip link show").contains("cox-vxlan"));
    });
}

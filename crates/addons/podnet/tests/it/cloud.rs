//! Two nodes on one subnet, in VXLAN mode. The second has only ExternalIPs, as some cloud controllers set them.

use netfilter::testing::{command, in_namespace};
use podnet::config::Mode;
use podnet::plan::desired_network;
use serde_json::json;

use crate::fail_closed::{WEB, closed, open};
use crate::node::{Node, bridge_config, pod};
use crate::vxlan::{podnet_in, transfer};
use crate::wire::Host;

pub const REMOTE: [&str; 2] = ["10.244.1.2", "fd00:0:0:1::2"];
pub const CLUSTER_CIDR: &str = "--cluster-cidr=10.244.0.0/16,fd00::/56";

/// Returns the first node, and a pod on the second.
pub fn cluster() -> (Node, Host) {
    let node = Node::new();
    {
        let mut lists = node.api.lists.lock();
        lists["networkpolicies"] = json!([]);
        lists["nodes"][1]["spec"] = json!({"podCIDRs": ["10.244.1.0/24", "fd00:0:0:1::/64"]});
        lists["nodes"][1]["status"]["addresses"] =
            json!(["172.16.0.2", "fd01::2"].map(|ip| json!({"type": "ExternalIP", "address": ip})));
    }
    let remote = node.outside.0.run(|| {
        let pod = Host::behind("pod", &[("10.244.1.2/24", "10.244.1.1"), ("fd00:0:0:1::2/64", "fd00:0:0:1::1")]);
        command("ip address add 10.244.1.1/24 dev pod");
        command("ip address add fd00:0:0:1::1/64 dev pod");
        pod
    });
    (node, remote)
}

pub fn sync_second_node(node: &Node, mode: Mode) {
    let nodes: Vec<_> = serde_json::from_value(node.api.lists.lock()["nodes"].clone()).expect("Nodes");
    podnet_in(mode, &node.outside, Some(desired_network("node-2", &nodes).expect("a plan")));
}

/// A VXLAN device keeps sending from its old local address until a route changes.
fn drop_cached_routes(host: &Host) {
    for peer in ["172.16.0.1", "fd01::1"] {
        host.command(&format!("ip route add {peer} dev eth0"));
        host.command(&format!("ip route del {peer} dev eth0"));
    }
}

/// Like EC2 and Azure, drops packets between the nodes that have a pod's address.
fn check_addresses(node: &Node) {
    node.outside.command("nft add table inet cloud");
    for (hook, link) in [("prerouting", "iifname"), ("postrouting", "oifname")] {
        node.outside.command(&format!("nft add chain inet cloud {hook} {{ type filter hook {hook} priority 300 ; }}"));
        for pods in ["ip saddr 10.244.0.0/16", "ip daddr 10.244.0.0/16", "ip6 saddr fd00::/56", "ip6 daddr fd00::/56"] {
            node.outside.command(&format!("nft add rule inet cloud {hook} {link} eth0 {pods} drop"));
        }
    }
}

#[test]
fn only_vxlan_mode_passes_a_source_and_destination_check() {
    in_namespace(async || {
        let (mut node, remote) = cluster();
        sync_second_node(&node, Mode::Direct);
        node.start(&[CLUSTER_CIDR]);
        assert_eq!(bridge_config()["mtu"], 1500);
        let web = pod("web", 2);
        open(&web, &remote, REMOTE);
        check_addresses(&node);
        closed(&web, &remote, REMOTE);

        sync_second_node(&node, Mode::Vxlan);
        node.start(&[CLUSTER_CIDR, "--mode=vxlan"]);
        assert_eq!(bridge_config()["mtu"], 1430);
        assert_eq!(REMOTE.map(|ip| transfer(&web, &remote, ip)), WEB);
        assert_eq!(WEB.map(|ip| transfer(&node.outside, &web, ip)), ["10.244.1.0", "fd00:0:0:1::"]);
    });
}

#[test]
fn the_tunnel_is_used_although_a_wider_route_covers_the_pods() {
    in_namespace(async || {
        let (mut node, remote) = cluster();
        node.outside.command("ip route replace fd00::/48 via fd01::1");
        check_addresses(&node);
        sync_second_node(&node, Mode::Vxlan);
        node.start(&[CLUSTER_CIDR, "--mode=vxlan"]);
        open(&remote, &pod("web", 2), WEB);
    });
}

#[test]
fn a_firewall_reload_does_not_open_the_tunnel_to_other_hosts() {
    reload_firewall("--mode=vxlan");
}

#[test]
fn a_firewall_reload_does_not_open_the_tunnel_in_direct_mode() {
    reload_firewall("--mode=direct");
}

fn reload_firewall(mode: &str) {
    in_namespace(async || {
        let (mut node, remote) = cluster();
        // The second node is behind a gateway, so direct mode uses the tunnel too.
        command("ip route add 172.16.0.2 via 172.16.0.9");
        command("ip route add fd01::2 via fd01::9");
        sync_second_node(&node, Mode::Vxlan);
        node.start(&[CLUSTER_CIDR, mode]);
        let web = pod("web", 2);
        open(&remote, &web, WEB);

        node.outside.command("ip link set cox-vxlan4 type vxlan local 172.16.0.9");
        node.outside.command("ip link set cox-vxlan6 type vxlan local fd01::9");
        drop_cached_routes(&node.outside);
        closed(&remote, &web, WEB);
        node.kill();
        command("nft flush ruleset");
        closed(&remote, &web, WEB);

        sync_second_node(&node, Mode::Vxlan);
        drop_cached_routes(&node.outside);
        for flag in ["--network-policy=true", "--network-policy=false"] {
            node.start(&[CLUSTER_CIDR, mode, flag]);
            open(&remote, &web, WEB);
        }
    });
}

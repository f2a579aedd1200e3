//! The `wireguard` mode beside a node that has no key. These cases hold with and without WireGuard in the kernel.
//! `hack/test machine wireguard` tests the tunnel itself.

use std::path::Path;

use netfilter::testing::{command, in_namespace};
use podnet::config::Mode;

use crate::cloud::{CLUSTER_CIDR, REMOTE, cluster, sync_second_node};
use crate::fail_closed::{OTHER_NODE, WEB, closed, open};
use crate::node::{Node, bridge_config, eventually, pod};

fn start_encrypted(node: &mut Node, flag: &str) {
    node.spawn(&[CLUSTER_CIDR, "--mode=wireguard", flag]);
    eventually("pods can start", || {
        let config = bridge_config();
        config["mtu"] == 1420 && config["ipam"]["resolvConf"].as_str().is_some_and(|gate| Path::new(gate).exists())
    });
    eventually("forged sources are dropped", || command("nft list ruleset").contains("filter-unencrypted"));
}

#[test]
fn pods_are_unreachable_before_the_api_server_answers() {
    in_namespace(async || {
        let (mut node, _remote) = cluster();
        *node.api.lists.lock() = serde_json::Value::Null;
        let blocked = || command("ip route show table all type unreachable").matches("metric 51844").count();
        for flag in ["--block-only=true", "--block-only=false"] {
            node.spawn(&[CLUSTER_CIDR, "--mode=wireguard", flag]);
            eventually("both IP families are blocked", || blocked() == 2);
            command("ip -4 route flush type unreachable");
            command("ip -6 route flush type unreachable");
        }
    });
}

#[test]
fn pod_traffic_is_blocked_instead_of_sent_unencrypted() {
    in_namespace(async || {
        let (mut node, remote) = cluster();
        node.api.lists.lock()["nodes"][1]["metadata"]["labels"]["node-role.kubernetes.io/control-plane"] = "".into();
        // Without its own routes, the node would reach the other pods through these.
        command("ip route add default via 172.16.0.2");
        command("ip route add default via fd01::2");
        sync_second_node(&node, Mode::Direct);
        node.start(&[CLUSTER_CIDR]);
        let web = pod("web", 2);
        open(&web, &remote, REMOTE);

        for flag in ["--network-policy=true", "--network-policy=false"] {
            start_encrypted(&mut node, flag);
            closed(&web, &remote, REMOTE);
            closed(&web, &node.outside, OTHER_NODE);
            closed(&remote, &web, WEB);
            open(&node.outside, &web, WEB);
            let specific = ["10.244.1.0/24 via 172.16.0.2", "fd00:0:0:1::/64 via fd01::2"];
            specific.iter().for_each(|route| drop(command(&format!("ip route add {route}"))));
            closed(&web, &remote, REMOTE);
            specific.iter().for_each(|route| drop(command(&format!("ip route delete {route}"))));
            node.kill();
            command("nft flush ruleset");
            closed(&web, &remote, REMOTE);
            closed(&web, &node.outside, OTHER_NODE);

            node.start(&[CLUSTER_CIDR]);
            open(&web, &remote, REMOTE);
            open(&remote, &web, WEB);
            open(&web, &node.outside, OTHER_NODE);
            for list in ["ip route show table all", "ip -4 rule", "ip -6 rule"] {
                assert!(!command(list).contains("51844"), "{list}");
            }
        }
    });
}

//! Decides which nodes are WireGuard peers, and which addresses each may use. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;

use super::PORT;
use crate::plan::{Plan, host_ips, pod_cidrs};
use crate::status;

/// The Node annotation with the node's public key, in base64.
pub const KEY_ANNOTATION: &str = "coxswain.io/wireguard-public-key";
/// This label can be trusted, because NodeRestriction prevents a node from setting it on itself.
const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
const KEY_BYTES: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub endpoint: Option<SocketAddr>,
    pub allowed: BTreeSet<IpNet>,
}

/// Peers by public key.
pub type Peers = BTreeMap<String, Peer>;

#[derive(Debug)]
struct RemoteNode {
    name: String,
    key: Option<String>,
    is_set_up: bool,
    peer: Peer,
}

/// The other nodes that have pods.
#[derive(Debug, Default)]
pub struct RemoteNodes {
    nodes: Vec<RemoteNode>,
    /// The addresses of control-plane nodes, which pods also reach through the tunnel, because cluster DNS runs there.
    /// Workers' addresses are excluded: a node reports its own, and could attract pods' traffic to any server.
    pub hosts: BTreeSet<IpNet>,
}

/// Returns the node's public key, if its annotation holds a valid one.
pub fn public_key_of(node: &Node) -> Option<&String> {
    let is_key = |text: &&String| BASE64_STANDARD.decode(text).is_ok_and(|bytes| bytes.len() == KEY_BYTES);
    node.annotations().get(KEY_ANNOTATION).filter(is_key)
}

pub fn is_control_plane(node: &Node) -> bool {
    node.labels().contains_key(CONTROL_PLANE_LABEL)
}

impl RemoteNodes {
    /// Selects the nodes that `plan` routes to.
    pub fn of<'a>(plan: &Plan, nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let mut nodes = Vec::from_iter(nodes);
        nodes.sort_by_key(|node| (node.creation_timestamp(), node.name_any()));
        let (mut remotes, mut unclaimed, mut owners) = (Vec::new(), plan.routes.clone(), BTreeMap::new());
        for node in nodes {
            let ips = host_ips(node);
            let mut allowed = BTreeSet::from_iter(pod_cidrs(node));
            allowed.retain(|cidr| unclaimed.get(cidr).is_some_and(|via| ips.contains(via)));
            if allowed.is_empty() {
                continue;
            }
            for cidr in &allowed {
                unclaimed.remove(cidr);
            }
            if is_control_plane(node) {
                // The newest Node wins, because a host may have registered again under another name.
                let others = ips.iter().filter(|ip| !plan.addresses.contains(ip));
                owners.extend(others.map(|ip| (IpNet::from(*ip), remotes.len())));
            }
            let is_usable = |ip: &&IpAddr| plan.addresses.iter().any(|own| own.is_ipv4() == ip.is_ipv4());
            let endpoint = ips.iter().find(is_usable).or(ips.first()).map(|ip| SocketAddr::new(*ip, PORT));
            let (key, is_set_up) = (public_key_of(node).cloned(), status::reports_network(node));
            remotes.push(RemoteNode { name: node.name_any(), key, is_set_up, peer: Peer { endpoint, allowed } });
        }
        for (host, owner) in &owners {
            remotes[*owner].peer.allowed.insert(*host);
        }
        Self { nodes: remotes, hosts: owners.into_keys().collect() }
    }

    /// Returns the peers, and the names of the nodes that report a working pod network but have no usable key.
    ///
    /// A key that several nodes publish stays with the one that has it in the `present` configuration, so that a node
    /// cannot disconnect another by copying its key.
    pub fn peers(&self, own_key: &str, present: &Peers) -> (Peers, Vec<String>) {
        let mut uses = BTreeMap::<&String, usize>::new();
        for key in self.nodes.iter().filter_map(|node| node.key.as_ref()) {
            *uses.entry(key).or_default() += 1;
        }
        let (mut peers, mut blocked) = (Peers::new(), Vec::new());
        for node in &self.nodes {
            let holds = |key| present.get(key).is_some_and(|peer| !peer.allowed.is_disjoint(&node.peer.allowed));
            match node.key.as_ref().filter(|key| *key != own_key && (uses[key] == 1 || holds(*key))) {
                Some(key) => drop(peers.insert(key.clone(), node.peer.clone())),
                None => blocked.extend(node.is_set_up.then(|| node.name.clone())),
            }
        }
        (peers, blocked)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn public_key(byte: u8) -> String {
        BASE64_STANDARD.encode([byte; KEY_BYTES])
    }

    /// Node `n` was created on day `n`, and has 192.168.0.`n` and the pods 10.244.`n`.0/24.
    fn node(n: u8, key: &str) -> Node {
        let metadata = json!({
            "name": format!("n{n}"),
            "creationTimestamp": format!("2026-01-0{n}T00:00:00Z"),
            "annotations": {KEY_ANNOTATION: key},
        });
        let status = json!({
            "addresses": [{"type": "InternalIP", "address": format!("192.168.0.{n}")}],
            "conditions": [{"type": "NetworkUnavailable", "status": "False"}],
        });
        let spec = json!({"podCIDR": format!("10.244.{n}.0/24")});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).expect("a Node")
    }

    fn control_plane(n: u8, key: &str) -> Node {
        let mut node = node(n, key);
        node.labels_mut().insert(CONTROL_PLANE_LABEL.into(), String::new());
        node
    }

    /// The view of node 1, whose key is `public_key(1)`.
    fn remotes(others: &[Node]) -> RemoteNodes {
        let nodes = [&[control_plane(1, &public_key(1))], others].concat();
        RemoteNodes::of(&crate::plan::desired_network("n1", &nodes).expect("a plan"), &nodes)
    }

    fn peer(n: u8, allowed: &[&str]) -> Peer {
        let endpoint = Some(SocketAddr::new([192, 168, 0, n].into(), PORT));
        Peer { endpoint, allowed: allowed.iter().map(|cidr| cidr.parse().expect("a CIDR")).collect() }
    }

    #[test]
    fn a_worker_may_use_its_pod_cidr_and_a_control_plane_also_its_address() {
        let remotes = remotes(&[node(2, &public_key(2)), control_plane(3, &public_key(3))]);
        let expected = [
            (public_key(2), peer(2, &["10.244.2.0/24"])),
            (public_key(3), peer(3, &["10.244.3.0/24", "192.168.0.3/32"])),
        ];
        assert_eq!(remotes.peers(&public_key(1), &Peers::new()), (expected.into(), Vec::new()));
    }

    #[test]
    fn nodes_without_a_usable_key_are_blocked_and_so_are_their_addresses() {
        let mut joining = node(5, "");
        joining.status.as_mut().expect("a status").conditions = None;
        let remotes = remotes(&[control_plane(2, "not a key"), node(3, "AAAA"), node(4, &public_key(1)), joining]);
        let (peers, blocked) = remotes.peers(&public_key(1), &Peers::new());
        assert_eq!((peers, blocked), (Peers::new(), ["n2", "n3", "n4"].map(String::from).into()));
        assert_eq!(remotes.hosts, peer(2, &["192.168.0.2/32"]).allowed);
    }

    #[test]
    fn a_copied_key_stays_with_the_node_that_has_it() {
        let remotes = remotes(&[node(2, &public_key(3)), node(3, &public_key(3))]);
        let present = Peers::from([(public_key(3), peer(3, &["10.244.3.0/24"]))]);
        assert_eq!(remotes.peers(&public_key(1), &present), (present, vec!["n2".to_owned()]));
        assert_eq!(remotes.peers(&public_key(1), &Peers::new()).0, Peers::new());
    }

    #[test]
    fn a_reused_address_goes_to_the_newer_node_and_a_copied_pod_cidr_stays_with_the_older() {
        let (old, mut new, mut copy) =
            (control_plane(2, &public_key(2)), control_plane(3, &public_key(3)), node(4, &public_key(4)));
        new.status.clone_from(&old.status);
        (copy.spec, copy.status) = (old.spec.clone(), old.status.clone());
        let expected = [
            (public_key(2), peer(2, &["10.244.2.0/24"])),
            (public_key(3), peer(2, &["10.244.3.0/24", "192.168.0.2/32"])),
        ];
        assert_eq!(remotes(&[copy, new, old]).peers(&public_key(1), &Peers::new()).0, expected.into());
    }
}

//! Derives the node's part of the rule configuration from the Node object and the host's interfaces.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use proxyrules::{Family, LocalDetector, NodePortAddresses};

use crate::config::{Config, DetectLocalMode};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The fields of a Node that affect the proxy. Changes to other fields are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    pub ips: BTreeSet<IpAddr>,
    pub zone: Option<String>,
    pub pod_cidrs: Vec<IpNet>,
    /// Load balancers may send traffic here: the node is not being deleted, nor tainted for removal by the autoscaler.
    pub eligible: bool,
}

impl NodeInfo {
    pub fn of(node: &Node) -> Self {
        let spec = node.spec.as_ref();
        let addresses = node.status.as_ref().and_then(|status| status.addresses.as_ref());
        let internal = addresses.into_iter().flatten().filter(|a| a.type_ == "InternalIP" || a.type_ == "ExternalIP");
        let labels = node.metadata.labels.as_ref();
        let taints = spec.and_then(|spec| spec.taints.as_ref()).into_iter().flatten();
        let leaving = taints.into_iter().any(|taint| taint.key == "ToBeDeletedByClusterAutoscaler");
        let pod_cidrs = spec.and_then(|spec| spec.pod_cidrs.as_ref()).into_iter().flatten();
        Self {
            ips: internal.filter_map(|address| address.address.parse().ok()).collect(),
            zone: labels.and_then(|labels| labels.get(ZONE_LABEL)).cloned(),
            pod_cidrs: pod_cidrs.filter_map(|cidr| cidr.parse().ok()).collect(),
            eligible: node.metadata.deletion_timestamp.is_none() && !leaving,
        }
    }

    /// Returns whether the rules can be rendered. NodeCIDR detection needs the node's pod CIDR first.
    pub(crate) fn can_render_rules(&self, config: &Config) -> bool {
        config.detect_local != DetectLocalMode::NodeCidr || !self.pod_cidrs.is_empty()
    }
}

/// The configuration of the rules of one family.
pub(crate) fn rules_config(
    config: &Config,
    node_info: &NodeInfo,
    family: Family,
    capabilities: netfilter::Capabilities,
) -> proxyrules::Config {
    let mut rules = proxyrules::Config::new(family, &config.node_name);
    rules.mode = config.mode;
    rules.zone.clone_from(&node_info.zone);
    let known = config.bind_address.iter().chain(&node_info.ips);
    rules.node_ips = known.copied().filter(|ip| family.contains(*ip)).collect();
    rules.local_detector = local_detector(config, node_info, family);
    rules.masquerade_bit = config.masquerade_bit;
    rules.masquerade_all = config.masquerade_all;
    rules.conntrack_tcp_be_liberal = config.conntrack.tcp_be_liberal;
    rules.random_fully = capabilities.random_fully;
    if !capabilities.any_mask {
        rules.compact_above = usize::MAX;
    }
    rules.localhost_node_ports = config.localhost_node_ports;
    rules.node_port_addresses = node_port_addresses(&config.node_port_addresses, &rules.node_ips, family);
    rules
}

fn local_detector(config: &Config, node_info: &NodeInfo, family: Family) -> LocalDetector {
    let of_family = |cidrs: &[IpNet]| {
        let cidr = cidrs.iter().find(|cidr| family.contains(cidr.addr()));
        cidr.map_or(LocalDetector::Unknown, |cidr| LocalDetector::Cidr(*cidr))
    };
    match &config.detect_local {
        DetectLocalMode::ClusterCidr => of_family(&config.cluster_cidrs),
        DetectLocalMode::NodeCidr => of_family(&node_info.pod_cidrs),
        DetectLocalMode::BridgeInterface(name) => LocalDetector::Interface(name.clone()),
        DetectLocalMode::InterfaceNamePrefix(prefix) => LocalDetector::Interface(format!("{prefix}+")),
    }
}

fn node_port_addresses(listed: &[String], node_ips: &BTreeSet<IpAddr>, family: Family) -> NodePortAddresses {
    if listed.iter().any(|address| address == "primary") {
        return NodePortAddresses::Only(node_ips.clone());
    }
    let nets: Vec<IpNet> = listed.iter().filter_map(|net| gosyntax::net::cidr(net)).collect();
    let mut nets = nets.iter().filter(|net| family.contains(net.addr())).peekable();
    if nets.peek().is_none() || nets.clone().any(|net| net.prefix_len() == 0) {
        return NodePortAddresses::All;
    }
    let local = local_ips();
    NodePortAddresses::Only(local.into_iter().filter(|ip| nets.clone().any(|net| net.contains(ip))).collect())
}

/// Addresses of this host's interfaces.
fn local_ips() -> Vec<IpAddr> {
    let interfaces = match nix::ifaddrs::getifaddrs() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            tracing::warn!(%error, "failed to list this node's IP addresses");
            return Vec::new();
        }
    };
    let ip = |address: nix::sys::socket::SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())))
    };
    interfaces.filter_map(|interface| interface.address.and_then(ip)).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::flags::Flags;

    #[test]
    fn liberal_conntrack_reaches_the_rules() {
        let flags = Flags::parse_from(["kube-proxy", "--hostname-override=n", "--conntrack-tcp-be-liberal"]);
        let config = Config::load(&flags).expect("valid");
        let rules = rules_config(&config, &NodeInfo::default(), Family::V4, netfilter::Capabilities::ALL);
        assert!(rules.conntrack_tcp_be_liberal);
    }
}

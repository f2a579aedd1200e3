//! The names of service ports and of their chains.
//!
//! A chain's name is a prefix and the first 16 characters of the base32 SHA-256 of its port or endpoint, because the
//! kernel limits a chain's name to 28 characters.

use std::fmt;

use k8s_openapi::api::core::v1::Service;
use sha2::{Digest, Sha256};

/// The bytes of the hash in a chain's name, which make 16 characters of base32.
const HASH_BYTES: usize = 10;

/// Namespace and name of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceKey {
    pub namespace: String,
    pub name: String,
}

impl ServiceKey {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    pub fn of(service: &Service) -> Self {
        let metadata = &service.metadata;
        Self::new(metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default())
    }
}

impl fmt::Display for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Parses a protocol. An absent one is TCP, and an unknown one is `None`.
    pub fn parse(name: Option<&str>) -> Option<Self> {
        match name {
            None | Some("" | "TCP") => Some(Self::Tcp),
            Some("UDP") => Some(Self::Udp),
            Some("SCTP") => Some(Self::Sctp),
            Some(_) => None,
        }
    }

    /// Returns the lower-case name, which iptables and the chain hashes use.
    pub(crate) fn as_lower(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

/// One port of one Service: the unit that gets chains. Two ports of a Service may share a number, but not a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServicePortName {
    pub service: ServiceKey,
    pub port: String,
}

impl fmt::Display for ServicePortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.port.is_empty() { write!(f, "{}", self.service) } else { write!(f, "{}:{}", self.service, self.port) }
    }
}

/// The chains of one service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceChains {
    /// Balances over the endpoints of the whole cluster.
    pub cluster: String,
    /// Balances over the endpoints on this node.
    pub local: String,
    /// Handles traffic to node ports, external IPs and load balancer IPs.
    pub external: String,
    /// Checks a load balancer's source ranges.
    pub firewall: String,
}

impl ServiceChains {
    pub fn new(port_name: &str, protocol: Protocol) -> Self {
        let hash = hash(&[port_name, protocol.as_lower()]);
        Self {
            cluster: format!("KUBE-SVC-{hash}"),
            local: format!("KUBE-SVL-{hash}"),
            external: format!("KUBE-EXT-{hash}"),
            firewall: format!("KUBE-FW-{hash}"),
        }
    }
}

/// The chain that sends traffic of a service port to one endpoint (`ip:port`).
pub(crate) fn endpoint_chain(port_name: &str, protocol: Protocol, endpoint: &str) -> String {
    format!("KUBE-SEP-{}", hash(&[port_name, protocol.as_lower(), endpoint]))
}

/// Returns whether the chain belongs to one service port, and must be deleted with it.
pub(crate) fn is_service_chain(name: &str) -> bool {
    ["KUBE-SVC-", "KUBE-SVL-", "KUBE-EXT-", "KUBE-FW-", "KUBE-SEP-"].iter().any(|prefix| name.starts_with(prefix))
}

/// Returns the number that identifies an endpoint in the nftables affinity set. It has only 31 bits, because nft adds
/// to it: it is the offset of a `numgen` expression.
pub(crate) fn endpoint_number(port_name: &str, protocol: Protocol, endpoint: &str) -> u32 {
    let digest = Sha256::digest([port_name, protocol.as_lower(), endpoint].concat());
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]) >> 1
}

pub(crate) fn hash(parts: &[&str]) -> String {
    data_encoding::BASE32.encode(&Sha256::digest(parts.concat())[..HASH_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_names_match_upstream() {
        let check = |name: &str, protocol, expected: &str| {
            assert_eq!(ServiceChains::new(name, protocol).cluster, expected);
        };
        check("default/kubernetes:https", Protocol::Tcp, "KUBE-SVC-NPX46M4PTMTKRN6Y");
        check("kube-system/kube-dns:dns", Protocol::Udp, "KUBE-SVC-TCOU7JCQXEZGVUNU");
        check("kube-system/kube-dns:dns-tcp", Protocol::Tcp, "KUBE-SVC-ERIFXISQEP7F7OF4");
        check("ns1/svc1:p80", Protocol::Tcp, "KUBE-SVC-XPGD46QRK7WJZT7O");
        assert_eq!(endpoint_chain("ns1/svc1:p80", Protocol::Tcp, "10.180.0.1:80"), "KUBE-SEP-SXIVWICOYRO3J4NJ");
    }

    #[test]
    fn a_port_without_a_name_leaves_no_colon() {
        let name = ServicePortName { service: ServiceKey::new("a", "b"), port: String::new() };
        assert_eq!(name.to_string(), "a/b");
    }
}

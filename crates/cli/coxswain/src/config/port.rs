//! A published port: `[[ADDRESS:]HOST_PORT:]NODE_PORT[/udp][@NODE]`.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Tcp { "tcp" } else { "udp" })
    }
}

/// A port of the host that is forwarded to a NodePort or hostPort of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Port {
    pub host: SocketAddr,
    pub node: String,
    pub node_port: u16,
    pub protocol: Protocol,
}

impl Port {
    /// Whether the host cannot listen on both ports at once.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        let (a, b) = (self.host.ip(), other.host.ip());
        (self.protocol, self.host.port()) == (other.protocol, other.host.port())
            && (a == b || a.is_unspecified() || b.is_unspecified())
    }

    fn parse(text: &str) -> Option<Self> {
        let (text, node) = text.split_once('@').unwrap_or((text, "node-1"));
        let (text, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let protocol =
            [Protocol::Tcp, Protocol::Udp].into_iter().find(|p| protocol.eq_ignore_ascii_case(&p.to_string()))?;
        let (host, node_port) = text.rsplit_once(':').unwrap_or((text, text));
        let host =
            host.parse().ok().or_else(|| Some(SocketAddr::from((Ipv4Addr::LOCALHOST, host.parse::<u16>().ok()?))))?;
        let node_port = node_port.parse::<NonZeroU16>().ok()?.get();
        (host.port() != 0).then(|| Self { host, node: node.to_owned(), node_port, protocol })
    }
}

impl FromStr for Port {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text).ok_or_else(|| {
            "expected [ADDRESS:]HOST_PORT:NODE_PORT[/udp][@NODE] with ports from 1 to 65535, such as 8080:30080"
                .to_owned()
        })
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}@{}", self.host, self.node_port, self.protocol, self.node)
    }
}

impl TryFrom<String> for Port {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Port> for String {
    fn from(port: Port) -> Self {
        port.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::Port;

    #[test]
    fn the_defaults_are_loopback_tcp_and_the_first_node() {
        let full = |text: &str| text.parse::<Port>().expect("valid").to_string();
        assert_eq!(full("8080:30080"), "127.0.0.1:8080:30080/tcp@node-1");
        assert_eq!(full("[::]:53:54/UDP@node-2"), "[::]:53:54/udp@node-2");
    }
}

//! The syntax of `--to`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The destination of a connection: `service/[NAMESPACE/]NAME`, `pod/[NAMESPACE/]NAME` or an IP address, followed by
/// `:PORT[/PROTOCOL]`. A Service with one port needs no port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    pub(crate) host: Host,
    pub(crate) namespace: Option<String>,
    /// A number or a name.
    pub(crate) port: Option<String>,
    pub(crate) protocol: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Service(String),
    Pod(String),
    Address(IpAddr),
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).map_err(|problem| format!("invalid destination {text:?}: {problem}"))
    }
}

fn parse(text: &str) -> Result<Destination, &'static str> {
    const SYNTAX: &str = "expected service/[NAMESPACE/]NAME:PORT, pod/[NAMESPACE/]NAME:PORT or IP:PORT";
    let is_name = |name: &str| api::names::dns_1123_subdomain(name).is_empty();
    let (host, port) = text.rsplit_once(':').map_or((text, None), |(host, port)| (host, Some(port)));
    let (port, protocol) = match port.and_then(|port| port.split_once('/')) {
        Some((port, protocol)) => {
            let known = ["TCP", "UDP", "SCTP"].into_iter().find(|known| known.eq_ignore_ascii_case(protocol));
            (Some(port), Some(known.ok_or("the protocol must be tcp, udp or sctp")?))
        }
        None => (port, None),
    };
    let (kind, namespace, name) = match Vec::from_iter(host.split('/'))[..] {
        [address] => (None, None, address),
        [kind, name] if is_name(name) => (Some(kind), None, name),
        [kind, namespace, name] if is_name(namespace) && is_name(name) => {
            (Some(kind), Some(namespace.to_owned()), name)
        }
        _ => return Err(SYNTAX),
    };
    let host = match kind.map(str::to_lowercase).as_deref() {
        Some("service" | "services" | "svc") => Host::Service(name.to_owned()),
        Some("pod" | "pods" | "po") => Host::Pod(name.to_owned()),
        Some(_) => return Err(SYNTAX),
        None => Host::Address(format!("{name}:1").parse::<std::net::SocketAddr>().map_err(|_| SYNTAX)?.ip()),
    };
    let port = match (port, &host) {
        (None, Host::Service(_)) => None,
        (None, _) => return Err("add :PORT"),
        (Some(name), Host::Service(_) | Host::Pod(_)) if is_name(name) && name.contains(char::is_alphabetic) => {
            Some(name.to_owned())
        }
        (Some(number), _) => {
            Some(number.parse::<std::num::NonZeroU16>().map_err(|_| "the port must be from 1 to 65535")?.to_string())
        }
    };
    Ok(Destination { host, namespace, port, protocol })
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = self.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default();
        match &self.host {
            Host::Service(name) => write!(f, "service/{scope}{name}"),
            Host::Pod(name) => write!(f, "pod/{scope}{name}"),
            Host::Address(IpAddr::V4(address)) => write!(f, "{address}"),
            Host::Address(address) => write!(f, "[{address}]"),
        }?;
        self.port.iter().try_for_each(|port| write!(f, ":{port}"))?;
        self.protocol.iter().try_for_each(|protocol| write!(f, "/{protocol}"))
    }
}

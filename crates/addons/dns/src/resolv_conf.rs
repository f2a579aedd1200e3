//! The name servers and search domains of a resolv.conf.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::Path;

use hickory_proto::rr::Name;

const DNS_PORT: u16 = 53;
/// The C library also ignores further name servers.
const MAX_NAME_SERVERS: usize = 3;

#[derive(Debug, Default, PartialEq)]
pub struct ResolvConf {
    pub servers: Vec<SocketAddr>,
    pub search_domains: Vec<Name>,
}

impl ResolvConf {
    /// A file that cannot be read counts as empty, because it may appear once the network is up.
    pub fn read(path: &Path, own: &[SocketAddr]) -> Self {
        let text = daemon::text::read_lossy(path).unwrap_or_else(|error| {
            tracing::warn!(%error, ?path, "failed to read --resolv-conf; DNS queries for external names are refused");
            String::new()
        });
        Self::parse(&text, own)
    }

    /// Leaves out this server's `own` addresses, which would cause a forwarding loop. Only the last `search` line counts.
    fn parse(text: &str, own: &[SocketAddr]) -> Self {
        let values = |keyword: &'static str| {
            let lines = daemon::config::lines(text).map(str::split_whitespace);
            lines.filter_map(move |mut words| (words.next() == Some(keyword)).then_some(words))
        };
        let servers = values("nameserver").filter_map(|mut words| server_address(words.next()?)).take(MAX_NAME_SERVERS);
        let domains = values("search").next_back().into_iter().flatten();
        let domains = domains.filter_map(|word| Name::parse(word, Some(&Name::root())).ok());
        Self {
            servers: servers.filter(|server| !own.iter().any(|bound| receives_packets_for(*bound, *server))).collect(),
            search_domains: domains.filter(|name| !name.is_root()).collect(),
        }
    }
}

/// Parses an IP address. An IPv6 address may have a zone, which is the name or index of an interface: `fe80::1%eth0`.
pub fn server_address(text: &str) -> Option<SocketAddr> {
    let Some((ip, zone)) = text.split_once('%') else { return Some((text.parse::<IpAddr>().ok()?, DNS_PORT).into()) };
    let interface = nix::net::if_::if_nametoindex(zone).ok().or_else(|| zone.parse().ok())?;
    Some(SocketAddrV6::new(ip.parse().ok()?, DNS_PORT, 0, interface).into())
}

/// Returns whether a socket that is `bound` receives packets for `to`. One on `::` receives both IP families, and one
/// on 0.0.0.0 only IPv4.
fn receives_packets_for(bound: SocketAddr, to: SocketAddr) -> bool {
    let anywhere = bound.ip().is_unspecified() && (bound.is_ipv6() || to.is_ipv4());
    bound == to || (anywhere && bound.port() == to.port() && to.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(text: &str, own: &str) -> Vec<String> {
        ResolvConf::parse(text, &[own.parse().expect("an address")]).servers.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_name_servers_count() {
        let text = "# nameserver 1.1.1.1\nsearch a b\nnameserver 10.0.0.1\nnameserver\tfd00::1 # two\nnameserver x\n";
        assert_eq!(servers(text, "0.0.0.0:53"), ["10.0.0.1:53", "[fd00::1]:53"]);
    }

    #[test]
    fn a_link_local_server_keeps_its_interface() {
        let text = "nameserver fe80::3%lo\nnameserver fe80::4%7\nnameserver fe80::5%absent\nnameserver 10.0.0.1%lo";
        assert_eq!(servers(text, "0.0.0.0:53"), ["[fe80::3%1]:53", "[fe80::4%7]:53"]);
    }

    #[test]
    fn a_loopback_upstream_is_excluded_only_on_our_port() {
        let is_ours = |bound, to| servers(&format!("nameserver {to}"), bound).is_empty();
        assert!(is_ours("0.0.0.0:53", "127.0.0.53") && is_ours("[::]:53", "127.0.0.1"));
        assert!(is_ours("10.0.0.1:53", "10.0.0.1"));
        assert!(!is_ours("0.0.0.0:1053", "127.0.0.53") && !is_ours("0.0.0.0:53", "::1"));
    }

    #[test]
    fn the_last_search_line_counts() {
        let names = ResolvConf::parse("search old\nsearch a.example . b.\n# search c\n", &[]).search_domains;
        assert_eq!(Vec::from_iter(names.iter().map(Name::to_string)), ["a.example.", "b."]);
    }
}

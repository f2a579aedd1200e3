//! Validates names and IP addresses. It re-exports `api::names` under the short names that this crate uses.

use std::net::IpAddr;

pub use api::names::{
    config_map_key, dns_1123_label as dns_label, dns_1123_subdomain as dns_subdomain, env_var_name as env_name,
    http_header_name as http_header, label_value, port_name, qualified_name,
    wildcard_dns_1123_subdomain as wildcard_subdomain,
};

const IP: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";

/// Validates an IP address, rejecting notations that programs parse differently.
pub fn ip(value: &str) -> Vec<String> {
    let why = match value.parse::<IpAddr>() {
        Ok(ip) if ip.to_canonical() != ip => "must not be an IPv4-mapped IPv6 address",
        Ok(_) => return Vec::new(),
        Err(_) if gosyntax::net::ip(value).is_some() => "must not have leading 0s",
        Err(_) => IP,
    };
    vec![why.to_owned()]
}

pub fn cidr(value: &str) -> Vec<String> {
    let (address, bits) = value.split_once('/').unwrap_or_default();
    let net = gosyntax::net::cidr(value);
    let padded = address.parse::<IpAddr>().is_err() || (bits.len() > 1 && bits.starts_with('0'));
    let why = match net {
        None => "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        Some(_) if padded => "must not have leading 0s in IP or prefix length",
        Some(net) if net.addr().to_canonical() != net.addr() => "must not have an IPv4-mapped IPv6 address",
        Some(net) if net.trunc() != net => "must not have bits set beyond the prefix length",
        Some(_) => return Vec::new(),
    };
    vec![why.to_owned()]
}

/// A domain that resolvers search: labels may have underscores, also at their start.
pub(crate) fn search_domain(value: &str) -> Vec<String> {
    const MESSAGE: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', \
        '-' or '.', and must start and end with an alphanumeric character";
    const PATTERN: &str = r"_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*";
    let plain = value.strip_prefix('_').unwrap_or(value).replace("._", ".").replace('_', "-");
    let reworded = |why: String| {
        if why.contains("regex") { api::names::regex_error(MESSAGE, PATTERN, &["example.com"]) } else { why }
    };
    dns_subdomain(&plain).into_iter().map(reworded).collect()
}

pub(crate) fn path_segment(value: &str) -> Vec<String> {
    api::names::path_segment(value, false)
}

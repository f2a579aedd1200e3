//! Validates registry names and mirror URLs, and renders containerd's `hosts.toml` and credential tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::ensure;
use serde_json::Value;
use url::{Host, Position, Url};

/// The name of the CRI plugin in version 2 of containerd's `config.toml`.
pub const CRI_PLUGIN: &str = "io.containerd.grpc.v1.cri";

/// Parses a URL whose scheme may be omitted.
pub fn parse_url(text: &str) -> Option<Url> {
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    Url::parse(&full).ok().filter(Url::has_host)
}

/// The address of a URL, if it is on a loopback interface.
pub fn loopback_address(url: &str) -> Option<SocketAddr> {
    let url = parse_url(url)?;
    let address: IpAddr = match url.host()? {
        Host::Domain("localhost") => Ipv4Addr::LOCALHOST.into(),
        Host::Domain(other) => other.parse().ok()?,
        Host::Ipv4(address) => address.into(),
        Host::Ipv6(address) => address.into(),
    };
    address.is_loopback().then_some(SocketAddr::new(address, url.port_or_known_default()?))
}

/// Accepts `HOST` and `HOST:PORT`. Such a name is also safe to use as a file name.
pub fn validate_name(host: &str) -> anyhow::Result<()> {
    let is_host = host.starts_with(|c: char| c.is_ascii_alphanumeric())
        && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-:".contains(c));
    let shown = host.rsplit_once('@').map_or_else(|| host.to_owned(), |(_, rest)| format!("***@{rest}"));
    ensure!(
        is_host && parse_url(host).is_some(),
        "invalid registry {shown:?}; use HOST or HOST:PORT, without a scheme"
    );
    Ok(())
}

/// Accepts an HTTP or HTTPS URL without credentials as a mirror of `host`.
pub fn validate_mirror(host: &str, mirror: &str) -> anyhow::Result<()> {
    let is_valid = Url::parse(mirror).is_ok_and(|url| {
        matches!(url.scheme(), "http" | "https") && url.username().is_empty() && url.password().is_none()
    });
    ensure!(is_valid, "each mirror of {host} must be an http:// or https:// URL without credentials");
    Ok(())
}

/// A TOML string. Its escapes are those of JSON.
pub fn quote(text: &str) -> String {
    Value::from(text).to_string()
}

/// The host that containerd contacts for a registry.
pub fn endpoint(host: &str) -> &str {
    if matches!(host, "docker.io" | "index.docker.io") { "registry-1.docker.io" } else { host }
}

/// The host and port of a URL as they are written. containerd looks up credentials by this text.
pub fn raw_host_port(url: &str) -> &str {
    url.split('/').nth(2).unwrap_or_default()
}

/// The `hosts.toml` of one registry, or without `host` that of all others.
///
/// `tls` returns the TLS lines for a registry or a mirror's host, if it has settings. `insecure` allows plain HTTP.
pub fn hosts_toml(
    host: Option<&str>,
    mirrors: &[String],
    insecure: bool,
    tls: &dyn Fn(&str) -> Option<String>,
) -> String {
    let server = host.map(|host| format!("https://{}", endpoint(host)));
    let own_tls = host.and_then(tls).unwrap_or_default();
    let mut text = match host {
        Some(host) if insecure || loopback_address(host).is_some() => {
            format!("server = {}\n", quote(&format!("http://{}", endpoint(host))))
        }
        _ => server.as_ref().map(|server| format!("server = {}\n{own_tls}", quote(server))).unwrap_or_default(),
    };
    let mut seen = BTreeSet::new();
    for url in mirrors.iter().chain(&server).filter(|url| seen.insert(*url)) {
        let parsed = parse_url(url);
        let tls = if Some(url) == server.as_ref() {
            Some(own_tls.clone())
        } else {
            tls(raw_host_port(url)).or_else(|| tls(&parsed.as_ref()?[Position::BeforeHost..Position::AfterPort]))
        };
        let _ = writeln!(text, "\n[host.{}]\ncapabilities = [\"pull\", \"resolve\"]", quote(url));
        // containerd would append `/v2` to a path such as that of a Harbor proxy project, `/v2/PROJECT`.
        if parsed.is_some_and(|url| url.path().trim_end_matches('/').starts_with("/v2/")) {
            text += "override_path = true\n";
        }
        text += &tls.unwrap_or_default();
    }
    text
}

/// The credential tables of `config.toml`, from hosts with their usernames and passwords.
///
/// containerd uses each table only for requests to that host, whether it is a registry or a mirror.
pub fn auth_toml<'a>(plugin: &str, logins: impl IntoIterator<Item = (&'a str, &'a str, &'a str)>) -> String {
    let logins = logins.into_iter().map(|(host, username, password)| (endpoint(host), [username, password]));
    let mut text = String::new();
    for (host, login) in BTreeMap::from_iter(logins) {
        let ([plugin, host], [username, password]) = ([plugin, host].map(quote), login.map(quote));
        let table = format!("plugins.{plugin}.registry.configs.{host}.auth");
        let _ = writeln!(text, "\n[{table}]\n  username = {username}\n  password = {password}");
    }
    text
}

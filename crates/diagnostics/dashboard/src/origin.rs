//! Host and Origin checks, against DNS rebinding and requests from other sites.

use std::net::IpAddr;

use http::header::{HOST, ORIGIN, UPGRADE};
use http::uri::Authority;
use http::{HeaderMap, StatusCode};

use crate::response::{Failure, Result};

pub struct OriginPolicy {
    pub has_tls: bool,
    /// The host names of `--allowed-hosts`, in lower case.
    pub allowed_hosts: Vec<String>,
}

fn ip_address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || ip_address(host).is_some_and(|ip| ip.is_loopback())
}

impl OriginPolicy {
    /// Checks a request that arrived at `local_ip`. The Host may have any port, so that SSH tunnels work.
    pub fn check(&self, headers: &HeaderMap, local_ip: IpAddr) -> Result<()> {
        let authority = headers.get(HOST).and_then(|host| host.to_str().ok()).filter(|host| !host.contains('@'));
        let authority = authority.and_then(|host| host.to_ascii_lowercase().parse::<Authority>().ok());
        let authority = authority.ok_or_else(|| Failure::bad_request("invalid Host header"))?;
        let host = authority.host();
        let is_own = is_loopback(host) || ip_address(host) == Some(local_ip.to_canonical());
        if !is_own && !self.allowed_hosts.iter().any(|allowed| allowed == host) {
            return Err(Failure::new(StatusCode::FORBIDDEN, format!("host {host:?} is not in --allowed-hosts")));
        }
        // If we serve no TLS, hosts other than loopback reach us through a reverse proxy, which must use HTTPS.
        let scheme = if self.has_tls || !is_loopback(host) { "https" } else { "http" };
        let expected = format!("{scheme}://{authority}");
        // Browsers omit Origin on same-origin GET requests, but never on WebSockets.
        let is_missing = headers.contains_key(UPGRADE) && !headers.contains_key(ORIGIN);
        if is_missing || headers.get_all(ORIGIN).iter().any(|origin| *origin != expected) {
            return Err(Failure::new(StatusCode::FORBIDDEN, format!("the Origin header must be {expected}")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_hosts_and_their_exact_origins_pass() {
        for (has_tls, host, origin, expected) in [
            (false, "127.0.0.1:81", None, true),
            (false, "LOCALHOST:81", Some("http://localhost:81"), true),
            (false, "[::1]:81", Some("http://[::1]:81"), true),
            (false, "127.0.0.1:81", Some("http://127.0.0.1:82"), false),
            (false, "127.0.0.1:81", Some("null"), false),
            (false, "localhost.other.test", None, false),
            (false, "other.test@localhost", None, false),
            (false, "other.test", Some("https://other.test"), false),
            (false, "dash.test", Some("https://dash.test"), true),
            (false, "dash.test", Some("http://dash.test"), false),
            (false, "", None, false),
            (true, "localhost:81", Some("http://localhost:81"), false),
            (true, "192.0.2.1:81", Some("https://192.0.2.1:81"), true),
            (true, "192.0.2.2:81", None, false),
        ] {
            let pairs = [(HOST, host)].into_iter().chain(origin.map(|origin| (ORIGIN, origin)));
            let headers = pairs.map(|(name, value)| (name, http::HeaderValue::from_static(value))).collect();
            let policy = OriginPolicy { has_tls, allowed_hosts: vec!["dash.test".to_owned()] };
            let result = policy.check(&headers, "::ffff:192.0.2.1".parse().expect("an address"));
            assert_eq!(result.is_ok(), expected, "{host} {origin:?}");
        }
    }
}

//! HTTP, HTTPS and SOCKS5 proxies, selected by `proxy-url` or by the environment.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use anyhow::Context as _;
use futures::{FutureExt as _, TryFutureExt as _};
use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tower::BoxError;

use super::dial::{Dial, Stream};
use super::url::{is_https, origin, port};

/// Selects the proxy for a URL. The default connects directly.
#[derive(Clone, Debug, Default)]
pub struct Proxy {
    http: Option<Intercept>,
    https: Option<Intercept>,
    /// The hosts that are not proxied, in the syntax of `NO_PROXY` and in lower case.
    exceptions: Arc<str>,
}

impl Proxy {
    /// Uses `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, in upper or lower case. Loopback is never proxied.
    pub(crate) fn from_env() -> Self {
        static PROXY: LazyLock<Proxy> = LazyLock::new(|| Proxy::from_variables(|name| std::env::var(name).ok()));
        PROXY.clone()
    }

    fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Self {
        let non_empty = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let read = |name: &str| non_empty(name).or_else(|| non_empty(&name.to_lowercase()));
        let proxy = |variable: &str| {
            parse(&read(variable)?).inspect_err(|error| tracing::warn!(variable, %error, "ignoring invalid proxy")).ok()
        };
        let exceptions = format!("localhost,127.0.0.0/8,::1,{}", read("NO_PROXY").unwrap_or_default());
        Self { http: proxy("HTTP_PROXY"), https: proxy("HTTPS_PROXY"), exceptions: exceptions.to_lowercase().into() }
    }

    /// Uses one proxy for every URL.
    pub(crate) fn fixed(url: &str) -> anyhow::Result<Self> {
        let proxy = Some(parse(url)?);
        Ok(Self { http: proxy.clone(), https: proxy, exceptions: "".into() })
    }

    /// Returns whether requests for `url` use a proxy.
    pub fn applies_to(&self, url: &Uri) -> bool {
        self.select(url).is_some()
    }

    fn select(&self, url: &Uri) -> Option<&Intercept> {
        let proxy = if is_https(url) { self.https.as_ref()? } else { self.http.as_ref()? };
        let host = url.host()?.trim_matches(['[', ']']).to_lowercase();
        (!self.exceptions.split(',').any(|entry| matches(entry.trim(), &host, port(url)))).then_some(proxy)
    }

    /// Returns the `Proxy-Authorization` header of a request that is forwarded instead of tunneled.
    pub(super) fn authorization(&self, url: &Uri) -> Option<HeaderValue> {
        if is_https(url) { None } else { self.select(url)?.basic_auth().cloned() }
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.http.iter().chain(&self.https).any(|proxy| is_https(proxy.uri()))
    }

    /// Returns a dialer that reaches HTTP and HTTPS proxies with `to_proxy`, and everything else with `direct`.
    pub(super) fn dial(self, direct: Dial, to_proxy: Dial) -> Dial {
        Dial::from_fn(move |url| {
            let Some(proxy) = self.select(&url) else { return direct.open(url) };
            let address = origin(proxy.uri());
            let context = format!("proxyconnect {address}");
            let dialing = if matches!(address.scheme_str(), Some("socks5" | "socks5h")) {
                let mut socks = SocksV5::new(address, direct.clone());
                if let Some((name, password)) = proxy.raw_auth() {
                    socks = socks.with_auth(name.to_owned(), password.to_owned());
                }
                Dial::new(socks).open(origin(&url))
            } else if is_https(&url) {
                let mut tunnel = Tunnel::new(address, to_proxy.clone());
                if let Some(authorization) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(authorization.clone());
                }
                Dial::new(tunnel).open(url)
            } else {
                to_proxy.open(address).map_ok(Stream::via_http_proxy).boxed()
            };
            // The causes are flattened because some callers show only the innermost one.
            dialing
                .map_err(move |error| BoxError::from(format!("{context}: {:#}", anyhow::Error::from_boxed(error))))
                .boxed()
        })
    }
}

/// The error does not quote the URL, which may contain a password.
fn parse(url: &str) -> anyhow::Result<Intercept> {
    let proxy = Matcher::builder().all(url).build_lossy().intercept(&Uri::from_static("https://any"));
    proxy
        .filter(|proxy| matches!(proxy.uri().scheme_str(), Some("http" | "https" | "socks5" | "socks5h")))
        .context("must be an http, https or socks5 URL")
}

/// Matches a `NO_PROXY` entry by Go's rules. hyper-util's matcher lacks ports, `*.domain`, and `*` for IP addresses.
fn matches(entry: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if let Ok(network) = entry.parse::<ipnet::IpNet>() {
        return address.is_some_and(|address| network.contains(&address));
    }
    let name = match entry.rsplit_once(':').filter(|(name, _)| name.ends_with(']') || !name.contains(':')) {
        Some((name, only)) if only.parse() == Ok(port) => name,
        Some(_) => return false,
        None => entry,
    };
    match (name.trim_matches(['[', ']']), address) {
        ("", _) => false,
        ("*", _) => true,
        (name, Some(address)) => name.parse() == Ok(address),
        (name, None) => host == name || host.ends_with(&format!(".{}", name.trim_start_matches(['*', '.']))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_follows_go() {
        let is_proxied = |no_proxy: &str, url: &str| {
            let proxy = Proxy::from_variables(|name| match name {
                "https_proxy" => Some("proxy.test:3128".into()),
                "NO_PROXY" => Some(no_proxy.into()),
                _ => Some(String::new()),
            });
            proxy.applies_to(&url.parse().expect("a URL"))
        };
        assert!(!is_proxied("", "http://a.test"));
        for (no_proxy, direct, proxied) in [
            ("", "localhost 127.0.0.2 [::1]", "a.test other."),
            ("A.test, 10.0.0.0/8,", "a.test b.A.test 10.1.1.1", "ba.test 11.1.1.1"),
            (".a.test,*.b.test", "x.a.test x.b.test", "a.test b.test"),
            ("a.test:443,[fd00::1]:8,fd00::2", "a.test [fd00::1]:8 [fd00::2]", "a.test:8 [fd00::1]"),
            ("*", "a.test 10.1.1.1", ""),
        ] {
            for (hosts, expected) in [(direct, false), (proxied, true)] {
                for host in hosts.split_whitespace() {
                    assert_eq!(is_proxied(no_proxy, &format!("https://{host}")), expected, "{no_proxy} {host}");
                }
            }
        }
    }
}

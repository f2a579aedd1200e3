//! The daemons' unauthenticated health endpoints. The store and the API server are checked through their clients
//! instead. Pure.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::config::Host;
use crate::daemons::{CERTS_UNIT, Daemon, LOAD_BALANCER, VIRTUAL_IP};

const SECURE: &[&str] = &["bind-address", "secure-port"];
const METRICS_ADDRESS_FLAGS: &[&str] = &["metrics-bind-address"];

pub struct HealthEndpoint {
    scheme: &'static str,
    pub default_address: SocketAddr,
    pub path: &'static str,
    /// The flags that change the address. They override the `fields` of the daemon's configuration file.
    flags: &'static [&'static str],
    fields: Vec<String>,
}

impl HealthEndpoint {
    pub fn of(daemon: &Daemon, host: &Host) -> Option<Self> {
        let own = daemon.port(host);
        let (scheme, port, path, flags, fields): (_, _, _, &[_], &[_]) = match daemon.name {
            "kube-controller-manager" | "kube-scheduler" | "kube-metrics" => ("https", own, "/readyz", SECURE, &[]),
            CERTS_UNIT | VIRTUAL_IP => ("http", own, "/readyz", &[], &[]),
            "kube-podnet" | LOAD_BALANCER => ("http", own, "/readyz", METRICS_ADDRESS_FLAGS, &[]),
            "kube-dns" => ("http", 9153, "/readyz", METRICS_ADDRESS_FLAGS, &[]),
            "kube-proxy" => ("http", own, "/livez", &["healthz-bind-address"], &[&host.proxy["healthzBindAddress"]]),
            "kubelet" => (
                "http",
                10248,
                "/healthz",
                &["healthz-bind-address", "healthz-port"],
                &[&host.kubelet["healthzBindAddress"], &host.kubelet["healthzPort"]],
            ),
            _ => return None,
        };
        let text = |field: &&serde_json::Value| {
            field.as_u64().map(|port| port.to_string()).or(field.as_str().map(str::to_owned))
        };
        let fields = fields.iter().filter_map(text).filter(|value| !value.is_empty()).collect();
        Some(Self { scheme, default_address: (Ipv4Addr::LOCALHOST, port).into(), path, flags, fields })
    }

    /// Returns the endpoint of a daemon with these arguments, or `None` if they disable it.
    pub fn address(&self, args: &[String]) -> Option<SocketAddr> {
        let words = Vec::from_iter(args.iter().flat_map(|arg| arg.splitn(2, '=')));
        let given =
            |flag: &&str| words.windows(2).rfind(|two| two[0].strip_prefix("--") == Some(flag)).map(|two| two[1]);
        let value = self.fields.iter().map(String::as_str).chain(self.flags.iter().filter_map(given));
        let mut at = value.fold(self.default_address, with_override);
        if at.ip().is_unspecified() {
            at.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        (at.port() != 0).then_some(at)
    }

    pub fn url(&self, at: SocketAddr) -> String {
        format!("{}://{at}", self.scheme)
    }
}

/// Overrides the IP address, the port or both. An empty value gives port 0, which disables the endpoint.
fn with_override(at: SocketAddr, value: &str) -> SocketAddr {
    match (value.parse::<SocketAddr>(), value.parse::<IpAddr>()) {
        (Ok(both), _) => both,
        (_, Ok(ip)) => (ip, at.port()).into(),
        _ => (at.ip(), value.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::host;

    #[test]
    fn flags_and_fields_override_the_health_address() {
        let mut host = host(true);
        host.kubelet["healthzPort"] = 7.into();
        for (name, args, expected) in [
            ("kube-scheduler", "", Some("127.0.0.1:10259")),
            ("kube-scheduler", "--bind-address=192.0.2.1 --secure-port 9", Some("192.0.2.1:9")),
            ("kube-scheduler", "--secure-port=0", None),
            ("kube-proxy", "--healthz-bind-address=0.0.0.0:1 --healthz-bind-address=[::]:2", Some("127.0.0.1:2")),
            ("kube-podnet", "--metrics-bind-address=", None),
            ("kubelet", "--port=1", Some("127.0.0.1:7")),
            ("kubelet", "--healthz-port=8", Some("127.0.0.1:8")),
        ] {
            let daemon = crate::daemons::of(&host).find(|daemon| daemon.name == name).expect("a daemon");
            let args = Vec::from_iter(args.split(' ').map(str::to_owned));
            let found = HealthEndpoint::of(daemon, &host).expect("it tells").address(&args);
            assert_eq!(found.map(|at| at.to_string()).as_deref(), expected, "{name} {args:?}");
        }
    }
}

//! The `EgressSelectorConfiguration` file, and its validation.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use http::Uri;
use serde::Deserialize;
use serde::de::IgnoredAny;

const VERSIONS: &[&str] = &["apiserver.k8s.io/v1beta1", "apiserver.k8s.io/v1alpha1"];

/// A class of outgoing connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Network {
    /// Webhooks that are named by URL or kubeconfig, and the trace collector.
    ControlPlane,
    /// Kubelets, pods and Services, including webhooks and API servers behind a Service.
    Cluster,
    /// The etcd servers.
    Etcd,
}

/// How one network is reached.
#[derive(Debug, PartialEq)]
pub(super) enum Route {
    Direct,
    Grpc(PathBuf),
    ConnectUnix(PathBuf),
    ConnectTcp(Uri, Option<TlsConfig>),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    #[serde(default, rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(default, rename = "kind")]
    _kind: IgnoredAny,
    egress_selections: Option<Vec<EgressSelection>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EgressSelection {
    name: String,
    connection: Connection,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Connection {
    proxy_protocol: String,
    transport: Option<Transport>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Transport {
    tcp: Option<Tcp>,
    uds: Option<Uds>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Tcp {
    url: String,
    tls_config: Option<TlsConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Uds {
    uds_name: String,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct TlsConfig {
    pub ca_bundle: Option<String>,
    pub client_cert: PathBuf,
    pub client_key: PathBuf,
    pub tls_server_name: Option<String>,
}

pub(super) fn read(path: &Path) -> anyhow::Result<BTreeMap<Network, Route>> {
    validate(daemon::config::load_any(path, VERSIONS, "EgressSelectorConfiguration")?)
}

fn validate(file: File) -> anyhow::Result<BTreeMap<Network, Route>> {
    let mut routes = BTreeMap::new();
    for EgressSelection { name, connection } in file.egress_selections.unwrap_or_default() {
        let network = match name.to_ascii_lowercase().as_str() {
            "controlplane" | "master" => Network::ControlPlane,
            "cluster" => Network::Cluster,
            "etcd" => Network::Etcd,
            _ => bail!("egress selection {name:?}: name must be cluster, controlplane or etcd"),
        };
        let route = parse_route(connection).with_context(|| format!("egress selection {name:?}"))?;
        ensure!(routes.insert(network, route).is_none(), "duplicate egress selection {name:?}");
    }
    Ok(routes)
}

fn parse_route(Connection { proxy_protocol, transport }: Connection) -> anyhow::Result<Route> {
    let Transport { tcp, uds } = transport.unwrap_or_default();
    ensure!(uds.as_ref().is_none_or(|uds| !uds.uds_name.is_empty()), "udsName must not be empty");
    Ok(match (proxy_protocol.as_str(), tcp, uds.map(|uds| crate::unix_socket::path(&uds.uds_name))) {
        ("Direct", None, None) => Route::Direct,
        ("Direct", ..) => bail!("transport must be absent for Direct"),
        ("GRPC", _, Some(socket)) => Route::Grpc(socket),
        ("GRPC", ..) => bail!("GRPC requires transport.uds"),
        ("HTTPConnect", None, Some(socket)) => Route::ConnectUnix(socket),
        ("HTTPConnect", Some(tcp), None) => tcp_route(tcp)?,
        ("HTTPConnect", ..) => bail!("HTTPConnect requires exactly one of transport.tcp and transport.uds"),
        (other, ..) => bail!("proxyProtocol must be Direct, HTTPConnect or GRPC, not {other:?}"),
    })
}

fn tcp_route(Tcp { url, tls_config }: Tcp) -> anyhow::Result<Route> {
    let url: Uri = url.parse().context("invalid url")?;
    match url.scheme_str() {
        Some("http") => ensure!(tls_config.is_none(), "tlsConfig must be absent for an http:// url"),
        Some("https") => ensure!(tls_config.is_some(), "tlsConfig is required for an https:// url"),
        _ => bail!("url must begin with http:// or https://"),
    }
    ensure!(url.port().is_some(), "url must have a valid port");
    Ok(Route::ConnectTcp(url, tls_config))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::seq::IndexedRandom as _;
    use serde_json::{Value, json};

    use super::*;

    fn routes(document: Value) -> anyhow::Result<BTreeMap<Network, Route>> {
        validate(File::deserialize(document)?)
    }

    fn selection(name: &str, protocol: &str, transport: &Value) -> Value {
        json!({"name": name, "connection": {"proxyProtocol": protocol, "transport": transport}})
    }

    #[test]
    fn invalid_selections_are_rejected_with_the_reason() {
        let first = selection("master", "Direct", &Value::Null);
        for (name, protocol, transport, expected) in [
            ("ControlPlane", "Direct", Value::Null, "duplicate"),
            ("nodes", "Direct", Value::Null, "name must be"),
            ("etcd", "SOCKS", Value::Null, "proxyProtocol must be"),
            ("etcd", "Direct", json!({"uds": {"udsName": "/s"}}), "must be absent"),
            ("etcd", "GRPC", json!({"tcp": {"url": "http://a:1"}}), "requires transport.uds"),
            ("etcd", "GRPC", json!({"uds": {"udsName": ""}}), "must not be empty"),
            ("etcd", "GRPC", json!({"unix": {}}), "unknown field"),
            ("etcd", "HTTPConnect", json!({}), "exactly one"),
            ("etcd", "HTTPConnect", json!({"tcp": {"url": "https://a:1"}}), "tlsConfig is required"),
            ("etcd", "HTTPConnect", json!({"tcp": {"url": "http://a"}}), "valid port"),
        ] {
            let document = json!({"egressSelections": [first, selection(name, protocol, &transport)]});
            let error = format!("{:#}", routes(document).expect_err(expected));
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn only_the_direct_protocol_bypasses_the_proxy() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let parts = [Value::Null, json!({}), json!(1), json!({"udsName": "@s"}), json!({"url": "http://[::1]:1"})];
        for _ in 0..500 {
            let protocol = *["Direct", "GRPC", "HTTPConnect", "direct", ""].choose(&mut rng).expect("not empty");
            let transport = json!({"tcp": parts.choose(&mut rng), "uds": parts.choose(&mut rng)});
            if let Ok(routes) = routes(json!({"egressSelections": [selection("cluster", protocol, &transport)]})) {
                assert_eq!(routes[&Network::Cluster] == Route::Direct, protocol == "Direct", "{transport}");
            }
        }
    }
}

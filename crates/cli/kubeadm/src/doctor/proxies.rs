//! Asks kube-proxy on other nodes for its health. A node whose kube-proxy has stopped stays Ready, with stale rules.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use host_setup::rest::{Api, each, has_condition};
use host_setup::system::in_parallel;
use serde_json::Value;

use super::finding::{Finding, abbreviate_names};
use super::tcp::{self, PortState};

const PORT: u16 = 10256;
const TIMEOUT: Duration = Duration::from_secs(4);
/// Limits the threads, because all nodes are queried at once.
const MAX_NODES: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProxyHealth {
    Healthy,
    Unhealthy,
    Stopped,
    /// Other nodes need not reach this port, so a firewall may block it.
    Unknown,
}

pub fn check(api: &Api) -> Vec<Finding> {
    let nodes = match api.list("/api/v1/nodes").context("cannot list nodes") {
        Ok(nodes) => nodes,
        Err(error) => return vec![Finding::skip(format!("{error:#}"))],
    };
    summarize(&in_parallel(nodes.iter().filter_map(endpoint).take(MAX_NODES), |(name, at)| (name, query_health(at))))
}

/// Returns the name and the health endpoint of a Ready node that runs Coxswain. Others may have no kube-proxy.
fn endpoint(node: &Value) -> Option<(&str, SocketAddr)> {
    let status = &node["status"];
    let is_ours = status["nodeInfo"]["kubeletVersion"].as_str()?.contains("coxswain");
    let address = each(&status["addresses"]).find(|one| one["type"] == "InternalIP")?["address"].as_str()?;
    let at = SocketAddr::new(address.parse().ok()?, PORT);
    (is_ours && has_condition(node, "Ready")).then_some((node["metadata"]["name"].as_str()?, at))
}

fn query_health(at: SocketAddr) -> ProxyHealth {
    let get = || Api::anonymous(&format!("http://{at}"))?.with_timeout(TIMEOUT).get("/livez");
    match tcp::probe(at) {
        Ok(PortState::Open) if get().is_ok() => ProxyHealth::Healthy,
        Ok(PortState::Open) => ProxyHealth::Unhealthy,
        Ok(PortState::Closed) => ProxyHealth::Stopped,
        Err(_) => ProxyHealth::Unknown,
    }
}

fn summarize(all: &[(&str, ProxyHealth)]) -> Vec<Finding> {
    let on = |state| {
        let nodes = Vec::from_iter(all.iter().filter(|(_, found)| *found == state).map(|(name, _)| *name));
        (!nodes.is_empty()).then(|| abbreviate_names(&nodes))
    };
    let findings = [
        on(ProxyHealth::Stopped)
            .map(|on| Finding::fail(format!("kube-proxy does not listen on {on}: Services go stale there"))),
        on(ProxyHealth::Unhealthy).map(|on| Finding::fail(format!("kube-proxy is unhealthy on {on}"))),
        on(ProxyHealth::Unknown).map(|on| Finding::skip(format!("port {PORT} does not answer on {on}"))),
    ];
    match Vec::from_iter(findings.into_iter().flatten()) {
        _ if all.is_empty() => vec![Finding::skip("no node is Ready")],
        none if none.is_empty() => vec![Finding::ok(format!("kube-proxy is healthy on {} nodes", all.len()))],
        findings => findings,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_firewall_is_no_failure_but_a_stopped_proxy_is() {
        let problems = |state| {
            Vec::from_iter(summarize(&[("a", ProxyHealth::Healthy), ("b", state)]).iter().map(Finding::is_problem))
        };
        assert_eq!(
            [ProxyHealth::Healthy, ProxyHealth::Unknown, ProxyHealth::Stopped].map(problems),
            [[false], [false], [true]]
        );
    }
}

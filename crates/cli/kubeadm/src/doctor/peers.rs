//! Checks of the store, the API servers and other nodes. Each asks all hosts at once, and with a short time limit.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::OnceLock;

use anyhow::{Context as _, bail, ensure};
use host_setup::rest::{Api, has_condition};
use host_setup::store_client;
use host_setup::system::in_parallel;
use jiff::Timestamp;
use serde_json::Value;

use super::finding::Finding;
use super::{REQUEST_TIMEOUT, fail_on_any, is_port_in_use, summarize_failed_checks};
use crate::cluster_state::{self, ClusterState};
use crate::config::Host;
use crate::store_recovery::health::{self, OTHER_CLUSTER};

pub const NO_STORE_MESSAGE: &str = "skipped: no store member on this node";
const NOT_RESYNCED_MESSAGE: &str =
    "the cluster was restored and this node has not resynced: run `systemctl restart kube-certs` here";
const UNLISTED: &str = "this host is not a registered API server: run `kubeadm reset` if it was removed, or rerun \
    `kubeadm join` if the join was interrupted";
/// The fix when no API server is ready. It omits `kubeadm remove-node`, which needs the API.
const NONE_READY: &str = "on a control-plane node, fix the Store and Daemons checks first; if they pass, repair the \
    network, or run `kubeadm recover worker ADDRESS` on a worker whose API servers have moved";
const NO_DNS_ERROR: &str = "does not answer DNS queries over UDP";
/// Certificates are backdated by five minutes, and tokens allow a skew of ten seconds.
const MAX_SKEW_SECONDS: i64 = 5;
/// Each connection attempt may take a second to fail.
const MAX_CONCURRENT_CONNECTIONS: usize = 128;

/// Tries once whether the API serves a read from its store, which `/livez` does not show.
fn connection(host: &Host) -> &'static Result<Api, String> {
    static CONNECTION: OnceLock<Result<Api, String>> = OnceLock::new();
    let connect = || {
        let api = host.api()?.with_timeout(REQUEST_TIMEOUT);
        api.find(cluster_state::PATH).map(|_| api)
    };
    CONNECTION.get_or_init(|| connect().map_err(|error| summarize_failed_checks(&error.root_cause().to_string())))
}

/// Connects with the host's credentials. The error marks a check as skipped, so that an outage is reported once.
pub fn api(host: &Host) -> anyhow::Result<Api> {
    let api = connection(host).as_ref().map_err(|_| Finding::skip("the API check failed"))?;
    Ok(api.with_timeout(REQUEST_TIMEOUT))
}

pub fn check_api(host: &Host) -> anyhow::Result<String> {
    let Err(error) = connection(host) else { return Ok("serves reads to this node".to_owned()) };
    bail!("this node cannot read from the API: {error}")
}

/// Fails unless every member of the store has a quorum.
pub fn check_store(host: &Host) -> anyhow::Result<String> {
    if !host.is_control_plane {
        return Ok("skipped: not a control-plane node".to_owned());
    }
    let Some(external) = &host.cluster.etcd.external else {
        let known = ClusterState::cached().unwrap_or_default().servers.into_iter().map(|(name, at)| (at.ip(), name));
        let result = health::check(host.address().ip(), known.collect());
        return result.map_err(|unhealthy| Finding::fail(unhealthy.problem).with_fix(unhealthy.fix).into());
    };
    let read = |url| health::read_cluster_id(&mut store_client::connect(url, external.tls())?);
    let faults = in_parallel(&external.endpoints, |url| read(url).err().map(|error| format!("{url}: {error:#}")));
    let no_quorum = faults.iter().all(Option::is_some).then(|| "no etcd endpoint confirms a quorum".to_owned());
    fail_on_any(no_quorum.into_iter().chain(faults.into_iter().flatten()), "all external etcd endpoints are healthy")
}

/// Reads the store's alarms. Those of an external etcd are the same at every endpoint.
pub fn store_quota(host: &Host) -> anyhow::Result<String> {
    let Some(external) = host.cluster.etcd.external.as_ref().filter(|_| host.is_control_plane) else {
        return if host.has_store() {
            crate::store_recovery::quota::check(host.address().ip())
        } else {
            Ok(NO_STORE_MESSAGE.to_owned())
        };
    };
    let read = |url: &String| health::alarms(&mut store_client::connect(url, external.tls())?);
    let alarms = in_parallel(&external.endpoints, read).into_iter().find_map(Result::ok);
    let alarms = alarms.ok_or_else(|| Finding::skip("etcd does not answer"))?;
    let Some(alarm) = alarms.first() else { return Ok("etcd has raised no alarm".to_owned()) };
    let fix =
        "see `etcdctl alarm list`; if etcd is over its space quota, compact and defragment it, then disarm the alarm";
    Err(Finding::fail(format!("etcd has raised the {alarm} alarm, and refuses writes")).with_fix(fix).into())
}

pub fn check_api_servers(host: &Host) -> anyhow::Result<String> {
    let known = ClusterState::cached()?;
    let is_listed = known.servers.get(host.name()) == Some(&host.address());
    ensure!(is_listed || !host.is_control_plane, UNLISTED);
    let check = |at: SocketAddr| {
        let api = host.api_at(at)?.with_timeout(REQUEST_TIMEOUT);
        if let Err(error) = api.get("/readyz") {
            ensure!(is_port_in_use(&at), "unreachable at {at}");
            let lacks_store = format!("{error:#}").contains("[-]etcd");
            ensure!(!lacks_store, "its store does not answer, which means that it is down or has no quorum");
            return Err(error);
        }
        let theirs = ClusterState::fetch(&api)?;
        ensure!(host.is_control_plane || !theirs.is_restored_since(&known), NOT_RESYNCED_MESSAGE);
        ensure!(theirs.epoch == known.epoch, OTHER_CLUSTER);
        Ok(())
    };
    let faults = in_parallel(&known.servers, |(name, at)| {
        check(*at).err().map(|error| format!("{name}: {}", summarize_failed_checks(&error.root_cause().to_string())))
    });
    let result = fail_on_any(faults.into_iter().flatten(), format!("{} ready", known.servers.len()));
    result.map_err(|error| match connection(host) {
        Ok(_) => error,
        Err(_) => Finding::fail(error.to_string()).with_fix(NONE_READY).into(),
    })
}

/// Tests the ports of other hosts that this one needs, besides those of the API and of the store's clients.
pub fn check_peer_ports(host: &Host) -> anyhow::Result<String> {
    let mut all = Vec::new();
    for (name, server) in ClusterState::cached()?.servers.into_iter().filter(|(name, _)| name != host.name()) {
        let has_metrics = host.is_control_plane && !host.cluster.metrics.is_off();
        let used = [(53, !host.cluster.dns.is_off()), (2380, host.has_store()), (4443, has_metrics)];
        all.extend(used.iter().filter(|(_, is)| *is).map(|(port, _)| (name.clone(), (server.ip(), *port).into())));
    }
    if host.is_control_plane {
        // The API check reports a failure to list them.
        all.extend(
            api(host).and_then(|api| api.list("/api/v1/nodes")).unwrap_or_default().iter().filter_map(kubelet_of),
        );
    }
    let test = |(_, at): &(String, SocketAddr)| {
        let domain = &host.cluster.networking.dns_domain;
        let resolves = |_| super::dns::resolve_api(host.address().ip(), *at, domain).is_ok();
        if is_port_in_use(at) {
            (at.port() == 53 && !(0..2).any(resolves)).then_some(NO_DNS_ERROR)
        } else {
            Some("is unreachable")
        }
    };
    let mut closed: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for ((name, at), fault) in
        all.iter().zip(all.chunks(MAX_CONCURRENT_CONNECTIONS).flat_map(|some| in_parallel(some, test)))
    {
        if let Some(fault) = fault {
            closed.entry((name, fault, at.ip())).or_default().push(at.port().to_string());
        }
    }
    let faults =
        closed.iter().map(|((name, fault, ip), ports)| format!("{name} {fault} at {ip}, port {}", ports.join(", ")));
    fail_on_any(faults, format!("{} ports on other nodes are reachable", all.len()))
}

/// Returns the name and the kubelet's address of a node that is Ready.
fn kubelet_of(node: &Value) -> Option<(String, SocketAddr)> {
    let status = has_condition(node, "Ready").then_some(&node["status"])?;
    let address = crate::node_addresses::preferred(node, crate::node_addresses::PREFERRED_TYPES)?;
    let port = status["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64()?.try_into().ok()?;
    Some((node["metadata"]["name"].as_str()?.to_owned(), SocketAddr::new(address, port)))
}

pub fn check_clock(host: &Host) -> anyhow::Result<String> {
    let certificates = host_setup::certs::each_expiration(&crate::config::dirs()).into_iter().flatten();
    let (now, latest) = (Timestamp::now(), certificates.map(|one| one.facts.not_before).max().unwrap_or_default());
    anyhow::ensure!(
        latest <= now,
        "the clock says {now:.0}, but certificates were issued at {latest}: it is behind, or was ahead then"
    );
    let skew = |(name, at): (String, _)| {
        let api = host.api_at(at).ok()?.with_timeout(REQUEST_TIMEOUT);
        let (before, theirs, after) = (Timestamp::now(), api.server_time().ok()?, Timestamp::now());
        Some((name, (theirs.as_second() - after.as_second()).max(before.as_second() - theirs.as_second()).max(0)))
    };
    let skews = in_parallel(ClusterState::cached()?.servers, skew).into_iter().flatten();
    let (name, most) = skews.max_by_key(|(_, skew)| *skew).context(Finding::skip("no API server is reachable"))?;
    fail_on_any(
        (most > MAX_SKEW_SECONDS).then(|| format!("clock differs from {name} by {most} s")),
        format!("within {} s of the API servers", most + 1),
    )
}

//! Keeps a control-plane node stopped after a restore or `kubeadm recover quorum` has continued its cluster without it.
//!
//! `kube-certs` writes [`FENCED_MARKER`], and no other unit starts while that file exists.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{bail, ensure};
use api::meta;
use host_setup::rest::each;
use host_setup::{files, system};
use jiff::Timestamp;
use serde_json::Value;

use crate::cluster_state::ClusterState;
use crate::config::Host;
use crate::daemons::{self, CERTS_UNIT};
use crate::node_addresses;
use crate::paths::{FENCED_MARKER, STORE, STORE_DOWNTIMES};
use crate::store_recovery::fence::{self, Downtimes, OwnMember, Peers};
use crate::store_recovery::{quorum, rebuild};

const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// Nodes are listed, and an ongoing downtime is saved, only once in this number of periods.
const CHECKS_PER_NODE_LIST: u8 = 5;

pub fn is_fenced() -> bool {
    Path::new(FENCED_MARKER).exists()
}

/// Returns the address at which the cluster was continued without this node.
pub(crate) fn new_cluster_address() -> Option<IpAddr> {
    files::text(FENCED_MARKER).ok()?.split_whitespace().find_map(|word| word.parse().ok())
}

/// Asks the other members now, which at boot is before any other unit starts, and then periodically.
pub fn watch(host: &Host) {
    if !host.has_store() {
        return;
    }
    let (own, notifier) = (host.address().ip(), Arc::new(OnceLock::new()));
    let (mut notices, found) = (RestoreNoticeWatcher::new(host), notifier.clone());
    // Record the downtime now, because it is derived from the store's log, which changes once the store starts.
    notices.record_downtime(true);
    let (host, mut peers) = (host.clone(), Peers::default());
    let mut poll = move || {
        if let Err(error) = stop_if_superseded(&host, &mut peers, notifier.get().copied()) {
            tracing::error!(error = format!("{error:#}"), "failed to stop this superseded node, will retry");
        }
    };
    poll();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(CHECK_PERIOD);
            poll();
        }
    });
    std::thread::spawn(move || notices.wait().map(|sender| found.set(sender)));
    std::thread::spawn(move || fence::send_restore_notices(own, CHECK_PERIOD));
}

/// Decides whether a restore notice means that this cluster was replaced, or only that a trial copy was restored.
struct RestoreNoticeWatcher {
    host: Host,
    member: OwnMember,
    downtimes: Downtimes,
    is_saved: bool,
    last_quorum: Timestamp,
}

impl RestoreNoticeWatcher {
    fn new(host: &Host) -> Self {
        let downtimes = Downtimes::parse(&files::text(STORE_DOWNTIMES).unwrap_or_default());
        Self {
            host: host.clone(),
            member: OwnMember::default(),
            downtimes,
            is_saved: true,
            last_quorum: Timestamp::MIN,
        }
    }

    /// Saves a downtime when it has ended, or if `saves_now`.
    fn record_downtime(&mut self, saves_now: bool) {
        let has_quorum = self.member.has_quorum(self.host.address().ip());
        if has_quorum {
            self.last_quorum = Timestamp::now();
        } else if let Some(written) = last_store_write() {
            self.downtimes.record(written.max(self.last_quorum)..Timestamp::now());
            self.is_saved = false;
        }
        if !self.is_saved && (has_quorum || saves_now) {
            let saved =
                files::write_if_changed(STORE_DOWNTIMES.as_ref(), &self.downtimes.to_string(), files::PUBLIC_MODE);
            let warn = |error: &anyhow::Error| {
                tracing::warn!(error = format!("{error:#}"), "failed to save the store's downtime, will retry");
            };
            self.is_saved = saved.inspect_err(warn).is_ok();
        }
    }

    /// Waits for notice of a restore made while this member was down, or that workers moved to. Returns its sender.
    fn wait(&mut self) -> Option<IpAddr> {
        (0..CHECKS_PER_NODE_LIST).cycle().find_map(|round| {
            std::thread::sleep(CHECK_PERIOD);
            self.record_downtime(round == 0);
            let known = ClusterState::cached().ok()?;
            let applies = |(time, sender): &(Timestamp, IpAddr)| {
                self.downtimes.was_down_at(*time)
                    || (round == 0 && have_workers_moved(&self.host, &known, *sender).unwrap_or(false))
            };
            self.member.restore_notices(known.epoch.parse().ok()?).into_iter().find(applies).map(|(_, sender)| sender)
        })
    }
}

/// Returns when the store last wrote to its log. At boot, the host has been off since then.
fn last_store_write() -> Option<Timestamp> {
    let log = std::fs::read_dir(Path::new(STORE).join("member/wal")).ok()?;
    log.flatten().filter_map(|file| file.metadata().ok()?.modified().ok()).max()?.try_into().ok()
}

/// Whether this cluster's workers have moved to a restored one at `sender`, as they do while this node is partitioned.
fn have_workers_moved(host: &Host, known: &ClusterState, sender: IpAddr) -> anyhow::Result<bool> {
    let (restored, nodes) = (host.api_at((sender, host.address().port()).into())?, "/api/v1/nodes?resourceVersion=0");
    if !ClusterState::fetch(&restored)?.is_restored_since(known) {
        return Ok(false);
    }
    let there = restored.list(nodes)?;
    Ok(most_workers_moved(&host.api_at(host.address())?.list(nodes)?, &there))
}

/// A worker has moved if its heartbeat is later in the restored cluster. Both times come from the worker's own clock.
fn most_workers_moved(here: &[Value], there: &[Value]) -> bool {
    let heartbeat = |node: &Value| {
        let ready = each(&node["status"]["conditions"]).find(|condition| condition["type"] == "Ready")?;
        ready["lastHeartbeatTime"].as_str()?.parse::<Timestamp>().ok()
    };
    let identity =
        |node: &Value| (meta::name(node).to_owned(), node_addresses::preferred(node, node_addresses::PREFERRED_TYPES));
    let there = BTreeMap::from_iter(there.iter().filter_map(|node| Some((identity(node), heartbeat(node)?))));
    let workers = here.iter().filter(|node| meta::label(node, "node-role.kubernetes.io/control-plane").is_none());
    let (moved, stayed): (Vec<_>, Vec<_>) =
        workers.partition(|node| there.get(&identity(node)).copied() > heartbeat(node));
    moved.len() > stayed.len()
}

fn stop_if_superseded(host: &Host, peers: &mut Peers, notifier: Option<IpAddr>) -> anyhow::Result<()> {
    let mut recorded = Ok(());
    if !is_fenced() {
        // Former servers are not asked: a host that was removed must not be able to stop the cluster.
        let known = ClusterState::cached().unwrap_or_default();
        let servers = known.servers.values().map(|server| server.ip());
        let ask = || peers.find_replacement_store(host.address().ip(), known.epoch.parse().ok()?, servers);
        let Some(successor) = notifier.or_else(ask) else { return Ok(()) };
        let reason = format!("the cluster was restored or recovered at {successor} without this node");
        recorded = files::write(FENCED_MARKER.as_ref(), &format!("{reason}\n"), files::PUBLIC_MODE);
    }
    tracing::error!(file = FENCED_MARKER, "the cluster was recovered without this node; stopping all units");
    let mut units = daemons::names(host);
    units.retain(|unit| *unit != CERTS_UNIT);
    // If the disk is full, this unit has to stay and repeat the stop.
    units.extend(recorded.is_ok().then_some(CERTS_UNIT));
    system::systemctl("stop --no-block", &units).and(recorded)
}

fn other_servers(host: &Host, old: &ClusterState) -> Vec<IpAddr> {
    old.servers.values().map(|server| server.ip()).filter(|ip| *ip != host.address().ip()).collect()
}

/// Whether the cluster of a backup still runs, so that a restore on this host only makes a copy of it.
/// Fails if this host is one of its members, since its nodes and load balancer would then use both.
fn is_trial_restore(host: &Host, others: &[IpAddr]) -> anyhow::Result<bool> {
    let Some(members) = quorum::live_members(others) else { return Ok(false) };
    ensure!(
        !members.contains(&host.address().ip()),
        "the backed-up cluster is still running, and this host's address is one of its members. To repair this node, \
         run `kubeadm reset` and `kubeadm join`; to go back to the backup, first reset the other control-plane nodes"
    );
    Ok(true)
}

/// Fails if a restore on this host would fence a running cluster, or take its address. Its backup, which is of the host
/// `saved`, lacks the nodes that joined later.
pub(crate) fn before_restore(host: &Host, saved: &Host, old: &ClusterState) -> anyhow::Result<()> {
    let own = host.address().ip();
    let mut others = quorum::connecting_hosts(own);
    others.extend(other_servers(host, old));
    others.remove(&own);
    if is_trial_restore(host, &Vec::from_iter(others))? { check_copy_address(host, saved) } else { Ok(()) }
}

/// Fails if a copy on `host` would take the virtual IP or the endpoint of the running cluster of `saved`.
fn check_copy_address(host: &Host, saved: &Host) -> anyhow::Result<()> {
    let endpoint = &host.cluster.control_plane_endpoint;
    let shares_address = (host.virtual_ip().is_some() && host.virtual_ip() == saved.virtual_ip())
        || (!endpoint.is_empty() && *endpoint == saved.cluster.control_plane_endpoint);
    ensure!(
        !shares_address,
        "the backed-up cluster is still running, and a copy cannot share its address: add `--virtual-ip none \
         --control-plane-endpoint none`. To go back to the backup, first reset the other control-plane nodes"
    );
    Ok(())
}

/// Whether the cluster of a backup has a quorum without this host.
pub(crate) fn is_old_cluster_running(host: &Host, old: &ClusterState) -> bool {
    quorum::live_members(&other_servers(host, old)).is_some()
}

/// Fences the other control-plane nodes of the backup that this host has just restored, unless they have a quorum.
pub(crate) fn fence_old_members(host: &Host, old: &ClusterState) -> anyhow::Result<()> {
    let others = other_servers(host, old);
    if is_trial_restore(host, &others)? {
        eprintln!(
            "warning: the backed-up cluster is still running and was not fenced. This host has a separate copy of it, \
             with the same keys."
        );
        return fence::clear_fencing_keys(host.address().ip());
    }
    fence::record_restore(host.address().ip(), &old.epoch, &others, Timestamp::now())
}

/// The `Recovery` check of `kubeadm doctor`.
pub fn check(_: &Host) -> anyhow::Result<String> {
    if let Some(reason) = files::read(FENCED_MARKER.as_ref())? {
        bail!("{}, so {FENCED_MARKER} keeps its units stopped", reason.trim());
    }
    ensure!(!rebuild::is_unfinished(STORE.as_ref()), "`kubeadm recover quorum` was interrupted");
    Ok("no unfinished recovery".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_drill_may_not_take_the_address_of_the_running_cluster() {
        let host = |virtual_ip: Option<&str>, endpoint: &str| {
            let mut host = crate::config::tests::host(true);
            (host.cluster.virtual_ip, host.cluster.control_plane_endpoint) =
                (virtual_ip.map(Into::into), endpoint.into());
            host
        };
        let (live, other) = (Some("192.0.2.100"), Some("192.0.2.101"));
        for (virtual_ip, endpoint, expected) in
            [(live, "", false), (None, "api:6443", false), (other, "drill:6443", true), (None, "", true)]
        {
            let checked = check_copy_address(&host(virtual_ip, endpoint), &host(live, "api:6443"));
            assert_eq!(checked.is_ok(), expected, "{virtual_ip:?} {endpoint}");
        }
        assert!(check_copy_address(&host(None, ""), &host(None, "")).is_ok());
    }

    #[test]
    fn a_restore_replaces_a_running_cluster_only_when_most_workers_have_moved() {
        let node = |name: &str, ip: u8, second: u8| {
            json!({"metadata": {"name": name}, "status": {
                "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{ip}")}],
                "conditions": [{"type": "Ready", "lastHeartbeatTime": format!("2026-01-01T00:00:{second}Z")}]}})
        };
        let mut control_plane = node("cp", 9, 20);
        control_plane["metadata"]["labels"] = json!({"node-role.kubernetes.io/control-plane": ""});
        let here = [control_plane, node("a", 1, 20), node("b", 2, 20)];
        for (there, expected) in [
            ([node("a", 1, 30), node("b", 2, 30)], true),
            ([node("a", 1, 10), node("b", 2, 20)], false),
            ([node("a", 1, 30), node("b", 2, 20)], false),
            ([node("a", 1, 30), node("cp", 9, 30)], false),
            // The drill's own workers have the same names.
            ([node("a", 3, 30), node("b", 4, 30)], false),
        ] {
            assert_eq!(most_workers_moved(&here, &there), expected, "{there:?}");
        }
        assert!(!most_workers_moved(&here[..1], &[node("cp", 9, 30)]));
    }
}

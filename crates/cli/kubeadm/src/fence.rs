//! Keeps a control-plane node stopped after a restore or `kubeadm recover quorum` has continued its cluster without it.
//!
//! `kube-certs` writes [`SUPERSEDED`], and no other unit starts while that file exists.

use std::net::IpAddr;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{bail, ensure};
use host_setup::{files, system};
use jiff::Timestamp;
use store_recovery::fence::{self, Peers};
use store_recovery::{quorum, rebuild};

use crate::config::Host;
use crate::daemons::{self, KEEPER};
use crate::paths::{STORE, SUPERSEDED};
use crate::shared::Shared;

const PERIOD: Duration = Duration::from_secs(2);

pub fn is_set() -> bool {
    Path::new(SUPERSEDED).exists()
}

/// Returns the address at which the cluster was continued without this node.
pub fn successor() -> Option<IpAddr> {
    files::text(SUPERSEDED).ok()?.split_whitespace().find_map(|word| word.parse().ok())
}

/// Asks the other members now, which at boot is before any other unit starts, and then periodically.
pub fn watch(host: &Host) {
    if !host.has_store() {
        return;
    }
    let (own, downtime) = (host.address().ip(), downtime());
    let (host, mut peers) = (host.clone(), Peers::default());
    let mut poll = move |downtime: Option<&Range<Timestamp>>| {
        if let Err(error) = enforce(&host, &mut peers, downtime) {
            tracing::error!(error = format!("{error:#}"), "failed to stop this superseded node, will retry");
        }
    };
    poll(None);
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(PERIOD);
            poll(downtime.as_ref());
        }
    });
    std::thread::spawn(move || fence::send_notices(own, PERIOD));
}

/// Returns the time since the store last wrote to its log. At boot, that is when the host was off.
fn downtime() -> Option<Range<Timestamp>> {
    let log = std::fs::read_dir(Path::new(STORE).join("member/wal")).ok()?;
    let written = log.flatten().filter_map(|file| file.metadata().ok()?.modified().ok()).max()?;
    Some(written.try_into().ok()?..Timestamp::now())
}

fn enforce(host: &Host, peers: &mut Peers, downtime: Option<&Range<Timestamp>>) -> anyhow::Result<()> {
    let mut recorded = Ok(());
    if !is_set() {
        // Not the former servers: a host that was removed must not be able to stop the cluster.
        let known = Shared::known().unwrap_or_default();
        let servers = known.servers.values().map(|server| server.ip());
        let ask = |epoch| peers.successor(host.address().ip(), epoch, servers, downtime);
        let Some(successor) = known.epoch.parse().ok().and_then(ask) else { return Ok(()) };
        let reason = format!("the cluster was restored or recovered at {successor} without this node");
        recorded = files::write(SUPERSEDED.as_ref(), &format!("{reason}\n"), files::PUBLIC);
    }
    tracing::error!(file = SUPERSEDED, "the cluster was recovered without this node; stopping all units");
    let mut units = daemons::names(host);
    units.retain(|unit| *unit != KEEPER);
    // If the disk is full, this unit has to stay and repeat the stop.
    units.extend(recorded.is_ok().then_some(KEEPER));
    system::systemctl("stop --no-block", &units).and(recorded)
}

fn other_servers(host: &Host, old: &Shared) -> Vec<IpAddr> {
    old.servers.values().map(|server| server.ip()).filter(|ip| *ip != host.address().ip()).collect()
}

/// Whether the cluster of a backup still runs, so that a restore on this host only makes a copy of it.
/// Fails if this host is one of its members, since its nodes and load balancer would then use both.
fn is_copy(host: &Host, others: &[IpAddr]) -> anyhow::Result<bool> {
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
pub fn before_restore(host: &Host, saved: &Host, old: &Shared) -> anyhow::Result<()> {
    let own = host.address().ip();
    let mut others = quorum::callers(own);
    others.extend(other_servers(host, old));
    others.remove(&own);
    let endpoint = &host.cluster.control_plane_endpoint;
    let shares_address = (host.virtual_ip().is_some() && host.virtual_ip() == saved.virtual_ip())
        || (!endpoint.is_empty() && *endpoint == saved.cluster.control_plane_endpoint);
    ensure!(
        !is_copy(host, &Vec::from_iter(others))? || !shares_address,
        "the backed-up cluster is still running, and a copy cannot share its address: add `--virtual-ip none \
         --control-plane-endpoint none`. To go back to the backup, first reset the other control-plane nodes"
    );
    Ok(())
}

/// Fences the other control-plane nodes of the backup that this host has just restored, unless they have a quorum.
pub fn after_restore(host: &Host, old: &Shared) -> anyhow::Result<()> {
    let others = other_servers(host, old);
    if is_copy(host, &others)? {
        eprintln!(
            "warning: the backed-up cluster is still running and was not fenced. This host has a separate copy of it, \
             with the same keys."
        );
        return fence::clear(host.address().ip());
    }
    fence::record_restore(host.address().ip(), &old.epoch, &others, Timestamp::now())
}

/// The `Recovery` check of `kubeadm doctor`.
pub fn check(_: &Host) -> anyhow::Result<String> {
    if let Some(reason) = files::read(SUPERSEDED.as_ref())? {
        bail!("{}, so {SUPERSEDED} keeps its units stopped", reason.trim());
    }
    ensure!(!rebuild::is_unfinished(STORE.as_ref()), "`kubeadm recover quorum` was interrupted");
    Ok("no unfinished recovery".to_owned())
}

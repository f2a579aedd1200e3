//! Keeps a control-plane node stopped after `kubeadm recover quorum` has continued its cluster without it.
//!
//! `kube-certs` writes [`SUPERSEDED`], and no other unit starts while that file exists.

use std::path::Path;
use std::time::Duration;

use anyhow::{bail, ensure};
use host_setup::{files, system};
use store_recovery::fence::Peers;
use store_recovery::rebuild;

use crate::config::Host;
use crate::daemons::{self, KEEPER};
use crate::paths::{STORE, SUPERSEDED};
use crate::shared::Shared;

const PERIOD: Duration = Duration::from_secs(2);

pub fn is_set() -> bool {
    Path::new(SUPERSEDED).exists()
}

/// Asks the other members now, which at boot is before any other unit starts, and then periodically.
pub fn watch(host: &Host) {
    if !host.has_store() {
        return;
    }
    let (host, mut peers) = (host.clone(), Peers::default());
    let mut poll = move || {
        if let Err(error) = enforce(&host, &mut peers) {
            tracing::error!(error = format!("{error:#}"), "failed to stop this superseded node, will retry");
        }
    };
    poll();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(PERIOD);
            poll();
        }
    });
}

fn enforce(host: &Host, peers: &mut Peers) -> anyhow::Result<()> {
    let mut recorded = Ok(());
    if !is_set() {
        // Not the former servers: a host that was removed must not be able to stop the cluster.
        let known = Shared::known().unwrap_or_default();
        let servers = known.servers.values().map(|server| server.ip());
        let Some(successor) = peers.successor(host.address().ip(), &known.epoch, servers) else { return Ok(()) };
        let reason = format!("`kubeadm recover quorum` continued the cluster at {successor} without this node");
        recorded = files::write(SUPERSEDED.as_ref(), &format!("{reason}\n"), files::PUBLIC);
    }
    tracing::error!(file = SUPERSEDED, "the cluster was recovered without this node; stopping all units");
    let mut units = daemons::names(host);
    units.retain(|unit| *unit != KEEPER);
    // If the disk is full, this unit has to stay and repeat the stop.
    units.extend(recorded.is_ok().then_some(KEEPER));
    system::systemctl("stop --no-block", &units).and(recorded)
}

/// The `Recovery` check of `kubeadm doctor`.
pub fn check(_: &Host) -> anyhow::Result<String> {
    if let Some(reason) = files::read(SUPERSEDED.as_ref())? {
        bail!("{}, so {SUPERSEDED} keeps its units stopped", reason.trim());
    }
    ensure!(!rebuild::is_unfinished(STORE.as_ref()), "`kubeadm recover quorum` was interrupted");
    Ok("no unfinished recovery".to_owned())
}

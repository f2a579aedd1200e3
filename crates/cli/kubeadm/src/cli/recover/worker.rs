//! `recover worker`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use host_setup::system::retry;
use host_setup::{certs, files};
use serde_json::Value;

use crate::cluster_state::{self, ClusterState};
use crate::config::Host;
use crate::daemons::CERTS_UNIT;
use crate::paths;
use crate::plan::Plan;
use crate::step::Step;

/// The server's name in `cluster.json` until kube-certs has read the real one. No Node can have it.
const UNNAMED: &str = "(restored)";
const SYNC_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Args)]
pub struct Worker {
    /// Address of the restored control-plane node's API server; it must have a certificate from this node's CA
    #[arg(value_name = "IP:PORT")]
    server: SocketAddr,
    /// How long to wait for that API server
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = gosyntax::duration::parse)]
    timeout: Duration,
    /// Check the API server, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Worker {
    pub fn run(self, mut host: Host) -> anyhow::Result<()> {
        ensure!(!host.is_control_plane, "this is a control-plane node: run `kubeadm reset` and join it again");
        let found = self.fetch_kubeadm_config(&host).or_else(|error| {
            println!("[recover] wait for the API server at {}: {error:#}", self.server);
            retry(self.timeout, || self.fetch_kubeadm_config(&host))
        });
        let map = found.context("nothing was changed")?;
        let known = ClusterState::cached()?;
        if let Some(map) = &map {
            let current = host.api().and_then(|api| ClusterState::fetch(&api)).ok();
            check_successor(&known, &ClusterState::of(map)?, current.as_ref())?;
            host.cluster.control_plane_endpoint =
                cluster_state::with_config(&host, map)?.cluster.control_plane_endpoint;
        }
        println!("This node's daemons will restart. Pods keep running, unless the restored cluster lacks them.");
        Plan::default().then("recover", [Step::Stop(vec![CERTS_UNIT])]).run(&host, self.dry_run)?;
        if self.dry_run {
            return Ok(());
        }
        // The old epoch stays, so that kube-certs restarts the daemons even if this command is interrupted.
        let servers = [(UNNAMED.to_owned(), self.server)].into();
        let recorded = record_endpoint(&host)
            .and_then(|()| ClusterState { servers, ..known.clone() }.with_former_servers(&known).save_cache());
        let steps = [Step::Certificates(None).best_effort(), Step::Start(vec![CERTS_UNIT])];
        Plan::default().then("recover", steps).run(&host, false).and(recorded)?;
        let is_synced = || {
            ensure!(!ClusterState::cached()?.servers.contains_key(UNNAMED), "check `journalctl -u kube-certs`");
            Ok(())
        };
        retry(SYNC_TIMEOUT, is_synced).context("this node has not synced with the restored cluster")?;
        Plan::default().then("recover", [Step::AwaitNode]).run(&host, false)?;
        println!("This node has reconnected to the cluster at {}.", self.server);
        Ok(())
    }

    /// Returns the server's `kubeadm-config`, or `None` if this node's certificate has expired and cannot read it.
    fn fetch_kubeadm_config(&self, host: &Host) -> anyhow::Result<Option<Value>> {
        let own = certs::embedded(&files::text(paths::etc("kubelet.conf"))?).context("kubelet.conf is damaged")?;
        let api = host.api_at(self.server)?;
        if pki::inspect::facts(&own.cert_pem)?.expired(jiff::Timestamp::now()) {
            return api.server_time().map(|_| None);
        }
        let map = api.get(cluster_state::PATH)?;
        // A restore registers its API server shortly after starting it.
        let is_listed = ClusterState::of(&map)?.servers.values().any(|server| *server == self.server);
        ensure!(is_listed, "{} is not among the cluster's API servers", self.server);
        Ok(Some(map))
    }
}

/// Refuses to move a node back to an obsolete cluster, or away from a running one. `current` is the state of the
/// node's present cluster, if that still answers.
fn check_successor(known: &ClusterState, target: &ClusterState, current: Option<&ClusterState>) -> anyhow::Result<()> {
    ensure!(!known.is_restored_since(target), "that server belongs to the cluster from before the last restore");
    ensure!(
        current.is_none_or(|current| current.epoch == target.epoch),
        "this node's control plane still answers: reset it or power it off first"
    );
    Ok(())
}

/// Changes only `controlPlaneEndpoint` in the running release. Installing a release could upgrade the node unasked.
fn record_endpoint(host: &Host) -> anyhow::Result<()> {
    if Host::current()? == *host {
        return Ok(());
    }
    let path = Path::new(paths::CURRENT).join("host.json");
    let mut record: Value = serde_json::from_str(&files::text(&path)?)?;
    record["cluster"]["controlPlaneEndpoint"] = host.cluster.control_plane_endpoint.as_str().into();
    files::write(&path, &format!("{record:#}\n"), files::PRIVATE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_only_leaves_a_dead_cluster_for_a_later_one() {
        let [old, new] = [2026, 2027]
            .map(|year| ClusterState { epoch: format!("{year}-01-01T00:00:00Z"), ..ClusterState::default() });
        for (known, target, current, expected) in [
            (&old, &new, None, true),
            (&old, &new, Some(&new), true),
            (&new, &new, Some(&new), true),
            (&old, &new, Some(&old), false),
            (&new, &old, None, false),
        ] {
            assert_eq!(check_successor(known, target, current).is_ok(), expected, "{known:?} {target:?} {current:?}");
        }
    }
}

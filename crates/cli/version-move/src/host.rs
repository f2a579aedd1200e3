//! Moves one host of a kubeadm cluster to another Kubernetes version.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use features::Version;
use host_setup::rest::Api;
use host_setup::system;

use crate::order::{self, HostVersions, NextSwitch};
use crate::report::VersionChangeReport;
use crate::settings::{DaemonSettings, VersionChange};
use crate::versions::Versions;
use crate::{stored, units};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time in which a restarted kubelet reports its version.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const API_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_HOSTS_SHOWN: usize = 20;

/// The host on which kubeadm runs.
pub trait Host: Sync {
    /// The name of its Node.
    fn node_name(&self) -> &str;
    /// The address of its API server, if it is a control-plane node.
    fn api_server(&self) -> Option<SocketAddr>;
    /// Connects with the host's own credentials, to `server` or to any API server.
    fn connect(&self, server: Option<SocketAddr>) -> anyhow::Result<Api>;
    /// Returns the addresses of the cluster's API servers, by node name.
    fn api_servers(&self, api: &Api) -> anyhow::Result<BTreeMap<String, SocketAddr>>;
    /// Returns the user's settings.
    fn settings(&self) -> DaemonSettings;
    /// Restarts daemons in this order, and waits until the node is healthy.
    fn restart(&self, daemons: &[&'static str]) -> anyhow::Result<()>;
}

fn format_hosts(hosts: &[String]) -> String {
    let more = hosts.len().saturating_sub(MAX_HOSTS_SHOWN);
    hosts[..hosts.len() - more].join(", ") + &if more > 0 { format!(" and {more} more") } else { String::new() }
}

fn kubelet_versions(api: &Api) -> anyhow::Result<BTreeMap<String, String>> {
    api.list_paged("/api/v1/nodes").map(|node| Ok(order::node_kubelet_version(&node?))).collect()
}

fn observe_peer_versions(host: &dyn Host) -> anyhow::Result<HostVersions> {
    let api = host.connect(host.api_server())?;
    let probe = |(name, server): (String, SocketAddr)| {
        let answer = host.connect(Some(server)).and_then(|api| api.with_timeout(PROBE_TIMEOUT).get("/version"));
        (name, answer.ok().and_then(|answer| answer["gitVersion"].as_str()?.parse().ok()))
    };
    Ok(HostVersions {
        api_servers: system::in_parallel(host.api_servers(&api)?, probe).into_iter().collect(),
        kubelets: host.api_server().map(|_| kubelet_versions(&api)).transpose()?.unwrap_or_default(),
    })
}

/// Returns the hosts that are not known to run only `version`. It needs a control-plane node.
pub fn hosts_not_at(host: &dyn Host, version: Version) -> anyhow::Result<Vec<String>> {
    Ok(observe_peer_versions(host)?.hosts_not_at(version))
}

/// The check of `kubeadm doctor`: fails if this host, or a Node that it may list, differs from the cluster's version.
pub fn diagnose(host: &dyn Host, api: &Api) -> anyhow::Result<String> {
    let (own, cluster) = (units::configured()?, stored::fetch_cluster_version(api)?);
    ensure!(own == Versions::all(cluster), "the cluster is at {cluster}, but this node runs {own}");
    ensure!(!units::is_interrupted(own), "the move to {cluster} was interrupted before all daemons had restarted");
    let kubelets = host.api_server().map(|_| kubelet_versions(api)).transpose()?.unwrap_or_default();
    let others = HostVersions { kubelets, ..HostVersions::default() }.hosts_not_at(cluster);
    ensure!(others.is_empty(), "the cluster is at {cluster}, but not {}", format_hosts(&others));
    Ok(format!("Kubernetes {cluster}"))
}

/// Fails if the host or its cluster is at a version that the `release` to roll back to does not support.
///
/// The API is read only if `checks_cluster`, and may be down: that can be the reason for the rollback.
pub fn check_rollback(host: &dyn Host, release: &Path, checks_cluster: bool) -> anyhow::Result<()> {
    let read = || stored::fetch_cluster_version(&host.connect(None)?.with_timeout(PROBE_TIMEOUT));
    let cluster = checks_cluster.then(read).and_then(Result::ok).unwrap_or_default();
    units::check_supported(release, cluster.max(units::configured()?.api_server))
}

/// Prints the cluster's version for `kubeadm upgrade plan`, and a newer one unless a move is shown.
pub fn print_version(cluster: Version, shows_move: bool) {
    println!("\nThe cluster is at Kubernetes {cluster}.");
    if cluster < Version::LATEST && !shows_move {
        println!("Once all nodes run this release, check it for {0} with: kubeadm upgrade plan v{0}", Version::LATEST);
    }
}

/// One host's part in a move to another Kubernetes version.
pub struct VersionMove<'a> {
    host: &'a dyn Host,
    own: Versions,
    /// The cluster's version.
    stored: Version,
    target: Version,
}

impl<'a> VersionMove<'a> {
    /// `versions` are the cluster's and the target. Returns `None` without them, or if cluster and host are at the
    /// target.
    pub fn plan(host: &'a dyn Host, versions: Option<[Version; 2]>) -> anyhow::Result<Option<Self>> {
        let Some([stored, target]) = versions else { return Ok(None) };
        let own = units::configured()?;
        let is_done = stored == target && own == Versions::all(target) && !units::is_interrupted(own);
        Ok((!is_done).then_some(Self { host, own, stored, target }))
    }

    /// Runs [`Self::check`], and prints what the move could break and the command that makes it.
    pub fn show(&self) -> anyhow::Result<()> {
        match self.check()? {
            Some(report) => {
                println!("{}To move the cluster, run: kubeadm upgrade apply v{}", report.risks(), self.target)
            }
            None => println!("This node has not finished the move to {}. Run: kubeadm upgrade node", self.target),
        }
        Ok(())
    }

    /// Fails if the move cannot start. Returns its report, unless the cluster has already started it.
    pub fn check(&self) -> anyhow::Result<Option<VersionChangeReport>> {
        let Self { host, own, stored, target } = *self;
        host.settings().check_not_pinned()?;
        if stored == target {
            return VersionChange::new(host.settings(), own.others, target)
                .check_kubelet()
                .check_losses()
                .map(|()| None);
        }
        ensure!(
            host.api_server().is_some(),
            "the cluster is at Kubernetes {stored}: to move it to {target}, run this on a control-plane node first"
        );
        if target > stored {
            let others = observe_peer_versions(host)?.hosts_on_other_builds(daemon::build_info::version());
            ensure!(
                others.is_empty(),
                "cannot move to Kubernetes {target} until all nodes run this release: install it and run `kubeadm \
                 upgrade apply` without a version on {}",
                format_hosts(&others)
            );
        }
        let report = self.report(stored)?;
        report.check_losses().map(|()| Some(report))
    }

    fn report(&self, from: Version) -> anyhow::Result<VersionChangeReport> {
        let api = self.host.connect(self.host.api_server())?;
        let report = VersionChange::new(self.host.settings(), from, self.target).check(&api);
        report.with_context(|| format!("cannot check the cluster for Kubernetes {}", self.target))
    }

    /// Stores the cluster's version, and switches this host as far as the others allow. Call [`Self::check`] first.
    ///
    /// `update_cluster` runs after the daemons have restarted, to update the add-ons that depend on their version.
    pub fn run(&self, dry_run: bool, update_cluster: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let Self { host, mut own, stored, target } = *self;
        if dry_run {
            println!("[version] would move from Kubernetes {own} to {target}, as far as other nodes allow");
            return update_cluster();
        }
        if stored != target {
            println!("[version] set the cluster's Kubernetes version to {target}");
            system::retry(API_TIMEOUT, || stored::store_cluster_version(&host.connect(host.api_server())?, target))
                .context("cannot update ConfigMap kube-system/kubeadm-config")?;
        }
        if units::is_interrupted(own) {
            self.apply(own)?;
        }
        loop {
            let peers = system::retry(API_TIMEOUT, || observe_peer_versions(host))?;
            match peers.next(host.node_name(), host.api_server().is_some(), own, target) {
                NextSwitch::Switch(next) => own = self.switch_daemons(own, next)?,
                NextSwitch::Done => {
                    update_cluster()?;
                    println!("\nThis node runs Kubernetes {target}.");
                    let others = peers.hosts_not_at(target);
                    if !others.is_empty() {
                        println!("To finish, run `kubeadm upgrade node` on {}.", format_hosts(&others));
                    }
                    return Ok(());
                }
                NextSwitch::Wait(others) => {
                    update_cluster()?;
                    println!("\nThis node runs Kubernetes {own}. The move to {target} is not finished.");
                    println!("Run `kubeadm upgrade node` on {}, and then here again.", format_hosts(&others));
                    return Ok(());
                }
            }
        }
    }

    fn apply(&self, versions: Versions) -> anyhow::Result<()> {
        println!("[version] configure this node for Kubernetes {versions}");
        units::switch(versions, |daemons| self.host.restart(daemons))
    }

    fn switch_daemons(&self, own: Versions, next: Versions) -> anyhow::Result<Versions> {
        let host = self.host;
        // Objects can have been created since the move began.
        if host.api_server().is_some() && next.api_server < own.api_server {
            self.report(own.api_server)?.check_losses()?;
        }
        if let Err(error) = self.apply(next) {
            eprintln!("[rollback] {error:#}");
            self.apply(own).context("the move and its automatic rollback both failed")?;
            return Err(error.context(format!(
                "this node failed to move, and runs {own} again: fix the cause and run `kubeadm upgrade node`, or \
                 cancel the move with `kubeadm upgrade apply` and the earlier version"
            )));
        }
        // Other hosts read the reported version to decide whether they may switch.
        let reported = system::retry(REPORT_TIMEOUT, || {
            let (_, version) =
                order::node_kubelet_version(&host.connect(None)?.get(&format!("/api/v1/nodes/{}", host.node_name()))?);
            ensure!(version.parse() == Ok(next.others), "the Node still reports {version}");
            Ok(())
        });
        reported.unwrap_or_else(|error| eprintln!("warning: {error:#}"));
        Ok(next)
    }
}

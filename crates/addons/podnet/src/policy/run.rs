//! Watches the NetworkPolicies and, only while there are any, the objects that they refer to; keeps the table up to date.
//! After a restart, the table is not changed until all of them are listed, so the previous rules stay in effect.
//! The wait for the watches of peer pods is limited by [`PeerSyncTransition`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::Informer;
use daemon::health::Health;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::Client;
use netpolicy::handover::PeerSyncTransition;
use netpolicy::plan::{Direction, DirectionRules, NodePolicyRules};
use netpolicy::pods;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::marks::MarkTable;
use super::render::{render, with_chains};
use super::table::{self, Table};
use super::watches::{PolicyWatches, Watcher};
use crate::config::Config;
use crate::metrics::PolicyMetrics;
use crate::plan::node_addresses;

/// The interval of checks for a flushed table. Until a flush is detected, isolated pods have no connectivity.
const CHECK_PERIOD: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause after a sync, during which changes accumulate. It is not before the sync, because a new pod waits for
/// that.
const COALESCE_DELAY: Duration = Duration::from_millis(50);

pub(crate) struct Enforcer {
    node_name: String,
    bridge_name: String,
    watcher: Watcher,
    policies: Informer<NetworkPolicy>,
    watches: Option<PolicyWatches>,
    handover: PeerSyncTransition,
    /// The Nodes, which provide the allowed VXLAN senders and the pod CIDRs.
    nodes: Option<Informer<Node>>,
    table: Table,
    marks: MarkTable,
    /// Marks packets even while there are no policies, for the filter on the VXLAN devices.
    pub(crate) always_marks: bool,
    /// Further nftables chains that the pod network needs, which are written into the policy table.
    extra_chains: String,
    applied: watch::Sender<Option<NodePolicyRules>>,
    metrics: PolicyMetrics,
    enforced: watch::Sender<bool>,
}

impl Enforcer {
    /// Returns `None` if policies are not enforced. A table from an earlier run is then removed, because it would go
    /// stale.
    pub async fn build(config: &Config, client: &Client, health: &Health, token: &CancellationToken) -> Option<Self> {
        let mut table = Table::default();
        if !config.network_policy {
            if let Err(error) = table.sync(None).await {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "NetworkPolicy enforcement is disabled, but removing old rules failed; they may still apply"
                );
            }
            return None;
        }
        let (enforced, ready) = watch::channel(false);
        health.ready(
            "policies",
            move || {
                if *ready.borrow() { Ok(()) } else { Err("NetworkPolicies are not enforced".into()) }
            },
        );
        let watcher = Watcher { client: client.clone(), wake: Arc::default(), token: token.clone() };
        let trim = |policy: &mut NetworkPolicy| pods::trim_metadata(&mut policy.metadata);
        let policies = watcher.watch_all(trim, |old, new| old.spec == new.spec);
        let metrics = health.metrics().register(PolicyMetrics::register);
        let (node_name, bridge_name) = (config.node_name.clone(), config.bridge_name.clone());
        Some(Self {
            node_name,
            bridge_name,
            watcher,
            policies,
            watches: None,
            handover: PeerSyncTransition::default(),
            nodes: None,
            table,
            marks: MarkTable::default(),
            always_marks: false,
            extra_chains: String::new(),
            applied: watch::Sender::new(None),
            metrics,
            enforced,
        })
    }

    pub(crate) fn is_enforced(&self) -> watch::Receiver<bool> {
        self.enforced.subscribe()
    }

    /// Returns the plan that is in the kernel: `None` before the first sync and after a failed one.
    pub(crate) fn applied_rules(&self) -> watch::Receiver<Option<NodePolicyRules>> {
        self.applied.subscribe()
    }

    /// Returns the handle that triggers a sync.
    pub(crate) fn waker(&self) -> Arc<Notify> {
        self.watcher.wake.clone()
    }

    /// Accepts VXLAN only from `nodes`, and adds `extra_chains` to the table. The caller triggers a sync when the
    /// nodes' addresses change.
    pub(crate) fn restrict_tunnels(&mut self, nodes: Informer<Node>, extra_chains: String) {
        (self.nodes, self.extra_chains) = (Some(nodes), extra_chains);
    }

    /// After a reboot, blocks all pods until the first sync. An older release's CNI configuration, or a copy of it,
    /// has no [gate](crate::gate) and lets them start.
    pub(crate) async fn block_after_boot(&mut self) -> anyhow::Result<()> {
        let has_pods = nix::net::if_::if_nametoindex(self.bridge_name.as_str()).is_ok();
        if !has_pods && table::read_table().await?.is_none() {
            let closed = |direction| (direction, DirectionRules { pods: Vec::new(), policies: Vec::new() });
            let plan = NodePolicyRules::from([Direction::Egress, Direction::Ingress].map(closed));
            self.table.sync(render(&plan, &self.bridge_name, Some(&BTreeSet::new()))).await?;
        }
        Ok(())
    }

    /// Marks the packets that an earlier process's table accepts, so that adding the filter to a VXLAN device does not
    /// interrupt its traffic until the first sync.
    pub(crate) async fn mark_accepted_packets(&mut self) -> anyhow::Result<()> {
        if self.always_marks && table::read_table().await?.is_some() {
            self.marks.ensure(&self.bridge_name).await?;
        }
        Ok(())
    }

    /// Returns when the daemon stops.
    pub async fn run(mut self) {
        while tokio::time::timeout(2 * CHECK_PERIOD, self.policies.synced()).await.is_err() {
            tracing::error!(
                "timed out listing NetworkPolicies; check API server connectivity and kube-podnet's RBAC \
                     permissions"
            );
        }
        if let Some(nodes) = &self.nodes {
            nodes.synced().await;
        }
        let mut checks = tokio::time::interval(CHECK_PERIOD);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.start_watches().await;
            // Waiting also ends when the informers are stopped, and a table from a partial list must not be left
            // behind.
            if self.watcher.token.is_cancelled() {
                return;
            }
            let started = Instant::now();
            let Some(plan) = self.rules_to_enforce() else {
                tokio::time::sleep(COALESCE_DELAY).await;
                self.wait_until_outdated().await;
                continue;
            };
            let result = self.sync(plan, started).await;
            self.enforced.send_replace(result.is_ok());
            if let Err(error) = result {
                // The cause may be a flush, so the next attempt writes both tables.
                (self.table, self.marks) = Default::default();
                self.applied.send_replace(None);
                self.metrics.sync_errors.inc();
                tracing::error!(error = format!("{error:#}"), "failed to enforce NetworkPolicies; will retry");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            tokio::time::sleep(COALESCE_DELAY).await;
            self.wait_for_work(&mut checks).await;
        }
    }

    async fn sync(&mut self, plan: NodePolicyRules, started: Instant) -> anyhow::Result<()> {
        let nodes = self.nodes.as_ref().map(|nodes| node_addresses(&nodes.list()));
        let table = render(&plan, &self.bridge_name, nodes.as_ref());
        if self.table.sync(with_chains(table, &self.extra_chains)).await? {
            self.metrics.writes.inc();
        }
        if self.always_marks || !plan.is_empty() {
            self.marks.ensure(&self.bridge_name).await?;
        }
        self.metrics.sync_duration.observe(started.elapsed().as_secs_f64());
        let isolated =
            |direction| plan.get(&direction).map_or(0, DirectionRules::isolated).try_into().unwrap_or(i64::MAX);
        self.metrics.ingress_isolated.set(isolated(Direction::Ingress));
        self.metrics.egress_isolated.set(isolated(Direction::Egress));
        if self.applied.borrow().as_ref() != Some(&plan) {
            self.applied.send_replace(Some(plan));
        }
        Ok(())
    }

    async fn are_tables_intact(&mut self) -> anyhow::Result<bool> {
        let has_marks = self.marks.is_intact().await?;
        Ok(self.table.is_intact().await? && has_marks)
    }

    async fn start_watches(&mut self) {
        if self.policies.is_empty() {
            self.watches = None;
            return;
        }
        self.watches.get_or_insert_with(|| PolicyWatches::start(&self.node_name, &self.watcher)).synced().await;
    }

    /// Returns the rules to enforce, or `None` to keep the nftables table of the previous process.
    fn rules_to_enforce(&mut self) -> Option<NodePolicyRules> {
        let nodes = self.nodes.as_ref().map(Informer::list).unwrap_or_default();
        match &mut self.watches {
            Some(watches) => watches.update_watches(&self.policies.list(), &nodes, &mut self.handover),
            None => Some(self.handover.unrestricted_plan()),
        }
    }

    /// Waits for a change, or for the end of the grace period for peers whose watch has not synced.
    async fn wait_until_outdated(&self) {
        let changed = self.watcher.wake.notified();
        if let (Some(watches), Some(deadline)) = (&self.watches, self.handover.deadline()) {
            let _ = tokio::time::timeout_at(watches.started + deadline, changed).await;
        } else {
            changed.await;
        }
    }

    /// Returns when the plan is outdated, or the table was modified or could not be checked.
    async fn wait_for_work(&mut self, checks: &mut tokio::time::Interval) {
        loop {
            tokio::select! {
                () = self.wait_until_outdated() => return,
                _ = checks.tick() => {}
            }
            match self.are_tables_intact().await {
                Ok(true) => {}
                Ok(false) => {
                    self.metrics.repairs.inc();
                    return tracing::warn!(
                        "NetworkPolicy nftables table was modified by another process; restoring it"
                    );
                }
                Err(error) => {
                    return tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to check the NetworkPolicy nftables table"
                    );
                }
            }
        }
    }
}

/// Like [`Enforcer::restrict_tunnels`], on a node that does not enforce policies. Returns when the daemon stops.
pub(crate) async fn restrict_tunnels_only(
    bridge: String,
    nodes: Informer<Node>,
    extra_chains: String,
    wake: Arc<Notify>,
    token: CancellationToken,
) {
    nodes.synced().await;
    let mut table = Table::default();
    while !token.is_cancelled() {
        let wanted = render(&NodePolicyRules::new(), &bridge, Some(&node_addresses(&nodes.list())));
        if let Err(error) = table.is_intact().await.and(table.sync(with_chains(wanted, &extra_chains)).await) {
            tracing::error!(error = format!("{error:#}"), "failed to restrict VXLAN to nodes; will retry");
        }
        let _ = tokio::time::timeout(CHECK_PERIOD, wake.notified()).await;
    }
}

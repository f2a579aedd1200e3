//! Applies a plan. Every step compares before it writes, so a sync of an unchanged network changes nothing.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use futures::{FutureExt, TryFutureExt};
use ipnet::IpNet;
use netfilter::{Iptables, LastCheck};
use tokio::sync::Notify;

use crate::bridge;
use crate::chain;
use crate::changes::NetlinkChanges;
use crate::cni;
use crate::config::{Config, Mode};
use crate::plan::Plan;
use crate::ports;
use crate::routes::{Netlink, Routes};
use crate::rules;
use crate::sysctl;
use crate::vxlan;
use crate::wireguard::{self, Tunnel};

pub struct Network {
    config: Config,
    netlink: Netlink,
    changes: NetlinkChanges,
    /// The pod CIDRs of the last plan.
    pod_cidrs: Vec<IpNet>,
    /// The pod MTU that the last sync detected.
    pod_mtu: Option<u32>,
    /// Used in [`Mode::Wireguard`] only.
    pub(crate) tunnel: Tunnel,
    /// Whether an earlier process in [`Mode::Wireguard`] may have left its interface and routes.
    may_have_wireguard: bool,
    /// Makes the VXLAN devices drop packets without the [marks](crate::policy::marks), which the caller must set up.
    pub(crate) requires_tunnel_mark: bool,
    gate: Option<PathBuf>,
    random_fully: bool,
    /// The pod and cluster CIDRs of the iptables rules last written, for IPv4 and IPv6. `None` if they must be written.
    written: [Option<(IpNet, IpNet)>; 2],
    last_checks: [LastCheck; 2],
}

impl Network {
    /// `lost` is notified when one of our routes may have been removed.
    pub async fn new(config: Config, lost: Arc<Notify>) -> anyhow::Result<Self> {
        let random_fully = Iptables::V4
            .capabilities()
            .await
            .map(|able| able.random_fully)
            .context("iptables is required but is missing or not working")?;
        let (netlink, changes) = (Netlink::connect(lost)?, NetlinkChanges::watch()?);
        Ok(Self {
            config,
            netlink,
            changes,
            pod_cidrs: Vec::new(),
            pod_mtu: None,
            tunnel: Tunnel::default(),
            may_have_wireguard: true,
            requires_tunnel_mark: false,
            gate: None,
            random_fully,
            written: [None, None],
            last_checks: Default::default(),
        })
    }

    /// Makes new pods depend on the [gate](crate::gate), which the caller must open.
    pub(crate) fn require_sandbox_gate(&mut self) {
        self.gate = Some(crate::gate::path(&self.config.cni_state_dir));
    }

    pub async fn sync(&mut self, plan: &Plan) -> anyhow::Result<()> {
        self.pod_cidrs.clone_from(&plan.pod_cidrs);
        self.apply_settings()?;
        self.sync_rules(plan).await?;
        // A route that fails, for example because its node is down, must not prevent local pods from starting.
        let routed = if self.config.mode == Mode::Wireguard {
            self.route_encrypted(plan).await
        } else {
            self.route_unencrypted(plan).await
        };
        let freed = bridge::remove_stale_gateways(&self.netlink, &self.config.bridge_name, &self.pod_cidrs).await;
        let link_mtu = bridge::uplink_mtu(&self.netlink, &plan.addresses).await?;
        self.pod_mtu = match self.config.mode {
            Mode::Direct => link_mtu,
            Mode::Vxlan => Some(vxlan::pod_mtu(link_mtu, &self.pod_cidrs)),
            Mode::Wireguard => Some(wireguard::mtu(link_mtu, plan)),
        };
        self.write_cni().await?;
        routed.and(freed)
    }

    async fn route_unencrypted(&mut self, plan: &Plan) -> anyhow::Result<()> {
        // Remove WireGuard first, because its interface has the address that the VXLAN interfaces need.
        if self.may_have_wireguard {
            wireguard::remove(&self.netlink).await?;
            self.may_have_wireguard = false;
        }
        let (handle, is_required) = (&self.netlink.handle, self.requires_tunnel_mark);
        let guard = |link| ports::filter_tunnel(handle, link, is_required).boxed();
        let (routes, tunnelled) = vxlan::sync(&self.netlink, plan, self.config.mode, &guard).await;
        self.changes.track_tunnel_links(&routes);
        let routed = self.netlink.sync(&routes).await;
        tunnelled.and(routed)
    }

    /// Closes every unencrypted path before it opens the tunnel, which may fail.
    async fn route_encrypted(&mut self, plan: &Plan) -> anyhow::Result<()> {
        self.tunnel.block_plaintext(&self.netlink, plan, &self.config.cluster_cidrs).await?;
        self.netlink.sync(&Routes::new()).await?;
        for link in vxlan::DEVICES {
            self.netlink.delete_link(link).await?;
        }
        self.tunnel.is_plaintext_blocked = true;
        self.tunnel.open(&self.netlink, plan, &self.config.cluster_cidrs).await
    }

    /// Returns whether another sync is needed after a successful one. The cost does not depend on the number of nodes
    /// or Services. Sysctls and the CNI configuration are repaired at once, which costs no more than checking them.
    pub async fn needs_sync(&mut self) -> anyhow::Result<bool> {
        if self.pod_cidrs.is_empty() {
            return Ok(false);
        }
        let flushed = !self.rules_present().await;
        self.apply_settings()?;
        self.write_cni().await?;
        Ok(self.changes.take_changed() || flushed)
    }

    fn apply_settings(&self) -> anyhow::Result<()> {
        sysctl::apply(self.pod_cidrs.iter().any(|cidr| cidr.addr().is_ipv6()))
    }

    async fn write_cni(&self) -> anyhow::Result<()> {
        let text = cni::render(&self.config, &self.pod_cidrs, self.pod_mtu, self.gate.as_deref());
        chain::write_conflist(&self.config.cni_conf_dir, &text).await
    }

    async fn sync_rules(&mut self, plan: &Plan) -> anyhow::Result<()> {
        for (family, written) in self.written.iter_mut().enumerate() {
            let of_family = |cidr: &&IpNet| cidr.addr().is_ipv4() == (family == 0);
            let pod_cidr = plan.pod_cidrs.iter().find(of_family);
            let cluster_cidr = self.config.cluster_cidrs.iter().find(of_family);
            let (Some(pod_cidr), Some(cluster_cidr)) = (pod_cidr, cluster_cidr) else { continue };
            let wanted = (*pod_cidr, *cluster_cidr);
            if *written == Some(wanted) {
                continue;
            }
            let iptables = iptables(family);
            let save = iptables.save().await.context("failed to read iptables rules")?;
            let text = rules::render(*pod_cidr, *cluster_cidr, self.random_fully, &save);
            iptables.restore(&text).await.context("failed to write iptables masquerade rules")?;
            *written = Some(wanted);
        }
        Ok(())
    }

    /// Returns whether the rules still exist. If they were flushed, the next sync writes them again.
    pub async fn rules_present(&mut self) -> bool {
        let mut live = true;
        for (family, written) in self.written.iter_mut().enumerate().filter(|(_, written)| written.is_some()) {
            let check = list_own_chains(iptables(family)).map_ok(|save| rules::are_rules_present(&save));
            match self.last_checks[family].unless_unchanged(check).await {
                Ok(true) => {}
                Ok(false) => {
                    tracing::warn!("pod network iptables rules were flushed by another process; restoring them");
                    live = false;
                    *written = None;
                }
                Err(error) => tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to check pod network iptables rules"
                ),
            }
        }
        live
    }
}

/// Lists our chains and those that jump to them, in the format of `iptables-save`. That command would also read all of
/// kube-proxy's rules.
async fn list_own_chains(iptables: Iptables) -> Result<String, netfilter::Error> {
    let mut text = String::new();
    for (table, chain, from, _) in rules::JUMPS {
        let (jumps, own) = (iptables.list(table, from).await?, iptables.list(table, chain).await?);
        text.extend(["*", table, "\n", jumps.as_str(), own.as_str()]);
    }
    Ok(text)
}

pub(crate) fn iptables(family: usize) -> Iptables {
    if family == 0 { Iptables::V4 } else { Iptables::V6 }
}

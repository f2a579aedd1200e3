//! tc filters on the pods' bridge ports. Unlike nftables rules, they survive a firewall reload.
//!
//! They drop frames with a spoofed source, traffic of isolated pods that lacks the [marks](crate::policy::marks), and
//! traffic of a pod whose address still has another pod's rules.

mod bpf;
mod filters;
mod results;
mod tc;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use netpolicy::plan::NodePolicyRules;
use nix::net::if_::if_nametoindex;
use rtnetlink::Handle;
use tokio::sync::watch;

use self::filters::{Filters, Slot};
use self::results::{CniResultCache, PodAttachment};
use crate::config::Config;
use crate::dir_watch::DirWatch;
use crate::gate::SandboxGate;
use crate::warning::NodeWarning;

const RETRY_DELAY: Duration = Duration::from_secs(1);
const TC_FAILURE_ADVICE: &str = "so new pods cannot start; load the sch_ingress and cls_bpf kernel modules and remove \
                                 conflicting tc filters, or give up isolation with --network-policy=false";

/// Makes a VXLAN device drop packets whose sender nftables has not checked, or removes that filter.
pub async fn filter_tunnel(handle: &Handle, link: u32, is_required: bool) -> anyhow::Result<()> {
    if is_required {
        let attached = tc::attach(handle, link, Slot::Source, &filters::tunnel_filter()).await;
        return attached.context("failed to attach a tc filter; load the sch_ingress and cls_bpf kernel modules");
    }
    if let Err(error) = tc::detach(handle, link, Slot::Source).await {
        tracing::debug!(%error, link, "no tc filter was removed");
    }
    Ok(())
}

pub struct BridgePortFilters {
    bridge: String,
    handle: Handle,
    results: CniResultCache,
    attached: Filters,
    /// The ports that are redirected to their bandwidth limit, each with the index of its ifb device.
    shaped: BTreeSet<(u32, u32)>,
    is_probed: bool,
    /// The ports that were logged as blocked.
    blocked: BTreeSet<u32>,
    /// The index of the bridge whose MAC address was pinned.
    pinned: Option<u32>,
}

impl BridgePortFilters {
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        Ok(Self {
            bridge: config.bridge_name.clone(),
            handle: crate::routes::connect_handle()?,
            results: CniResultCache::default(),
            attached: Filters::new(),
            shaped: BTreeSet::new(),
            is_probed: false,
            blocked: BTreeSet::new(),
            pinned: None,
        })
    }

    /// Keeps the filters up to date, and the gate open while they are and a plan is `enforced`.
    /// Calls `on_safe` after each such sync. Returns when the enforcer stops.
    pub async fn run(
        mut self,
        mut enforced: watch::Receiver<Option<NodePolicyRules>>,
        mut gate: SandboxGate,
        mut warning: NodeWarning,
        on_safe: impl Fn(),
    ) {
        let mut results = DirWatch::new(Path::new(results::DIRECTORY));
        loop {
            let plan = enforced.borrow_and_update().clone();
            let result = self.sync(plan.as_ref()).await;
            let is_safe = plan.is_some() && result.is_ok();
            if is_safe {
                on_safe();
            }
            let result = result.and(gate.set_open(is_safe));
            // Pin the bridge's MAC only once sandboxes are admitted, because each failed CNI ADD can reset it to zeros.
            let result = result.and(self.pin_bridge_mac().await);
            warning.set(result.as_ref().err().map(|error| format!("{error:#}")));
            tokio::select! {
                () = results.changed() => {}
                () = tokio::time::sleep(RETRY_DELAY), if result.is_err() => {}
                changed = enforced.changed() => if changed.is_err() { return },
            }
        }
    }

    async fn pin_bridge_mac(&mut self) -> anyhow::Result<()> {
        if let Ok(index) = if_nametoindex(self.bridge.as_str())
            && self.pinned != Some(index)
        {
            crate::bridge::pin_mac(&self.handle, index).await.context("failed to set the bridge's MAC address")?;
            self.pinned = Some(index);
        }
        Ok(())
    }

    async fn sync(&mut self, enforced: Option<&NodePolicyRules>) -> anyhow::Result<()> {
        if !self.is_probed {
            tc::check_kernel_support(&self.handle)
                .await
                .with_context(|| format!("the kernel cannot attach tc filters, {TC_FAILURE_ADVICE}"))?;
            self.is_probed = true;
        }
        let Ok(bridge) = if_nametoindex(self.bridge.as_str()) else { return Ok(()) };
        let ports = self.results.read(&self.bridge).with_context(|| format!("cannot read {}", results::DIRECTORY))?;
        let logged = std::mem::take(&mut self.blocked);
        for (link, port) in &ports {
            if enforced.is_some_and(|plan| filters::has_rules_of_another_pod(port, plan)) {
                self.blocked.insert(*link);
                if !logged.contains(link) {
                    let pod = port.pod.as_deref();
                    tracing::warn!(pod, ips = ?port.ips, "pod is blocked while the API shows its IP for another pod");
                }
            }
        }
        let wanted = filters::desired_filters(bridge, &ports, enforced);
        let attached = std::mem::take(&mut self.attached);
        let mut result = Ok(());
        // The newest ports come first, because their containers are about to start.
        for ((link, slot), program) in wanted.into_iter().rev() {
            if attached.get(&(link, slot)) != Some(&program)
                && let Err(error) = tc::attach(&self.handle, link, slot, &program).await
                && error.raw_os_error() != Some(nix::libc::ENODEV)
            {
                let name = ports.get(&link).map_or(&self.bridge, |port| &port.link);
                result = Err(error).context(format!("failed to attach a tc filter to {name}, {TC_FAILURE_ADVICE}"));
                continue;
            }
            self.attached.insert((link, slot), program);
        }
        self.restore_egress_limits(&ports).await;
        result
    }

    /// Restores the bandwidth plugin's redirects, which our filters displaced. A failure does not affect isolation.
    async fn restore_egress_limits(&mut self, ports: &BTreeMap<u32, PodAttachment>) {
        let shaped = std::mem::take(&mut self.shaped);
        for (link, port) in ports.iter().filter(|(link, _)| self.attached.contains_key(&(**link, Slot::Source))) {
            let Some(shaper) = port.shaper.as_deref().and_then(|name| if_nametoindex(name).ok()) else { continue };
            if !shaped.contains(&(*link, shaper))
                && let Err(error) = tc::redirect_to_ifb(&self.handle, *link, shaper).await
            {
                let pod = port.pod.as_deref();
                tracing::warn!(%error, pod, "failed to restore a pod's egress bandwidth limit; will retry");
                continue;
            }
            self.shaped.insert((*link, shaper));
        }
    }

    /// Removes the filters that an earlier run attached, and repairs the bridge's MAC if the first CNI ADD failed.
    pub async fn detach_all(mut self) -> anyhow::Result<()> {
        let ports = self.results.read(&self.bridge).unwrap_or_default();
        for link in ports.into_keys().chain(if_nametoindex(self.bridge.as_str())) {
            for slot in [Slot::Source, Slot::FromPods, Slot::ToPod] {
                if let Err(error) = tc::detach(&self.handle, link, slot).await {
                    tracing::debug!(%error, link, ?slot, "no tc filter was removed");
                }
            }
        }
        self.pin_bridge_mac().await
    }
}

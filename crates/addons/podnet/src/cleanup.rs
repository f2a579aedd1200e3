//! `--cleanup`: removes the CNI configuration first, so that no pod starts meanwhile, then rules, routes and links.

use std::sync::Arc;

use anyhow::Context;

use crate::addresses::Addresses;
use crate::cni;
use crate::config::Flags;
use crate::policy::marks;
use crate::policy::table::Table;
use crate::routes::{Netlink, Routes};
use crate::rules;
use crate::sync::iptables;
use crate::{vxlan, wireguard};

pub async fn run(flags: &Flags) -> anyhow::Result<()> {
    cni::remove(&flags.cni_conf_dir)?;
    for family in [0, 1] {
        let iptables = iptables(family);
        let save = match iptables.save().await {
            Ok(save) => save,
            // A host may lack ip6tables; then there is nothing of ours to remove.
            Err(error) if family == 1 => {
                tracing::debug!(%error, "failed to read ip6tables rules; skipping IPv6 cleanup");
                continue;
            }
            Err(error) => return Err(error).context("failed to read iptables rules"),
        };
        let text = rules::cleanup_script(&save);
        if !text.is_empty() {
            iptables.restore(&text).await.context("failed to remove pod network iptables rules")?;
        }
    }
    marks::remove().await?;
    Table::default().sync(None).await?;
    let netlink = Netlink::connect(Arc::default())?;
    netlink.sync(&Routes::new()).await?;
    for link in vxlan::DEVICES.into_iter().chain([flags.bridge_name.as_str()]) {
        netlink.delete_link(link).await?;
    }
    wireguard::remove(&netlink).await
}

/// `--cleanup --wireguard-only`: for a rollback to a release that cannot undo the `wireguard` mode itself.
pub async fn remove_wireguard() -> anyhow::Result<()> {
    wireguard::remove(&Netlink::connect(Arc::default())?).await
}

/// `--cleanup --load-balancer-only`: removes the pool's addresses from this node, and nothing else.
pub async fn remove_load_balancer_addresses(flags: &Flags) -> anyhow::Result<()> {
    Addresses::connect()?.remove_announced(&flags.load_balancer_addresses).await
}

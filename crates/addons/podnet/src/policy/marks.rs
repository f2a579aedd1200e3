//! Packet marks that prove that the nftables ruleset has not been flushed.
//!
//! The tc filters in [`crate::ports`] drop the unmarked traffic of isolated pods. The marks have their own table
//! because those filters outlast a rollback, and older releases rewrite the policy table.

use anyhow::Context;
use netfilter::{LastCheck, nft};

use super::render::{FAMILY, TABLE as POLICY_TABLE};
use crate::vxlan::{PORT, VNI};

const TABLE: &str = "coxswain-marks";
/// Set on packets that enter the bridge, and on VXLAN after the policy table has accepted its sender.
pub const FROM_POD_MARK: u32 = 0x20;
/// Set on packets that leave the bridge, after the policy table has accepted them.
pub const TO_POD_MARK: u32 = 0x40;

#[derive(Default)]
pub struct MarkTable {
    /// The table as nft listed it after it was written.
    listing: Option<String>,
    last_check: LastCheck,
}

impl MarkTable {
    /// Writes the table unless it is known to exist. Fails if the policy table is missing.
    pub async fn ensure(&mut self, bridge: &str) -> anyhow::Result<()> {
        if self.listing.is_none() {
            nft::apply(&nft_script(bridge)).await.with_context(|| format!("failed to write nftables table {TABLE}"))?;
            let listing = nft::list_table(FAMILY, TABLE).await?;
            self.listing = Some(listing.context("another process is flushing the nftables ruleset")?);
        }
        Ok(())
    }

    /// Checks the table. If it has changed, the next [`Self::ensure`] writes it again.
    pub async fn is_intact(&mut self) -> anyhow::Result<bool> {
        if self.listing.is_none() {
            return Ok(true);
        }
        let check = async { nft::list_table(FAMILY, TABLE).await.map(|listing| listing == self.listing) };
        let is_intact = self.last_check.unless_unchanged(check).await?;
        self.listing.take_if(|_| !is_intact);
        Ok(is_intact)
    }
}

pub async fn remove() -> anyhow::Result<()> {
    if nft::list_table(FAMILY, TABLE).await?.is_some() {
        nft::apply(&format!("delete table {FAMILY} {TABLE}\n")).await?;
    }
    Ok(())
}

fn nft_script(bridge: &str) -> String {
    // The first command changes nothing, but aborts the transaction if the policy table was flushed meanwhile.
    format!(
        r#"add counter {FAMILY} {POLICY_TABLE} denied
add table {FAMILY} {TABLE}
flush table {FAMILY} {TABLE}
table {FAMILY} {TABLE} {{
    chain from-pod {{
        type filter hook prerouting priority 200; policy accept;
        iifname "{bridge}" meta mark set meta mark | {FROM_POD_MARK}
    }}
    chain from-tunnel {{
        type filter hook input priority 200; policy accept;
        udp dport {PORT} @th,96,24 {VNI} meta mark set meta mark | {FROM_POD_MARK}
    }}
    chain to-pod {{
        type filter hook postrouting priority 200; policy accept;
        oifname "{bridge}" meta mark set meta mark | {TO_POD_MARK}
    }}
}}
"#
    )
}

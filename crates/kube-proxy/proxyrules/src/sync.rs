//! The output of a rule sync.

use crate::conntrack::StaleFlow;

/// The commands and conntrack deletions of one sync.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SyncCommands {
    /// New chains, which must be committed first (nftables only). A packet in flight sees the old rules but the current
    /// maps, so it would find an empty chain if that were added together with the element that points to it.
    pub prepare: Option<String>,
    /// Input for `iptables-restore --noflush` or `nft -f`; None when the kernel is up to date.
    pub restore: Option<String>,
    /// Delete these after the rules are applied, or the old rules would recreate them.
    pub stale_flows: Vec<StaleFlow>,
}

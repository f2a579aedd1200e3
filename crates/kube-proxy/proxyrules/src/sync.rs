//! The output of a rule sync.

use crate::conntrack::StaleFlow;

/// What one synchronisation has to do.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Sync {
    /// nftables only: new chains, to be committed first. A packet keeps to the rules of the moment it came but sees maps
    /// as they are now, so it would find a chain empty that came together with the element that leads to it.
    pub prepare: Option<String>,
    /// Input for `iptables-restore --noflush` or `nft -f`; None when the kernel is up to date.
    pub restore: Option<String>,
    /// To be deleted after the rules are in place, or new ones would be made from the old rules.
    pub stale_flows: Vec<StaleFlow>,
}

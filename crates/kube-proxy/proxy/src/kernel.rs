//! The rules of one mode and IP family in the kernel: which command reads, writes and removes them.

use std::collections::BTreeSet;

use netfilter::{Error, Iptables, nft};
use proxyrules::{Family, FlushCheck, Frontend, Mode, ObservedChains, SyncCommands};

#[derive(Debug, Clone, Copy)]
pub struct KernelRules {
    pub mode: Mode,
    pub family: Family,
}

impl KernelRules {
    /// Reads the existing chains and jumps, for a full sync.
    pub async fn read_existing(self) -> Result<ObservedChains, Error> {
        Ok(match self.mode {
            Mode::Iptables => ObservedChains::parse(&self.iptables().save().await?),
            Mode::Nftables => ObservedChains::parse_nftables(&nft::list_chains(self.family.nft()).await?, self.family),
        })
    }

    /// The UDP frontends that have rules. A host without the mode's command has none.
    pub(crate) async fn udp_frontends(self) -> Result<BTreeSet<Frontend>, Error> {
        if self.mode == Mode::Iptables {
            return match self.iptables().save().await {
                Err(error) if error.is_not_installed() => Ok(BTreeSet::new()),
                save => Ok(proxyrules::iptables_udp_frontends(&save?)),
            };
        }
        let mut frontends = BTreeSet::new();
        for map in ["service-ips", "service-nodeports"] {
            let Some(listing) = nft::list_map(self.family.nft(), "kube-proxy", map).await? else { break };
            frontends.extend(proxyrules::nftables_udp_frontends(&listing));
        }
        Ok(frontends)
    }

    pub async fn write(self, sync: &SyncCommands) -> Result<(), Error> {
        for text in sync.prepare.iter().chain(&sync.restore) {
            self.apply(text).await?;
        }
        Ok(())
    }

    /// Returns false if another program has flushed the rules.
    pub async fn is_intact(self, probe: &FlushCheck) -> Result<bool, Error> {
        let canaries = match probe {
            FlushCheck::Iptables(canaries) => canaries,
            FlushCheck::Nftables(text) => return nft::all_exist(text).await,
        };
        for ((table, chain), words) in canaries {
            let listing = self.iptables().list(table.as_str(), chain).await?;
            if !words.iter().all(|word| listing.split_whitespace().any(|listed| listed == *word)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes all of kube-proxy's rules. A host without the mode's command has none.
    pub async fn remove(self) -> Result<(), Error> {
        let removed = async {
            let text = match self.mode {
                Mode::Iptables => proxyrules::cleanup(&self.iptables().save().await?),
                Mode::Nftables => proxyrules::nftables_cleanup(self.family),
            };
            if text.is_empty() { Ok(()) } else { self.apply(&text).await }
        };
        removed.await.or_else(|error| if error.is_not_installed() { Ok(()) } else { Err(error) })
    }

    async fn apply(self, text: &str) -> Result<(), Error> {
        match self.mode {
            Mode::Iptables => self.iptables().restore(text).await,
            Mode::Nftables => nft::apply(text).await,
        }
    }

    fn iptables(self) -> Iptables {
        crate::iptables_backend::commands(self.family)
    }
}

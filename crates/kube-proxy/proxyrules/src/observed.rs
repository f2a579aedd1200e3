//! kube-proxy's chains in the kernel and the jumps to them, parsed from `iptables-save` or `nft`.

use std::collections::BTreeSet;

use crate::base::is_base_chain;
use crate::config::Family;
use crate::conntrack::Frontend;
use crate::names::is_service_chain;
use crate::rules::{RuleSetChange, Table};

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ObservedChains {
    pub(crate) chains: BTreeSet<(Table, String)>,
    /// The table, source chain and target chain of each jump.
    pub(crate) jumps: BTreeSet<(Table, String, String)>,
    /// The chains in the nftables mode's table.
    pub(crate) nft_chains: BTreeSet<String>,
}

impl ObservedChains {
    /// Reads the output of `iptables-save` for all tables.
    pub fn parse(save: &str) -> Self {
        let mut observed = Self::default();
        for (table, line) in lines(save) {
            if let Some(chain) = chain_of(line).filter(|chain| is_ours(chain)) {
                observed.chains.insert((table, chain.to_owned()));
            }
            if let Some((from, to)) = jump_of(line) {
                observed.jumps.insert((table, from.to_owned(), to.to_owned()));
            }
        }
        observed
    }

    /// Reads the output of `nft list chains`.
    pub fn parse_nftables(listing: &str, family: Family) -> Self {
        Self { nft_chains: crate::nftables::chains_in(listing, family), ..Self::default() }
    }
}

/// The UDP frontends that our rules translate, in the output of `iptables-save`.
pub fn iptables_udp_frontends(save: &str) -> BTreeSet<Frontend> {
    let frontend = |line: &str| {
        let value = |option| line.split(' ').skip_while(|word| *word != option).nth(1);
        (is_ours(value("-A")?) && value("-p")? == "udp").then_some(())?;
        let address = value("-d").map(|network| network.split('/').next().unwrap_or_default().parse());
        Some((address.transpose().ok()?, value("--dport")?.parse().ok()?))
    };
    lines(save).filter(|(table, _)| *table == Table::Nat).filter_map(|(_, line)| frontend(line)).collect()
}

/// The UDP frontends in a listing of verdict maps, whose keys are like `10.96.0.10 . udp . 53` and `udp . 30053`.
pub fn nftables_udp_frontends(listing: &str) -> BTreeSet<Frontend> {
    let frontend = |element: &str| match Vec::from_iter(element.split_whitespace().take(5))[..] {
        [address, ".", "udp" | "17", ".", port] => Some((Some(address.parse().ok()?), port.parse().ok()?)),
        ["udp" | "17", ".", port, ..] => Some((None, port.parse().ok()?)),
        _ => None,
    };
    listing.split(['{', ',']).filter_map(frontend).collect()
}

/// The restore input that removes every rule and chain of kube-proxy and nothing else.
pub fn cleanup(save: &str) -> String {
    let mut change = RuleSetChange::for_full_sync();
    for (table, line) in lines(save) {
        if let Some(chain) = chain_of(line).filter(|chain| is_ours(chain)) {
            change.delete(table, chain);
        }
        if jump_of(line).is_some() {
            change.add_line(table, line.replacen("-A ", "-D ", 1));
        }
    }
    change.to_text()
}

fn is_ours(chain: &str) -> bool {
    is_base_chain(chain) || is_service_chain(chain)
}

fn lines(save: &str) -> impl Iterator<Item = (Table, &str)> {
    let mut table = None;
    save.lines().filter_map(move |line| {
        if let Some(name) = line.strip_prefix('*') {
            table = Table::ALL.into_iter().find(|table| table.as_str() == name.trim());
        }
        Some((table?, line))
    })
}

fn chain_of(line: &str) -> Option<&str> {
    line.strip_prefix(':')?.split_whitespace().next()
}

/// A jump from a chain that is not ours to one that is.
fn jump_of(line: &str) -> Option<(&str, &str)> {
    let (from, rule) = line.strip_prefix("-A ")?.split_once(' ')?;
    let to = rule.rsplit_once("-j ").map(|(_, target)| target.trim())?;
    (!is_ours(from) && is_ours(to)).then_some((from, to))
}

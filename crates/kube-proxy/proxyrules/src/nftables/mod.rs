//! The nftables mode: one table, `kube-proxy`, in which Services are elements of a few maps and not chains.
//!
//! The first packet of a connection is looked up by its destination in a verdict map, which names a chain. That chain
//! is shared by all destinations that are treated alike, and ends by looking up the destination again, together with a
//! random number, in a map of endpoints:
//!
//! ```text
//! service-ips               10.96.0.10 . udp . 53 : goto masq-unless-pod/pick-2-of-udp-service-ips
//! pick-2-of-udp-service-ips dnat ip to ip daddr . udp dport . numgen random mod 2 map @udp-service-ips
//! udp-service-ips           10.96.0.10 . 53 . 0 : 10.244.1.7 . 53,  10.96.0.10 . 53 . 1 : 10.244.2.9 . 53
//! ```
//!
//! Invariants
//! - A chain's name determines its rules, so a partial sync adds and deletes chains but never rewrites one.
//! - A chain exists exactly while an active claim passes through it.

mod base;
mod chain;
mod claim;
mod transaction;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) use base::chains_in;
pub use base::nftables_cleanup;

use self::chain::{ChainStep, ClientKind};
use self::claim::{Destination, PortClaim};
use self::transaction::Transaction;
use crate::config::Config;
use crate::names::ServiceKey;
use crate::sync::SyncCommands;
use crate::topology::ResolvedPort;

#[derive(Debug, Default)]
pub(crate) struct Nftables {
    /// The claims per destination, of which the first is active. Several Services may use one external IP and port, but
    /// a map holds each key once.
    claims: BTreeMap<Destination, Vec<Arc<PortClaim>>>,
    destinations: HashMap<ServiceKey, Vec<Destination>>,
    /// The claim that the kernel has for each destination that was changed since the last sync.
    written: BTreeMap<Destination, Option<Arc<PortClaim>>>,
    /// The chains in the kernel, with the number of routes through each.
    chains: BTreeMap<Vec<ChainStep>, usize>,
    /// The cluster IPs in the kernel, with the number of ports of each.
    cluster_ips: HashMap<IpAddr, usize>,
}

impl Nftables {
    /// Replaces the ports of a Service. `ports` is empty if it was deleted.
    pub fn replace_service(&mut self, key: &ServiceKey, ports: &[ResolvedPort<'_>], config: &Config) {
        for destination in self.destinations.remove(key).unwrap_or_default() {
            self.mark_changed(destination);
            let Some(claims) = self.claims.get_mut(&destination) else { continue };
            claims.retain(|claim| claim.name.service != *key);
            if claims.is_empty() {
                self.claims.remove(&destination);
            }
        }
        for (destination, mut claim) in ports.iter().flat_map(|port| claim::claims(port, config)) {
            if let Some(written) = self.mark_changed(destination) {
                claim.keep_endpoint_order_of(written);
            }
            let claims = self.claims.entry(destination).or_default();
            claims.push(Arc::new(claim));
            claims.sort_by(|a, b| a.conflict_rank().cmp(&b.conflict_rank()));
            self.destinations.entry(key.clone()).or_default().push(destination);
        }
    }

    /// Writes only the changed elements, and adds or deletes the chains that became used or unused.
    pub fn partial_sync(&mut self, config: &Config) -> SyncCommands {
        let mut transaction = Transaction::new(config);
        let mut uses = BTreeMap::<&[ChainStep], isize>::new();
        let mut ports = BTreeMap::<IpAddr, isize>::new();
        let written = std::mem::take(&mut self.written);
        for (destination, old) in &written {
            let (old, new) = (old.as_deref(), self.claims.get(destination).map(|claims| &*claims[0]));
            transaction.replace_destination(*destination, old, new);
            count_port(&mut ports, *destination, old, -1);
            count_port(&mut ports, *destination, new, 1);
            old.into_iter().flat_map(PortClaim::chains).for_each(|chain| *uses.entry(chain).or_default() -= 1);
            new.into_iter().flat_map(PortClaim::chains).for_each(|chain| *uses.entry(chain).or_default() += 1);
        }
        let mut prepare = Transaction::new(config);
        for (chain, more) in uses.into_iter().filter(|(_, more)| *more != 0) {
            let before = self.chains.remove(chain).unwrap_or(0);
            if before == 0 {
                prepare.add_chain(&chain::name(chain), &chain::rules(chain, config));
            }
            match before.checked_add_signed(more).expect("only routes that were counted go") {
                0 => transaction.delete_chain(chain::name(chain)),
                now => drop(self.chains.insert(chain.to_vec(), now)),
            }
        }
        self.write_cluster_ips(ports, &mut transaction);
        SyncCommands { prepare: prepare.finish(), restore: transaction.finish(), stale_flows: Vec::new() }
    }

    /// Writes the whole table over the one that has the `observed` chains.
    pub fn full_sync(&mut self, config: &Config, observed: &BTreeSet<String>) -> SyncCommands {
        self.written.clear();
        self.cluster_ips.clear();
        let mut ports = BTreeMap::new();
        let mut transaction = Transaction::new(config);
        let mut uses = BTreeMap::<&[ChainStep], usize>::new();
        for (destination, claims) in &self.claims {
            transaction.replace_destination(*destination, None, Some(&claims[0]));
            count_port(&mut ports, *destination, Some(&claims[0]), 1);
            claims[0].chains().for_each(|chain| *uses.entry(chain).or_default() += 1);
        }
        self.chains = uses.into_iter().map(|(chain, uses)| (chain.to_vec(), uses)).collect();
        self.write_cluster_ips(ports, &mut transaction);
        let mut stale = base::render(config, observed, &mut transaction);
        let mut prepare = Transaction::new(config);
        for chain in self.chains.keys() {
            let name = chain::name(chain);
            transaction.add_chain(&name, &chain::rules(chain, config));
            if !stale.remove(&name) && observed.contains(base::LAYOUT_VERSION_CHAIN) {
                prepare.add_chain(&name, &chain::rules(chain, config));
            }
        }
        stale.into_iter().for_each(|chain| transaction.delete_chain(chain));
        SyncCommands { prepare: prepare.finish(), restore: transaction.finish(), stale_flows: Vec::new() }
    }

    /// Returns the check for flushed rules. It skips affinity and firewall chains, because every Service may have its
    /// own.
    pub fn flush_check(&self, config: &Config) -> String {
        let is_own = |step: &ChainStep| matches!(step, ChainStep::Affinity { .. } | ChainStep::Firewall(_));
        let shared = self.chains.keys().map(Vec::as_slice).filter(|steps| !steps.iter().any(is_own));
        base::flush_check(config, shared.map(chain::name)) + &self.map_flush_check(config)
    }

    /// Checks the maps with deletions, which fail if a map was flushed. One destination of each kind is enough.
    fn map_flush_check(&self, config: &Config) -> String {
        let (mut transaction, mut kinds) = (Transaction::new(config), BTreeSet::new());
        for (to, claims) in self.claims.iter().filter(|(to, _)| !self.written.contains_key(to)) {
            let routes = ClientKind::ALL.map(|client| claims[0].route(client).map(|route| route.slots.is_empty()));
            if kinds.insert((to.ip.is_some(), to.protocol, routes)) {
                transaction.replace_destination(*to, Some(&claims[0]), None);
            }
        }
        self.cluster_ips.keys().take(1).for_each(|ip| transaction.set_cluster_ip(*ip, false));
        transaction.finish().unwrap_or_default()
    }

    /// Applies the change in the number of `ports` of each cluster IP, and writes those that got their first port or
    /// lost their last.
    fn write_cluster_ips(&mut self, ports: BTreeMap<IpAddr, isize>, transaction: &mut Transaction) {
        for (ip, more) in ports.into_iter().filter(|(_, more)| *more != 0) {
            let before = self.cluster_ips.remove(&ip).unwrap_or(0);
            let now = before.checked_add_signed(more).expect("only ports that were counted go");
            if now > 0 {
                self.cluster_ips.insert(ip, now);
            }
            if before == 0 || now == 0 {
                transaction.set_cluster_ip(ip, now > 0);
            }
        }
    }

    /// Remembers what the kernel has for a destination before its claims change, and returns that.
    fn mark_changed(&mut self, destination: Destination) -> Option<&PortClaim> {
        let active = || self.claims.get(&destination).map(|claims| claims[0].clone());
        self.written.entry(destination).or_insert_with(active).as_deref()
    }
}

/// Counts ports of cluster IPs only, because the other ports of an external address must not be rejected.
fn count_port(ports: &mut BTreeMap<IpAddr, isize>, destination: Destination, claim: Option<&PortClaim>, more: isize) {
    if let Some(ip) = destination.ip
        && claim.is_some_and(|claim| !claim.external)
    {
        *ports.entry(ip).or_default() += more;
    }
}

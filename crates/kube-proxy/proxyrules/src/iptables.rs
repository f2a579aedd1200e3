//! The state of the iptables mode: the text of each chain, and which chains have changed since the last sync.

use std::collections::{BTreeMap, BTreeSet};

use crate::base;
use crate::buckets::{self, CLUSTER_IPS};
use crate::config::Config;
use crate::names::{ServiceKey, is_service_chain};
use crate::observed::ObservedChains;
use crate::render::{ServiceRules, render};
use crate::rules::{RuleSet, RuleSetChange, Table};
use crate::topology::ResolvedPort;

#[derive(Debug, Default)]
pub(crate) struct Iptables {
    pub rules: RuleSet,
    /// The rules of each Service, without the bodies of its own chains, which are in `rules`.
    fragments: BTreeMap<ServiceKey, Box<ServiceRules>>,
    changed_chains: BTreeSet<(Table, String)>,
    shared_changed: [bool; SHARED_CHAINS.len()],
    compact: bool,
    changed_buckets: BTreeSet<(Table, u8)>,
}

impl Iptables {
    /// Returns whether the layout has changed, in which case all Services must be rendered again.
    pub fn set_compact(&mut self, compact: bool, config: &Config) -> bool {
        if std::mem::replace(&mut self.compact, compact) == compact {
            return false;
        }
        self.shared_changed.fill(true);
        self.changed_buckets.extend((0..buckets::COUNT).map(|bucket| (Table::Nat, bucket)));
        self.set_chain(Table::Nat, CLUSTER_IPS.to_owned(), compact.then(|| buckets::dispatch_rules(config)));
        true
    }

    /// Replaces the ports of a Service. `ports` is empty if it was deleted.
    pub fn replace_service(&mut self, key: &ServiceKey, ports: &[ResolvedPort<'_>], config: &Config) {
        let mut new = Box::<ServiceRules>::default();
        ports.iter().for_each(|port| render(port, config, self.compact, &mut new));
        let old = self.fragments.remove(key).unwrap_or_default();
        for (changed, shared) in self.shared_changed.iter_mut().zip(&SHARED_CHAINS) {
            *changed |= (shared.part)(&old) != (shared.part)(&new);
        }
        if old.buckets().ne(new.buckets()) {
            self.changed_buckets.extend(old.buckets().chain(new.buckets()).map(|(bucket, _)| bucket));
        }
        self.replace_chains(&old, &mut new);
        if !ports.is_empty() {
            self.fragments.insert(key.clone(), new);
        }
    }

    /// Writes only the chains that changed.
    pub fn partial_sync(&mut self, config: &Config) -> Option<String> {
        self.update_bucket_chains(config);
        let changed = std::mem::take(&mut self.shared_changed);
        for (_, shared) in changed.iter().zip(&SHARED_CHAINS).filter(|(changed, _)| **changed) {
            self.rules.set(shared.table, shared.chain, self.shared_body(shared, config));
            self.changed_chains.insert((shared.table, shared.chain.to_owned()));
        }
        let changed_chains = std::mem::take(&mut self.changed_chains);
        let mut change = RuleSetChange::default();
        for (table, chain) in &changed_chains {
            match self.rules.get(*table, chain) {
                Some(body) => change.write(*table, chain, body),
                None => change.delete(*table, chain),
            }
        }
        (!changed_chains.is_empty()).then(|| change.to_text())
    }

    /// Writes every chain, puts back the jumps that are missing, and deletes chains of ports that no longer exist.
    pub fn full_sync(&mut self, config: &Config, observed: &ObservedChains) -> String {
        self.update_bucket_chains(config);
        self.set_chain(Table::Nat, CLUSTER_IPS.to_owned(), self.compact.then(|| buckets::dispatch_rules(config)));
        self.changed_chains.clear();
        self.shared_changed = Default::default();
        base::render(config, &mut self.rules);
        for shared in &SHARED_CHAINS {
            self.rules.set(shared.table, shared.chain, self.shared_body(shared, config));
        }
        let mut change = RuleSetChange::for_full_sync();
        for (table, chain) in self.rules.chains() {
            change.write(table, chain, self.rules.get(table, chain).unwrap_or_default());
        }
        for (table, chain) in &observed.chains {
            if is_service_chain(chain) && self.rules.get(*table, chain).is_none() {
                change.delete(*table, chain);
            }
        }
        for jump in base::jumps(config) {
            if !observed.jumps.contains(&(jump.table, jump.from.to_owned(), jump.to.to_owned())) {
                change.add_line(jump.table, jump.insert_line());
            }
        }
        change.to_text()
    }

    fn replace_chains(&mut self, old: &ServiceRules, new: &mut ServiceRules) {
        let kept = BTreeSet::from_iter(new.chains.iter().map(|(chain, _)| chain));
        for (chain, _) in &old.chains {
            if !kept.contains(chain) {
                self.set_chain(Table::Nat, chain.clone(), None);
            }
        }
        for (chain, body) in &mut new.chains {
            self.set_chain(Table::Nat, chain.clone(), Some(std::mem::take(body)));
        }
        new.chains.shrink_to_fit();
    }

    fn update_bucket_chains(&mut self, config: &Config) {
        let changed = std::mem::take(&mut self.changed_buckets);
        if changed.is_empty() {
            return;
        }
        let mut bodies = BTreeMap::from_iter(changed.into_iter().map(|bucket| (bucket, String::new())));
        for (bucket, lines) in self.fragments.values().flat_map(|rules| rules.buckets()) {
            if let Some(body) = bodies.get_mut(&bucket) {
                body.push_str(lines);
            }
        }
        for ((table, bucket), body) in bodies {
            // Most Services have endpoints, so the filter table has only the buckets in use.
            let is_needed = self.compact && (table == Table::Nat || !body.is_empty());
            self.set_chain(table, buckets::chain(bucket), is_needed.then_some(body));
        }
        self.set_chain(Table::Filter, base::SERVICES.to_owned(), Some(self.shared_body(&FILTER_SERVICES, config)));
    }

    /// Sets a chain, or deletes it if there is no body.
    fn set_chain(&mut self, table: Table, chain: String, body: Option<String>) {
        let has_changed = match body {
            Some(body) => self.rules.set(table, &chain, body),
            None => self.rules.remove(table, &chain),
        };
        if has_changed {
            self.changed_chains.insert((table, chain));
        }
    }

    fn shared_body(&self, shared: &SharedChain, config: &Config) -> String {
        let mut body: String = self.fragments.values().map(|rules| (shared.part)(rules)).collect();
        if shared.table == Table::Nat && shared.chain == base::SERVICES {
            if self.compact {
                body.insert_str(0, &format!("-A {} -j {CLUSTER_IPS}\n", base::SERVICES));
            }
            body.push_str(&base::node_port_jumps(config));
        } else if self.compact && shared.chain == base::SERVICES {
            let used =
                (0..buckets::COUNT).filter(|bucket| self.rules.get(shared.table, &buckets::chain(*bucket)).is_some());
            body.extend(used.map(|bucket| buckets::jump(base::SERVICES, bucket, config.family)));
        }
        body
    }
}

/// A chain that all Services contribute to.
struct SharedChain {
    table: Table,
    chain: &'static str,
    part: fn(&ServiceRules) -> &str,
}

const FILTER_SERVICES: SharedChain =
    SharedChain { table: Table::Filter, chain: base::SERVICES, part: |f| &f.filter_services };
const SHARED_CHAINS: [SharedChain; 6] = [
    SharedChain { table: Table::Nat, chain: base::SERVICES, part: |f| &f.nat_services },
    SharedChain { table: Table::Nat, chain: base::NODE_PORTS, part: |f| &f.nat_node_ports },
    FILTER_SERVICES,
    SharedChain { table: Table::Filter, chain: base::EXTERNAL_SERVICES, part: |f| &f.filter_external },
    SharedChain { table: Table::Filter, chain: base::NODE_PORTS, part: |f| &f.filter_node_ports },
    SharedChain { table: Table::Filter, chain: base::PROXY_FIREWALL, part: |f| &f.filter_firewall },
];

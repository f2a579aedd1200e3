//! The iptables mode's picture of the kernel: chains as text, and which of them have changed since the last sync.

use std::collections::{BTreeMap, BTreeSet};

use crate::base;
use crate::buckets::{self, CLUSTER_IPS};
use crate::config::Config;
use crate::names::{ServiceKey, is_service_chain};
use crate::observed::Observed;
use crate::render::{Fragments, render};
use crate::rules::{Change, RuleSet, Table};
use crate::topology::Decided;

#[derive(Debug, Default)]
pub(crate) struct Iptables {
    pub rules: RuleSet,
    fragments: BTreeMap<ServiceKey, Fragments>,
    touched: BTreeSet<(Table, String)>,
    shared_changed: [bool; SHARED.len()],
    compact: bool,
    changed_buckets: BTreeSet<u8>,
}

impl Iptables {
    /// Tells whether that is another layout than before; then all Services are to be replaced.
    pub fn set_compact(&mut self, compact: bool, config: &Config) -> bool {
        if std::mem::replace(&mut self.compact, compact) == compact {
            return false;
        }
        self.shared_changed.fill(true);
        self.changed_buckets.extend(0..buckets::COUNT);
        self.put(CLUSTER_IPS.to_owned(), compact.then(|| buckets::dispatch(config)));
        true
    }

    /// Takes the ports that a Service has now; none when it is gone.
    pub fn replace(&mut self, key: &ServiceKey, ports: &[Decided<'_>], config: &Config) {
        let mut new = Fragments::default();
        ports.iter().for_each(|port| render(port, config, self.compact, &mut new));
        let old = self.fragments.remove(key).unwrap_or_default();
        for (changed, shared) in self.shared_changed.iter_mut().zip(&SHARED) {
            *changed |= (shared.part)(&old) != (shared.part)(&new);
        }
        if old.bucket != new.bucket {
            self.changed_buckets.extend(old.bucket.iter().chain(&new.bucket).map(|(bucket, _)| bucket));
        }
        self.replace_chains(&old, &new);
        if !ports.is_empty() {
            self.fragments.insert(key.clone(), new);
        }
    }

    /// Writes only the chains that changed.
    pub fn changes(&mut self, config: &Config) -> Option<String> {
        let changed = std::mem::take(&mut self.shared_changed);
        for (_, shared) in changed.iter().zip(&SHARED).filter(|(changed, _)| **changed) {
            self.rules.set(shared.table, shared.chain, self.shared_body(shared, config));
            self.touched.insert((shared.table, shared.chain.to_owned()));
        }
        self.fill_buckets();
        let touched = std::mem::take(&mut self.touched);
        let mut change = Change::default();
        for (table, chain) in &touched {
            match self.rules.get(*table, chain) {
                Some(body) => change.write(*table, chain, body),
                None => change.delete(*table, chain),
            }
        }
        (!touched.is_empty()).then(|| change.to_text())
    }

    /// Writes every chain, puts back the jumps that are missing, and deletes chains of ports that no longer exist.
    pub fn everything(&mut self, config: &Config, observed: &Observed) -> String {
        self.fill_buckets();
        self.put(CLUSTER_IPS.to_owned(), self.compact.then(|| buckets::dispatch(config)));
        self.touched.clear();
        self.shared_changed = Default::default();
        base::render(config, &mut self.rules);
        for shared in &SHARED {
            self.rules.set(shared.table, shared.chain, self.shared_body(shared, config));
        }
        let mut change = Change::whole();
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
                change.line(jump.table, jump.insert_line());
            }
        }
        change.to_text()
    }

    fn replace_chains(&mut self, old: &Fragments, new: &Fragments) {
        let kept = BTreeSet::from_iter(new.chains.iter().map(|(chain, _)| chain));
        for (chain, _) in &old.chains {
            if !kept.contains(chain) {
                self.put(chain.clone(), None);
            }
        }
        for (chain, body) in &new.chains {
            self.put(chain.clone(), Some(body.clone()));
        }
    }

    fn fill_buckets(&mut self) {
        let changed = std::mem::take(&mut self.changed_buckets);
        if changed.is_empty() {
            return;
        }
        let mut bodies: BTreeMap<u8, String> = changed.into_iter().map(|bucket| (bucket, String::new())).collect();
        for (bucket, lines) in self.fragments.values().filter_map(|fragments| fragments.bucket.as_ref()) {
            if let Some(body) = bodies.get_mut(bucket) {
                body.push_str(lines);
            }
        }
        for (bucket, body) in bodies {
            self.put(buckets::chain(bucket), self.compact.then_some(body));
        }
    }

    /// A chain of the nat table, or its end.
    fn put(&mut self, chain: String, body: Option<String>) {
        let has_changed = match body {
            Some(body) => self.rules.set(Table::Nat, &chain, body),
            None => self.rules.remove(Table::Nat, &chain),
        };
        if has_changed {
            self.touched.insert((Table::Nat, chain));
        }
    }

    fn shared_body(&self, shared: &Shared, config: &Config) -> String {
        let mut body: String = self.fragments.values().map(shared.part).collect();
        if shared.table == Table::Nat && shared.chain == base::SERVICES {
            if self.compact {
                body.insert_str(0, &format!("-A {} -j {CLUSTER_IPS}\n", base::SERVICES));
            }
            body.push_str(&base::node_port_jumps(config));
        }
        body
    }
}

/// A chain that all Services contribute to.
struct Shared {
    table: Table,
    chain: &'static str,
    part: fn(&Fragments) -> &str,
}

const SHARED: [Shared; 6] = [
    Shared { table: Table::Nat, chain: base::SERVICES, part: |f| &f.nat_services },
    Shared { table: Table::Nat, chain: base::NODE_PORTS, part: |f| &f.nat_node_ports },
    Shared { table: Table::Filter, chain: base::SERVICES, part: |f| &f.filter_services },
    Shared { table: Table::Filter, chain: base::EXTERNAL_SERVICES, part: |f| &f.filter_external },
    Shared { table: Table::Filter, chain: base::NODE_PORTS, part: |f| &f.filter_node_ports },
    Shared { table: Table::Filter, chain: base::PROXY_FIREWALL, part: |f| &f.filter_firewall },
];

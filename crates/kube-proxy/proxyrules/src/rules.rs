//! A rule set as text per chain, and the restore input that turns one rule set into another.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write;

use crate::names::is_service_chain;

/// With at least this many chains in one table, a full sync is faster if `iptables-restore` reads the kernel's whole
/// table.
const LARGE_FULL_SYNC_CHAINS: usize = 1000;
/// The same threshold for a partial sync. It is higher, because the kernel may have many more chains than are changed.
const LARGE_PARTIAL_SYNC_CHAINS: usize = 5000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    Filter,
    Mangle,
    Nat,
}

impl Table {
    pub const ALL: [Self; 3] = [Self::Filter, Self::Mangle, Self::Nat];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Filter => "filter",
            Self::Mangle => "mangle",
            Self::Nat => "nat",
        }
    }
}

/// Chains by table and name; a chain's body is its complete lines (`-A CHAIN ...\n`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuleSet {
    chains: BTreeMap<(Table, String), Box<str>>,
    rule_counts: [usize; Table::ALL.len()],
}

impl RuleSet {
    /// Sets a chain's body, and returns whether it changed.
    pub(crate) fn set(&mut self, table: Table, chain: &str, body: String) -> bool {
        if self.get(table, chain) == Some(&body) {
            return false;
        }
        self.remove(table, chain);
        self.rule_counts[table as usize] += body.lines().count();
        self.chains.insert((table, chain.to_owned()), body.as_str().into());
        true
    }

    /// Removes a chain, and returns whether it existed.
    pub(crate) fn remove(&mut self, table: Table, chain: &str) -> bool {
        let removed = self.chains.remove(&(table, chain.to_owned()));
        removed.map(|body| self.rule_counts[table as usize] -= body.lines().count()).is_some()
    }

    pub fn get(&self, table: Table, chain: &str) -> Option<&str> {
        self.chains.get(&(table, chain.to_owned())).map(|body| &**body)
    }

    pub fn chains(&self) -> impl Iterator<Item = (Table, &str)> {
        self.chains.keys().map(|(table, chain)| (*table, chain.as_str()))
    }

    pub fn rule_count(&self, table: Table) -> usize {
        self.rule_counts[table as usize]
    }

    /// Returns the `iptables-restore` input for all chains.
    pub fn to_text(&self) -> String {
        let mut change = RuleSetChange::default();
        self.chains.iter().for_each(|((table, chain), body)| change.write(*table, chain, body));
        change.to_text()
    }
}

/// Chains to write and to delete, collected before they are put in the order `iptables-restore` needs.
#[derive(Debug, Default)]
pub(crate) struct RuleSetChange<'a> {
    tables: BTreeMap<Table, TableChange<'a>>,
    whole: bool,
}

#[derive(Debug, Default)]
struct TableChange<'a> {
    written: BTreeMap<&'a str, &'a str>,
    deleted: BTreeSet<&'a str>,
    extra: Vec<String>,
}

impl<'a> RuleSetChange<'a> {
    /// Creates a change that covers all of kube-proxy's chains.
    pub fn for_full_sync() -> Self {
        Self { whole: true, ..Self::default() }
    }

    pub fn write(&mut self, table: Table, chain: &'a str, body: &'a str) {
        self.tables.entry(table).or_default().written.insert(chain, body);
    }

    pub fn delete(&mut self, table: Table, chain: &'a str) {
        self.tables.entry(table).or_default().deleted.insert(chain);
    }

    /// Adds a line for a chain that kube-proxy does not own, such as a jump from FORWARD.
    pub fn add_line(&mut self, table: Table, line: String) {
        self.tables.entry(table).or_default().extra.push(line);
    }

    /// With `--noflush`, naming a chain creates or flushes it; so all names come first, then rules, which may jump to
    /// any of them, and deletions last, when no rule refers to the deleted chain any more.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for (table, change) in &self.tables {
            let _ = writeln!(text, "*{}", table.as_str());
            let least = if self.whole { LARGE_FULL_SYNC_CHAINS } else { LARGE_PARTIAL_SYNC_CHAINS };
            let many = change.written.len() + change.deleted.len() >= least;
            let written = if many { change.in_jump_order() } else { change.by_name().collect() };
            change.declare_chains(&written, many, &mut text);
            written.iter().for_each(|(_, body)| text.push_str(body));
            for chain in &change.deleted {
                let _ = writeln!(text, "-X {chain}");
            }
            text.push_str("COMMIT\n");
        }
        text
    }
}

impl<'a> TableChange<'a> {
    fn by_name(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.written.iter().map(|(chain, body)| (*chain, *body))
    }

    /// Returns the chains in depth-first order of their jumps. On every later change, the kernel validates the rules in
    /// that order, which takes a third less time if they are laid out in memory the same way.
    fn in_jump_order(&self) -> Vec<(&'a str, &'a str)> {
        let mut left: HashMap<&str, &str> = self.by_name().collect();
        let mut stack: Vec<&str> = self.written.keys().copied().collect();
        stack.sort_by_key(|chain| !is_service_chain(chain));
        let mut ordered = Vec::new();
        while let Some(chain) = stack.pop() {
            let Some(body) = left.remove(chain) else { continue };
            ordered.push((chain, body));
            // A jump's target is the last word of its rule.
            stack.extend(body.lines().rev().filter_map(|rule| rule.rsplit(' ').next()));
        }
        ordered
    }

    /// Declares the chains. iptables-nft keeps a sorted list of the chains that the input names, to fetch only those,
    /// which takes quadratic time. Any command for the whole table stops that, and `-S` is one that changes nothing. It
    /// must follow the lines for the built-in chains, because it would prevent their creation.
    fn declare_chains(&self, written: &[(&'a str, &'a str)], many: bool, text: &mut String) {
        let chains = written.iter().map(|(chain, _)| chain).chain(&self.deleted);
        let (late, early): (Vec<&str>, Vec<&str>) = chains.partition(|chain| many && is_service_chain(chain));
        early.iter().for_each(|chain| text.extend([":", chain, " - [0:0]\n"]));
        self.extra.iter().for_each(|line| text.extend([line, "\n"]));
        if many {
            text.push_str("-S\n");
        }
        late.iter().for_each(|chain| text.extend([":", chain, " - [0:0]\n"]));
    }
}

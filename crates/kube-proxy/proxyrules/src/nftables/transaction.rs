//! Builds the input for `nft -f`, which the kernel applies atomically.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};

use super::base::{CLUSTER_IPS, table};
use super::chain::{self, ClientKind};
use super::claim::{Destination, PortClaim, Route};
use crate::config::Config;

/// The longest comment that nft accepts.
const MAX_COMMENT_BYTES: usize = 128;

/// Collects commands, and orders them so that nothing refers to an object that does not exist.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    table: String,
    declarations: String,
    rules: String,
    /// Elements by map. nft parses one command for all elements much faster than one per element.
    deleted: BTreeMap<String, String>,
    added: BTreeMap<String, String>,
    deleted_chains: Vec<String>,
}

impl Transaction {
    pub fn new(config: &Config) -> Self {
        Self { table: table(config.family), ..Self::default() }
    }

    /// Adds a command that must precede all rules and elements. Its text is `command`, the table's name and `rest`.
    pub fn declare(&mut self, command: &str, rest: &str) {
        let space = if rest.is_empty() { "" } else { " " };
        let _ = writeln!(self.declarations, "{command} {}{space}{rest}", self.table);
    }

    pub fn add_chain(&mut self, name: &str, rules: &[String]) {
        self.declare("add chain", name);
        self.add_rules(name, rules);
    }

    pub fn add_rules(&mut self, chain: &str, rules: &[String]) {
        for rule in rules {
            let _ = writeln!(self.rules, "add rule {} {chain} {rule}", self.table);
        }
    }

    pub fn delete_chain(&mut self, name: String) {
        self.deleted_chains.push(name);
    }

    pub fn set_cluster_ip(&mut self, ip: IpAddr, exists: bool) {
        let elements = if exists { &mut self.added } else { &mut self.deleted };
        let _ = writeln!(elements.entry(CLUSTER_IPS.to_owned()).or_default(), "  {ip},");
    }

    /// Updates the map elements of a destination whose active claim changes from `old` to `new`.
    pub fn replace_destination(&mut self, destination: Destination, old: Option<&PortClaim>, new: Option<&PortClaim>) {
        for client in ClientKind::ALL {
            let (old, new) = (ClaimRoute::of(old, client), ClaimRoute::of(new, client));
            if old.is_some() || new.is_some() {
                self.replace_verdict(destination, client, old, new);
                self.replace_endpoints(destination, client, ClaimRoute::endpoints(old), ClaimRoute::endpoints(new));
            }
        }
    }

    fn replace_verdict(
        &mut self,
        to: Destination,
        client: ClientKind,
        old: Option<ClaimRoute<'_>>,
        new: Option<ClaimRoute<'_>>,
    ) {
        if old.map(|old| (&old.claim.name, &old.route.steps)) == new.map(|new| (&new.claim.name, &new.route.steps)) {
            return;
        }
        let map = to.verdict_map(client).to_string();
        let key = format!("{}{} . {}", address(to), to.protocol.as_lower(), to.port);
        if old.is_some() {
            let _ = writeln!(self.deleted.entry(map.clone()).or_default(), "  {key},");
        }
        if let Some(ClaimRoute { claim, route }) = new {
            let (name, chain) = (claim.name.to_string(), chain::name(&route.steps));
            let elements = self.added.entry(map).or_default();
            let _ = writeln!(elements, "  {key} comment \"{name:.MAX_COMMENT_BYTES$}\" : goto {chain},");
        }
    }

    fn replace_endpoints(&mut self, to: Destination, client: ClientKind, old: &[SocketAddr], new: &[SocketAddr]) {
        let map = to.verdict_map(client).endpoint_map(to.protocol);
        let key = format!("{}{}", address(to), to.port);
        let deleted = self.deleted.entry(map.clone()).or_default();
        for (slot, _) in old.iter().enumerate().filter(|(slot, old)| new.get(*slot) != Some(old)) {
            let _ = writeln!(deleted, "  {key} . {slot},");
        }
        let added = self.added.entry(map).or_default();
        for (slot, endpoint) in new.iter().enumerate().filter(|(slot, new)| old.get(*slot) != Some(new)) {
            let _ = writeln!(added, "  {key} . {slot} : {} . {},", endpoint.ip(), endpoint.port());
        }
    }

    /// Returns the text, or `None` if it is empty. Deleted chains may refer to each other, so all are flushed before
    /// any is deleted.
    pub fn finish(self) -> Option<String> {
        let (mut text, table) = (self.declarations + &self.rules, self.table);
        for (verb, maps) in [("delete", &self.deleted), ("add", &self.added)] {
            for (map, elements) in maps.iter().filter(|(_, elements)| !elements.is_empty()) {
                let _ = writeln!(text, "{verb} element {table} {map} {{\n{elements}}}");
            }
        }
        for verb in ["flush", "delete"] {
            for chain in &self.deleted_chains {
                let _ = writeln!(text, "{verb} chain {table} {chain}");
            }
        }
        (!text.is_empty()).then_some(text)
    }
}

/// A claim and its route for one kind of client.
#[derive(Clone, Copy)]
struct ClaimRoute<'a> {
    claim: &'a PortClaim,
    route: &'a Route,
}

impl<'a> ClaimRoute<'a> {
    fn of(claim: Option<&'a PortClaim>, client: ClientKind) -> Option<Self> {
        claim.and_then(|claim| Some(Self { claim, route: claim.route(client)? }))
    }

    fn endpoints(side: Option<Self>) -> &'a [SocketAddr] {
        side.map_or(&[], |side| &side.route.slots)
    }
}

fn address(destination: Destination) -> String {
    destination.ip.map(|ip| format!("{ip} . ")).unwrap_or_default()
}

//! An interpreter of nftables rules. Like the one for iptables, it follows every random branch and panics on unknown
//! syntax.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use crate::nft_table::NftTable;
use crate::trace::{Packet, contains};

/// Returns the outcome for the first packet of a connection, in the format of [`crate::trace::Tables::outcome`].
pub fn outcome(table: &NftTable, local: &[IpAddr], packet: &Packet) -> String {
    let hook = if local.contains(&packet.source) { "nat-output" } else { "nat-prerouting" };
    let mut fates = BTreeSet::new();
    let mut draws = 1;
    let mut draw = 0;
    while draw < draws {
        let mut walk = Walk { table, local, packet: packet.clone(), marked: false, draw, draws: &mut draws };
        fates.insert(match walk.chain(hook) {
            None => "unchanged".to_owned(),
            Some(End::Verdict(verdict)) => verdict.to_uppercase(),
            Some(End::Dnat(to)) => {
                walk.packet.destination = to.ip();
                if walk.chain("nat-postrouting").is_some() { format!("{to} masqueraded") } else { to.to_string() }
            }
        });
        draw += 1;
    }
    fates.into_iter().collect::<Vec<_>>().join(", ")
}

enum End {
    Verdict(String),
    Dnat(SocketAddr),
}

enum Outcome {
    NextRule,
    Goto(String),
    End(End),
}

struct Walk<'a> {
    table: &'a NftTable,
    local: &'a [IpAddr],
    packet: Packet,
    marked: bool,
    /// The result of `numgen random`, before the modulus is applied.
    draw: u32,
    /// The number of draws to try, which follows the largest modulus seen.
    draws: &'a mut u32,
}

impl Walk<'_> {
    fn chain(&mut self, name: &str) -> Option<End> {
        for rule in &self.table.chains[name] {
            match self.rule(&rule.split(' ').collect::<Vec<_>>()) {
                Outcome::NextRule => {}
                Outcome::Goto(chain) => return self.chain(&chain),
                Outcome::End(end) => return Some(end),
            }
        }
        None
    }

    fn rule(&mut self, words: &[&str]) -> Outcome {
        match words {
            ["goto", chain, ..] => Outcome::Goto((*chain).to_owned()),
            ["jump", chain] => self.chain(chain).map_or(Outcome::NextRule, Outcome::End),
            [verdict @ ("drop" | "reject" | "masquerade"), ..] => Outcome::End(End::Verdict((*verdict).to_owned())),
            ["dnat", "to", to] => Outcome::End(End::Dnat(to.parse().expect("an endpoint"))),
            ["dnat", _, "to", key @ ..] => self.rule(key),
            ["meta", "mark", "set", "meta", "mark", operator, _, rest @ ..] => {
                self.marked = *operator == "|";
                self.rule(rest)
            }
            ["update", _, rest @ ..] => self.rule(rest.splitn(2, |word| *word == "}").last().expect("a rest")),
            ["ct", "status", "dnat", rest @ ..] => self.rule(rest),
            ["meta", "mark", "&", _, "!=", "0", rest @ ..] => self.only_if(self.marked, rest),
            _ => self.lookup_or_match(words),
        }
    }

    fn only_if(&mut self, holds: bool, rest: &[&str]) -> Outcome {
        if holds { self.rule(rest) } else { Outcome::NextRule }
    }

    fn lookup_or_match(&mut self, words: &[&str]) -> Outcome {
        let (mut key, mut rest) = self.field(words);
        while let [".", more @ ..] = rest {
            let (field, after) = self.field(more);
            (key, rest) = (format!("{key} . {field}"), after);
        }
        let table = self.table;
        let find = |map: &str| table.maps[&map[1..]].get(&key);
        let is = |value: &str| key == value || key.parse().is_ok_and(|ip| contains(value, ip));
        match rest {
            ["vmap", map] => find(map).map_or(Outcome::NextRule, |to| self.rule(&to.split(' ').collect::<Vec<_>>())),
            ["map", map] => find(map).map_or(Outcome::NextRule, |to| {
                let (ip, port) = to.split_once(" . ").expect("an endpoint");
                Outcome::End(End::Dnat(SocketAddr::new(ip.parse().expect("an address"), port.parse().expect("a port"))))
            }),
            [set, rest @ ..] if set.starts_with('@') => self.only_if(find(set).is_some(), rest),
            ["!=", value, rest @ ..] => self.only_if(!is(value), rest),
            ["==", value, rest @ ..] | [value, rest @ ..] => self.only_if(is(value), rest),
            [] => panic!("no verdict in {words:?}"),
        }
    }

    /// The value of the expression that `words` start with, and the words after it.
    fn field<'w>(&mut self, words: &'w [&'w str]) -> (String, &'w [&'w str]) {
        let Packet { protocol, source, destination, port } = self.packet;
        let kind = |ip| if self.local.contains(&ip) { "local" } else { "unicast" }.to_owned();
        match words {
            ["ip" | "ip6", "saddr", rest @ ..] => (source.to_string(), rest),
            ["ip" | "ip6", "daddr", rest @ ..] => (destination.to_string(), rest),
            ["meta", "l4proto", rest @ ..] => (protocol.to_owned(), rest),
            [header, "dport", rest @ ..] if ["th", protocol].contains(header) => (port.to_string(), rest),
            ["fib", "saddr", "type", rest @ ..] => (kind(source), rest),
            ["fib", "daddr", "type", rest @ ..] => (kind(destination), rest),
            ["numgen", "random", "mod", "1", "offset", number, rest @ ..] => ((*number).to_owned(), rest),
            ["numgen", "random", "mod", modulus, rest @ ..] => {
                let modulus: u32 = modulus.parse().expect("a number");
                // Use twice the modulus, so that each of several consecutive rules with decreasing moduli matches some
                // draw.
                *self.draws = (*self.draws).max(2 * modulus);
                ((self.draw % modulus).to_string(), rest)
            }
            [raw, rest @ ..] if raw.starts_with("@nh,") => {
                let bit: usize = raw.split(',').nth(1).and_then(|bit| bit.parse().ok()).expect("an offset");
                (header(source, destination)[bit / 8].to_string(), rest)
            }
            _ => panic!("unknown expression {words:?}"),
        }
    }
}

/// Returns an IP header up to the end of its addresses.
fn header(source: IpAddr, destination: IpAddr) -> Vec<u8> {
    match (source, destination) {
        (IpAddr::V4(source), IpAddr::V4(destination)) => {
            [&[0; 12][..], &source.octets(), &destination.octets()].concat()
        }
        (IpAddr::V6(source), IpAddr::V6(destination)) => {
            [&[0; 8][..], &source.octets(), &destination.octets()].concat()
        }
        _ => panic!("a packet is of one family"),
    }
}

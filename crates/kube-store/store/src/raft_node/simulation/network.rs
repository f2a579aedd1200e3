//! The simulated network, which delays, reorders, duplicates and drops messages.

use std::collections::{BTreeMap, BTreeSet};

use raft::prelude::{Message, MessageType};

use super::injected_bug::InjectedBug;
use super::rng::Rng;
use crate::raft_node::OutgoingSnapshot;

pub enum Packet {
    Message(Message),
    Snapshot(OutgoingSnapshot),
}

impl Packet {
    pub fn message(&self) -> &Message {
        match self {
            Packet::Message(message) => message,
            Packet::Snapshot(outgoing) => &outgoing.message,
        }
    }
}

#[derive(Default)]
pub struct Network {
    /// Packets in flight, by arrival time and then by the order of sending.
    in_flight: BTreeMap<(u64, u64), Packet>,
    sent: u64,
    /// The `(from, to)` pairs that are partitioned.
    partitioned: BTreeSet<(u64, u64)>,
    pub unreliable: bool,
    bug: Option<InjectedBug>,
    pub dropped: u64,
    /// The `MsgSnapshot` of each snapshot that was lost.
    lost_snapshots: Vec<Message>,
}

impl Network {
    pub fn new(bug: Option<InjectedBug>) -> Network {
        Network { bug, ..Network::default() }
    }

    pub fn send(&mut self, now: u64, packet: Packet, rng: &mut Rng) {
        let (from, to) = (packet.message().from, packet.message().to);
        let lost = self.unreliable && rng.percent(5);
        if self.partitioned.contains(&(from, to)) || lost {
            self.lose(&packet);
            return;
        }
        // Real links never resend, so a forwarded proposal, which must not be applied twice, arrives at most once. Raft
        // must tolerate duplicates of all other messages.
        let forwarded = packet.message().msg_type() == MessageType::MsgPropose;
        let repeatable = !forwarded || self.bug == Some(InjectedBug::ForwardTwice);
        let again = match &packet {
            Packet::Message(message) if repeatable && self.unreliable && rng.percent(3) => Some(message.clone()),
            _ => None,
        };
        self.enqueue(now, packet, rng);
        if let Some(message) = again {
            self.enqueue(now, Packet::Message(message), rng);
        }
    }

    pub fn lose(&mut self, packet: &Packet) {
        self.dropped += 1;
        if let Packet::Snapshot(OutgoingSnapshot { message, .. }) = packet {
            // The snapshot stream breaks, which its sender notices.
            self.lost_snapshots.push(message.clone());
        }
    }

    fn enqueue(&mut self, now: u64, packet: Packet, rng: &mut Rng) {
        let delay = match &packet {
            Packet::Snapshot(_) => rng.within(5..200),
            Packet::Message(_) if self.unreliable && rng.percent(5) => rng.within(20..400),
            Packet::Message(_) => rng.within(1..10),
        };
        self.sent += 1;
        self.in_flight.insert((now + delay, self.sent), packet);
    }

    pub fn take_lost_snapshots(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.lost_snapshots)
    }

    pub fn pop_arrived(&mut self, now: u64) -> Option<Packet> {
        let first = self.in_flight.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    pub fn next_arrival(&self) -> Option<u64> {
        self.in_flight.first_key_value().map(|((at, _), _)| *at)
    }

    /// Partitions a random group of members from the rest, in one or both directions.
    pub fn partition(&mut self, ids: &[u64], rng: &mut Rng) {
        self.heal();
        let side: Vec<u64> = ids.iter().copied().filter(|_| rng.percent(50)).collect();
        let one_way = rng.percent(30);
        for a in &side {
            for b in ids.iter().filter(|b| !side.contains(b)) {
                self.partitioned.insert((*a, *b));
                if !one_way {
                    self.partitioned.insert((*b, *a));
                }
            }
        }
    }

    /// Partitions one member from all others, in both directions.
    pub fn isolate(&mut self, id: u64, ids: &[u64]) {
        for other in ids.iter().filter(|other| **other != id) {
            self.partitioned.insert((id, *other));
            self.partitioned.insert((*other, id));
        }
    }

    pub fn heal(&mut self) {
        self.partitioned.clear();
    }
}

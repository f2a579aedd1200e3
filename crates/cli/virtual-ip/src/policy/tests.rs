//! Simulates control-plane nodes on a link.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Current,
    /// An earlier release, which has the address only while it leads.
    LeaseOnly,
    /// A frozen process or a foreign device. Its kernel answers for the address.
    Stuck,
    Off,
}

struct Host {
    kind: Kind,
    policy: OwnershipPolicy,
    /// Hosts hear each other if this is equal.
    segment: u8,
    has_ingress: bool,
    holds: bool,
    received: Received,
}

struct Lan {
    hosts: Vec<Host>,
    leader: Option<usize>,
    /// The segments that have a router or a client.
    inhabited: Vec<u8>,
}

impl Lan {
    /// Host 0 leads.
    fn new(count: usize) -> Self {
        let host = |_| Host {
            kind: Kind::Current,
            policy: OwnershipPolicy::new(),
            segment: 0,
            has_ingress: true,
            holds: false,
            received: Received::Nothing,
        };
        let mut lan = Self { hosts: (0..count).map(host).collect(), leader: Some(0), inhabited: vec![0] };
        assert_eq!(lan.after(1), [0]);
        lan
    }

    fn holders(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| self.hosts[*at].holds).collect()
    }

    fn reachable(&self, from: usize) -> Vec<usize> {
        let is_near = |host: &Host| host.kind != Kind::Off && host.segment == self.hosts[from].segment;
        (0..self.hosts.len()).filter(|at| *at != from && is_near(&self.hosts[*at])).collect()
    }

    fn step(&mut self, at: usize) {
        let near = self.reachable(at);
        let any = |test: fn(&Host) -> bool| near.iter().any(|other| test(&self.hosts[*other]));
        let ingress = match self.hosts[at].has_ingress {
            true if any(|host| host.holds && !host.has_ingress) => IngressHealth::UpButHolderDown,
            true => IngressHealth::Up,
            false if any(|host| host.has_ingress) => IngressHealth::DownButPeerUp,
            false => IngressHealth::Down,
        };
        let (is_held, is_leader, peers) = (any(|host| host.holds), self.leader == Some(at), self.hosts.len() - 1);
        let host = &mut self.hosts[at];
        let received = std::mem::replace(&mut host.received, Received::Nothing);
        let actions = host.policy.tick(TickInput { is_leader, received, ingress, peers, rank: at });
        let actions = match host.kind {
            Kind::Current => actions,
            Kind::LeaseOnly if is_leader => actions,
            Kind::Stuck => TickActions { has_address: true, ..TickActions::default() },
            Kind::LeaseOnly | Kind::Off => TickActions::default(),
        };
        host.holds = actions.has_address;
        if actions.probe_address && is_held {
            host.received = Received::Holder;
        } else if actions.probe_neighbors && (!near.is_empty() || self.inhabited.contains(&host.segment)) {
            host.received = Received::Neighbor;
        }
        for other in near.into_iter().filter(|_| actions.announce) {
            self.hosts[other].received = Received::Announcement;
        }
    }

    /// Returns the holders after that many seconds.
    fn after(&mut self, seconds: u32) -> Vec<usize> {
        for _ in 0..seconds * TICKS_PER_SECOND {
            (0..self.hosts.len()).for_each(|at| self.step(at));
        }
        self.holders()
    }

    /// Checks that only `holder` has the address, for a minute.
    #[track_caller]
    fn stays_on(&mut self, holder: usize) {
        for second in 0..60 {
            assert_eq!(self.after(1), [holder], "after {second} s");
        }
    }
}

#[test]
fn the_holder_keeps_the_address_without_an_api() {
    for count in [1, 3] {
        let mut lan = Lan::new(count);
        lan.leader = None;
        lan.stays_on(0);
    }
}

#[test]
fn the_last_running_node_keeps_or_takes_the_address() {
    for survivor in 0..3 {
        let mut lan = Lan::new(3);
        lan.leader = None;
        (0..3).filter(|at| *at != survivor).for_each(|at| lan.hosts[at].kind = Kind::Off);
        assert_eq!(lan.after(13), [survivor]);
        lan.stays_on(survivor);
    }
}

#[test]
fn a_new_leader_of_any_release_takes_over_at_once() {
    for kind in [Kind::Current, Kind::LeaseOnly] {
        let mut lan = Lan::new(3);
        (lan.leader, lan.hosts[2].kind) = (None, kind);
        assert_eq!(lan.after(6), [0]);
        lan.leader = Some(2);
        lan.stays_on(2);
    }
}

#[test]
fn a_standby_replaces_a_holder_that_dies_or_lets_go_but_waits_for_the_election() {
    for kind in [Kind::Off, Kind::LeaseOnly] {
        let mut lan = Lan::new(3);
        (lan.leader, lan.hosts[0].kind) = (None, kind);
        assert_eq!(lan.after(7), [0_usize; 0]);
        assert_eq!(lan.after(4), [1]);
        lan.stays_on(1);
    }
}

#[test]
fn an_isolated_holder_lets_go_and_does_not_take_the_address_back() {
    let mut lan = Lan::new(3);
    (lan.hosts[0].segment, lan.leader) = (1, Some(1));
    assert_eq!(lan.after(5), [1]);
    lan.stays_on(1);
    (lan.hosts[0].segment, lan.leader) = (0, None);
    lan.stays_on(1);
}

#[test]
fn one_holder_remains_when_a_partition_heals() {
    for (leader, seconds) in [(Some(1), 3), (None, 5)] {
        let mut lan = Lan::new(3);
        (lan.hosts[0].segment, lan.inhabited, lan.leader) = (1, vec![0, 1], leader);
        assert_eq!(lan.after(30), [0, 1], "each side serves its own clients");
        lan.hosts[0].segment = 0;
        let holders = lan.after(seconds);
        assert_eq!(holders.len(), 1);
        lan.stays_on(leader.unwrap_or(holders[0]));
    }
}

#[test]
fn a_node_without_the_lease_gives_way_to_a_host_that_does_not() {
    let mut lan = Lan::new(3);
    (lan.leader, lan.hosts[2].kind) = (None, Kind::Stuck);
    assert_eq!(lan.after(8), [2]);
    lan.stays_on(2);
}

#[test]
fn without_an_api_the_address_moves_to_a_working_ingress() {
    for kind in [Kind::Current, Kind::Off] {
        let mut lan = Lan::new(3);
        (lan.leader, lan.hosts[0].kind, lan.hosts[0].has_ingress, lan.hosts[1].has_ingress) =
            (None, kind, false, false);
        assert_eq!(lan.after(14), [2]);
        lan.stays_on(2);
        lan.hosts[2].has_ingress = false;
        lan.stays_on(2);
    }
}

#[test]
fn standbys_do_not_probe_or_preempt_a_leader() {
    let mut lan = Lan::new(3);
    lan.hosts[0].has_ingress = false;
    lan.stays_on(0);
    assert!(lan.hosts[1].policy.since_probe >= 60 * TICKS_PER_SECOND);
}

#[test]
fn any_sequence_of_faults_ends_with_one_holder() {
    for seed in 0..200 {
        let (mut rng, mut lan) = (StdRng::seed_from_u64(seed), Lan::new(3));
        lan.inhabited.push(1);
        for _ in 0..20 {
            let at = rng.random_range(0..3);
            match rng.random_range(0..4) {
                0 => lan.hosts[at].segment = rng.random_range(0..3),
                1 => lan.hosts[at].has_ingress = rng.random(),
                2 => {
                    let kind = [Kind::Current, Kind::Off][rng.random_range(0..2)];
                    (lan.hosts[at].kind, lan.hosts[at].policy) = (kind, OwnershipPolicy::new());
                }
                _ => lan.leader = rng.random::<bool>().then_some(at),
            }
            lan.after(rng.random_range(0..15));
        }
        lan.hosts.iter_mut().for_each(|host| host.segment = 0);
        lan.hosts[0].kind = Kind::Current;
        lan.after(6);
        let shared_seconds = (0..40).filter(|_| lan.after(1).len() > 1).count();
        assert!(shared_seconds <= 1, "seed {seed}: two holders for {shared_seconds} s");
        assert_eq!(lan.holders().len(), 1, "seed {seed}");
    }
}

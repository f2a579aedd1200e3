//! Runs seeded rollouts in which hosts lose power, fail and come back, reports are late, schedulers race, and the
//! order is replaced.

use jiff::{SignedDuration, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{ObservedHost, Rollout, advance_rollout};
use crate::order::{Order, RolloutAction};
use crate::report::Phase;

const SEEDS: u64 = 200;
/// A run has this many ticks with injected faults, followed by a period without faults.
const FAULTY_TICKS: i64 = 200;
const FAULT_FREE_TICKS: i64 = 600;

struct Host {
    name: String,
    is_control_plane: bool,
    is_on: bool,
    /// The accepted order and the phase, on the host's disk and in its Node.
    state: (u64, Phase),
    reported: (u64, Phase),
    not_ready_since: Option<Timestamp>,
    /// A decision that this host has made but not yet written, with the version that it read.
    unwritten: Option<(u64, Rollout)>,
}

struct SimulatedCluster {
    rng: StdRng,
    order: Order,
    rollout: Rollout,
    /// The resourceVersion of the ConfigMap.
    version: u64,
    hosts: Vec<Host>,
    failure_rate: f64,
    has_lost_a_host: bool,
}

impl SimulatedCluster {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut order = crate::order::tests::order();
        (order.batch_size, order.host_timeout) = (rng.random_range(1..=3), SignedDuration::from_secs(20));
        if rng.random_bool(0.2) {
            order.action = RolloutAction::Rollback { change: String::new() };
        }
        let (control_planes, workers): (usize, usize) = (rng.random_range(1..=5), rng.random_range(1..=8));
        let host = |index: usize| Host {
            name: format!("host-{index}"),
            is_control_plane: index < control_planes,
            is_on: true,
            state: (0, Phase::Idle),
            reported: (0, Phase::Idle),
            not_ready_since: None,
            unwritten: None,
        };
        let hosts = (0..control_planes + workers).map(host).collect();
        let failure_rate = if rng.random_bool(0.3) { 0.1 } else { 0.0 };
        Self { rng, order, rollout: Rollout::default(), version: 0, hosts, failure_rate, has_lost_a_host: false }
    }

    fn observe(&self) -> Vec<ObservedHost> {
        let observe = |host: &Host| ObservedHost {
            name: host.name.clone(),
            is_control_plane: host.is_control_plane,
            phase: if host.reported.0 == self.order.sequence { host.reported.1 } else { Phase::Idle },
            is_running: host.reported.1 == Phase::Running,
            not_ready_since: host.not_ready_since,
        };
        self.hosts.iter().map(observe).collect()
    }

    /// Lets a host's agent or step make one transition.
    fn advance_host(&mut self, index: usize) {
        let (sequence, host) = (self.order.sequence, &self.hosts[index]);
        let next = match host.state {
            (own, Phase::Running) if self.rng.random_bool(self.failure_rate) => (own, Phase::Failed),
            (own, Phase::Running) => (own, Phase::Done),
            (own, _) if own < sequence => (sequence, Phase::Fetching),
            (_, Phase::Fetching) => (sequence, Phase::Waiting),
            (_, Phase::Waiting) if self.rollout.may_start(&host.name) => {
                let is_done = |other: &Host| !other.is_control_plane || other.state == (sequence, Phase::Done);
                assert!(host.is_control_plane || self.hosts.iter().all(is_done), "a worker started too early");
                (sequence, Phase::Running)
            }
            unchanged => unchanged,
        };
        self.hosts[index].state = next;
    }

    fn schedule(&mut self, index: usize, now: Timestamp) {
        match self.hosts[index].unwritten.take() {
            Some((version, next)) if version == self.version && next != self.rollout => {
                assert!(self.rollout.stopped_by.is_none() && next.turns.is_superset(&self.rollout.turns));
                (self.rollout, self.version) = (next, version + 1);
            }
            Some(_) => {}
            None => {
                let observed = self.observe();
                let next = advance_rollout(&self.order, &observed, &self.rollout, now);
                if observed.iter().any(|host| host.phase == Phase::Failed) {
                    assert!(next.stopped_by.is_some() && next.turns == self.rollout.turns, "a failure was ignored");
                }
                self.hosts[index].unwritten = Some((self.version, next));
            }
        }
    }

    fn tick(&mut self, second: i64) {
        let now = Timestamp::from_second(second).expect("in range");
        for index in 0..self.hosts.len() {
            let host = &mut self.hosts[index];
            if self.rng.random_bool(0.3) {
                host.not_ready_since = (!host.is_on).then(|| host.not_ready_since.unwrap_or(now));
            }
            self.has_lost_a_host |=
                host.not_ready_since.is_some_and(|since| now.duration_since(since) >= self.order.host_timeout);
            match self.rng.random_range(0..3) {
                _ if !host.is_on => {}
                0 => host.reported = host.state,
                1 if host.is_control_plane => self.schedule(index, now),
                1 => {}
                _ => self.advance_host(index),
            }
        }
    }

    /// A host that lost power during its step counts, because it resumes the step when it boots.
    fn count_running(&self, is_control_plane: bool, since_sequence: u64) -> usize {
        let is_running = |host: &&Host| host.state.1 == Phase::Running && host.state.0 >= since_sequence;
        self.hosts.iter().filter(|host| host.is_control_plane == is_control_plane).filter(is_running).count()
    }
}

/// Returns whether the rollout was stopped by a failure.
fn run(seed: u64) -> bool {
    let mut world = SimulatedCluster::new(seed);
    // Half of the runs lose the last worker for good.
    let (last, lost_at) = (world.hosts.len() - 1, world.rng.random_range(0..2 * FAULTY_TICKS));
    let is_one_lost = lost_at < FAULTY_TICKS;
    for second in 0..FAULTY_TICKS + FAULT_FREE_TICKS {
        for (index, host) in world.hosts.iter_mut().enumerate() {
            let flips = world.rng.random_bool(if host.is_on { 0.005 } else { 0.04 });
            let is_lost = is_one_lost && index == last && second >= lost_at;
            host.is_on = !is_lost && (second >= FAULTY_TICKS || host.is_on != flips);
        }
        if second < FAULTY_TICKS && world.rng.random_bool(0.005) {
            world.order.sequence += 1;
            (world.rollout, world.version) = (Rollout::default(), world.version + 1);
        }
        world.tick(second);
        assert!(world.count_running(true, 0) <= 1, "seed {seed}: two control planes at once");
        let most = world.order.batch_size + usize::from(world.has_lost_a_host);
        assert!(world.count_running(false, world.order.sequence) <= most, "seed {seed}: too many workers at once");
    }
    let reachable = &world.hosts[..last + usize::from(!is_one_lost)];
    let is_done = reachable.iter().all(|host| host.state == (world.order.sequence, Phase::Done));
    let is_stopped = world.rollout.stopped_by.is_some();
    assert!(is_done || is_stopped, "seed {seed}: the rollout is stuck");
    assert!(!is_stopped || world.failure_rate > 0.0, "seed {seed}: stopped without a failure");
    is_stopped
}

#[test]
fn rollouts_keep_their_limits_and_end() {
    let stopped = (0..SEEDS).filter(|seed| run(*seed)).count();
    assert!((10..100).contains(&stopped), "{stopped} runs were stopped, so the seeds do not cover both outcomes");
}

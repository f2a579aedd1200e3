//! Simulates the scheduling of a pod group's members, one after another, and then restores the snapshot.
//!
//! The first pass places the members that fit without preemption. The second pass retries the others and applies their
//! preemptions, but only until enough members are placed.

use std::sync::Arc;

use scheduling::devices::ClaimStep;
use scheduling::post_filter::Nomination;
use scheduling::{Outcome, PodInfo, Snapshot};

use super::extender_rounds::ExtenderRounds;
use crate::algorithm::Algorithm;
use crate::devices;
use crate::extender::{self, ExtenderConfig};
use crate::metrics::Metrics;
use crate::profiles::Profiles;
use crate::queue::Popped;
use crate::volumes::SimulatedBindings;
use crate::waiting_pods::WaitingPods;

/// The result of a simulation for one member.
pub(crate) enum Placement {
    /// The pod fits on this node now.
    Fits(Arc<str>),
    /// The pod fits once its own victims have terminated: those in the outcome, or those of an earlier attempt.
    Preempts(Outcome),
    /// The pod fits on this node once the victims of other members have terminated.
    FitsAfterPreemption(Arc<str>),
    Unschedulable(Outcome),
}

impl Placement {
    /// Returns the node if the pod fits without preemption.
    pub fn free_node(&self) -> Option<&Arc<str>> {
        if let Self::Fits(node) = self { Some(node) } else { None }
    }

    pub fn is_unschedulable(&self) -> bool {
        matches!(self, Self::Unschedulable(_))
    }

    /// Returns the plugins that rejected the pod.
    pub fn unschedulable_plugins(&self) -> Vec<&'static str> {
        match self.failure() {
            Some(Outcome::Unfit(diagnosis, _)) => diagnosis.plugins.iter().copied().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the outcome if no node passed the filters.
    pub fn failure(&self) -> Option<&Outcome> {
        match self {
            Self::Preempts(outcome) | Self::Unschedulable(outcome) => Some(outcome),
            Self::Fits(_) | Self::FitsAfterPreemption(_) => None,
        }
    }
}

pub(crate) struct Simulation<'a> {
    snapshot: &'a mut Snapshot,
    algorithm: &'a mut Algorithm,
    profiles: &'a Profiles,
    extenders: &'a [ExtenderConfig],
    extender_rounds: &'a mut ExtenderRounds,
    metrics: &'a Metrics,
    undo_log: Vec<SimulatedPod>,
}

/// The changes to the snapshot for one placed member.
struct SimulatedPod {
    pod: Arc<PodInfo>,
    node: Arc<str>,
    nomination: Option<Box<str>>,
    victims: Vec<Arc<PodInfo>>,
    device_steps: Vec<ClaimStep>,
    volumes: SimulatedBindings,
}

impl<'a> Simulation<'a> {
    pub fn new(
        snapshot: &'a mut Snapshot,
        algorithm: &'a mut Algorithm,
        profiles: &'a Profiles,
        extenders: &'a [ExtenderConfig],
        extender_rounds: &'a mut ExtenderRounds,
        metrics: &'a Metrics,
    ) -> Self {
        Self { snapshot, algorithm, profiles, extenders, extender_rounds, metrics, undo_log: Vec::new() }
    }

    /// Returns a placement for each member. Members that have reserved a node keep it. Preemption is used only to bring
    /// the number of placed members up to `needed`.
    pub fn run(mut self, members: &[Popped], needed: usize, waiting: &WaitingPods) -> Vec<Placement> {
        self.replace_nominated(members, with_max_priority);
        let mut placements = Vec::from_iter(members.iter().map(|member| match waiting.node(&member.pod.uid) {
            Some(node) => Placement::Fits(node.clone()),
            None => self.place(member),
        }));
        let mut placed = placements.iter().filter_map(Placement::free_node).count();
        for (member, placement) in members.iter().zip(&mut placements) {
            if placed < needed && placement.is_unschedulable() {
                *placement = self.place_with_preemption(member);
                placed += usize::from(!placement.is_unschedulable());
            }
        }
        while let Some(simulated) = self.undo_log.pop() {
            simulated.revert(self.snapshot);
        }
        self.replace_nominated(members, Arc::clone);
        placements
    }

    /// Replaces each nominated member in the snapshot with `version` of it.
    fn replace_nominated(&mut self, members: &[Popped], version: fn(&Arc<PodInfo>) -> Arc<PodInfo>) {
        for Popped { pod, .. } in members {
            let Some(node) = self.snapshot.nomination(&pod.uid).map(str::to_owned) else { continue };
            self.snapshot.nominate(&node, version(pod));
        }
    }

    fn place(&mut self, member: &Popped) -> Placement {
        match self.schedule(member) {
            Outcome::Bind(node) => {
                self.assume(&member.pod, &node, &[]);
                Placement::Fits(node)
            }
            outcome => Placement::Unschedulable(outcome),
        }
    }

    fn place_with_preemption(&mut self, member: &Popped) -> Placement {
        let (pod, mut outcome) = (&member.pod, self.schedule(member));
        if let Outcome::Unfit(diagnosis, post) = &mut outcome
            && !post.candidates.is_empty()
            && extender::any_handles_preemption(self.extenders, pod)
        {
            self.extender_rounds.select_victims(pod, diagnosis, post, self.snapshot);
        }
        match &outcome {
            Outcome::Bind(node) => {
                self.assume(pod, node, &[]);
                // If there are no victims yet, the pod only needed a later member, for example for pod affinity.
                let is_free = self.undo_log.iter().all(|other| other.victims.is_empty());
                if is_free { Placement::Fits(node.clone()) } else { Placement::FitsAfterPreemption(node.clone()) }
            }
            Outcome::Unfit(_, post) => match &post.nomination {
                Nomination::Set(node) => {
                    self.assume(pod, node, &post.victims);
                    Placement::Preempts(outcome)
                }
                // The victims of an earlier attempt are still terminating.
                Nomination::Keep if post.attempted && !pod.never_preempts => {
                    self.assume_on_nominated_node(pod);
                    Placement::Preempts(outcome)
                }
                _ => Placement::Unschedulable(outcome),
            },
            _ => Placement::Unschedulable(outcome),
        }
    }

    /// Replaces the pod's terminating victims with the pod, so that other members can use the remaining room.
    fn assume_on_nominated_node(&mut self, pod: &Arc<PodInfo>) {
        let Some(node) = self.snapshot.nomination(&pod.uid).and_then(|name| self.snapshot.node(name)) else { return };
        let victims = node.pods.iter().filter(|it| it.preempted && !it.is_stuck && it.priority < pod.priority);
        let (name, victims) = (node.name.clone(), Vec::from_iter(victims.cloned()));
        self.assume(pod, &name, &victims);
    }

    /// Runs the algorithm for one member. It never returns [`Outcome::Candidates`].
    fn schedule(&mut self, member: &Popped) -> Outcome {
        let (pod, profile) = (&member.pod, self.profiles.of_queued(&member.pod));
        let seed = self.extender_rounds.seed(pod, self.algorithm.next_seed());
        let has_extenders = extender::any_interested(self.extenders, pod);
        match self.algorithm.schedule(profile, self.snapshot, pod, seed, has_extenders, self.metrics) {
            Outcome::Candidates(nodes) => self.extender_rounds.select_node(member, nodes, seed, profile, self.snapshot),
            outcome => outcome,
        }
    }

    /// Puts the pod on `node` with its devices and volumes, and removes its victims.
    fn assume(&mut self, pod: &Arc<PodInfo>, node: &Arc<str>, victims: &[Arc<PodInfo>]) {
        let (snapshot, seed) = (&mut *self.snapshot, self.algorithm.next_seed());
        let device_steps = devices::pending_steps(self.profiles, snapshot, pod, node, seed).unwrap_or_default();
        devices::simulate_allocations(&mut snapshot.devices, &device_steps, true);
        let volumes = SimulatedBindings::apply(self.profiles, snapshot, pod, node);
        let nomination = snapshot.nomination(&pod.uid).map(Box::from);
        snapshot.remove_nomination(&pod.uid);
        let victims = victims.iter().filter_map(|victim| snapshot.remove_pod(node, &victim.uid)).collect();
        snapshot.add_pod(node, with_max_priority(pod));
        let (pod, node) = (pod.clone(), node.clone());
        self.undo_log.push(SimulatedPod { pod, node, nomination, victims, device_steps, volumes });
    }
}

impl SimulatedPod {
    fn revert(self, snapshot: &mut Snapshot) {
        snapshot.remove_pod(&self.node, &self.pod.uid);
        self.victims.into_iter().for_each(|victim| snapshot.add_pod(&self.node, victim));
        if let Some(node) = self.nomination {
            snapshot.nominate(&node, self.pod);
        }
        devices::simulate_allocations(&mut snapshot.devices, &self.device_steps, false);
        self.volumes.revert(&mut snapshot.storage);
    }
}

/// Returns a copy of a member that the other members cannot preempt, and whose nomination they must respect.
fn with_max_priority(pod: &Arc<PodInfo>) -> Arc<PodInfo> {
    Arc::new(PodInfo { priority: i32::MAX, ..(**pod).clone() })
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::testing::{cluster, metrics, milli_cpu, pod, profiles};

    fn simulate(snapshot: &mut Snapshot, members: &[Arc<PodInfo>], needed: usize) -> Vec<Placement> {
        let take =
            |pod: &Arc<PodInfo>| Popped { pod: pod.clone(), attempts: 1, since: Instant::now(), was_flushed: false };
        let members = Vec::from_iter(members.iter().map(take));
        let (mut algorithm, mut rounds, profiles, metrics) =
            (Algorithm::new(0), ExtenderRounds::default(), profiles(), metrics());
        let simulation = Simulation::new(snapshot, &mut algorithm, &profiles, &[], &mut rounds, &metrics);
        simulation.run(&members, needed, &WaitingPods::default())
    }

    #[test]
    fn preemption_is_used_only_to_reach_the_needed_count() {
        let mut snapshot = cluster(&["free", "full"]);
        snapshot.add_pod("full", pod("low", 900, 0));
        let members = [pod("x", 600, 9), pod("y", 600, 9)];
        assert!(matches!(simulate(&mut snapshot, &members, 1)[..], [Placement::Fits(_), Placement::Unschedulable(_)]));
        assert!(matches!(simulate(&mut snapshot, &members, 2)[..], [Placement::Fits(_), Placement::Preempts(_)]));
    }

    #[test]
    fn members_share_a_preemption_and_the_snapshot_is_restored() {
        let (mut snapshot, members) = (cluster(&["a"]), [pod("x", 400, 9), pod("y", 400, 5)]);
        snapshot.add_pod("a", pod("low", 900, 0));
        snapshot.nominate("a", members[1].clone());
        let placements = simulate(&mut snapshot, &members, 2);
        assert!(matches!(placements[..], [Placement::Preempts(_), Placement::FitsAfterPreemption(_)]));
        assert_eq!((milli_cpu(&snapshot, "a"), snapshot.nominated("a")[0].priority), (900, 5));
    }
}

//! The scheduler without its sockets: what is known of the cluster, who waits, and what to do next.
//!
//! Changes come in through the `*_changed` methods; [`Core::step`] decides for one pod and returns what must be
//! written to the API server. A pod given a node is *assumed* there at once, so that the next decision counts it;
//! the assumption ends when the pod is seen bound, when binding fails, or when it expires.

mod devices;
mod groups;
mod plea;
mod trial;
mod volumes;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::PodExtendedResourceClaimStatus;
use scheduling::devices::{Step, extended_status, steps};
use scheduling::plugins::dynamic_resources;
use scheduling::record::{self, Record};
use scheduling::schedule::{Nomination, PostFilter};
use scheduling::storage::Claims;
use scheduling::{
    Decision, Event, Memory, NodeInfo, Outcome, PodInfo, Profile, Snapshot, candidates, schedule_remembering,
};

use crate::extender::ExtenderConfig;
use crate::metrics::Metrics;
use crate::queue::{Backoff, Failure, Place, Queue, Taken};
use crate::records::Records;
pub use devices::{Claimed, Claiming};
pub use groups::{Grouping, Groups};
pub use plea::{Plea, Victims};
pub use volumes::Selection;

/// A bound pod that the watch has not shown after this long is no longer counted on: the watch is right.
const ASSUMPTION_LIFETIME: Duration = Duration::from_secs(120);

/// What to write.
#[derive(Debug)]
pub enum Effect {
    Bind(Binding),
    Report(Report),
    Tell(Selection),
    Claim(Claiming),
    Consult(Consultation),
    Plead(Plea),
    Group(Grouping),
}

/// Extenders have a say in where a pod goes.
#[derive(Debug)]
pub struct Consultation {
    pub pod: Arc<PodInfo>,
    /// The nodes that fit, and their scores.
    pub candidates: Vec<(Arc<str>, i64)>,
    taken: Taken,
    started: Instant,
}

/// What extenders said.
#[derive(Debug)]
pub enum Choice {
    Node(Arc<str>),
    /// No node is left; what speaks against each.
    Unfit(BTreeMap<String, String>),
    Failed(String),
}

#[derive(Clone, Debug)]
pub struct Binding {
    pub pod: Arc<PodInfo>,
    pub node: Arc<str>,
    pub taken: Taken,
    pub started: Instant,
    /// What its status is to say first of a claim for extended resources, if anything.
    pub extended: Option<Option<Box<PodExtendedResourceClaimStatus>>>,
}

/// A pod without a node: its condition, its event, and the victims that are to make room.
#[derive(Debug)]
pub struct Report {
    pub pod: Arc<PodInfo>,
    pub reason: &'static str,
    pub message: String,
    pub nomination: Nomination,
    pub victims: Vec<Arc<PodInfo>>,
    /// Pods of lower priority that had been promised the same node.
    pub demoted: Vec<Arc<PodInfo>>,
    /// A claim that it is to let go of; [`Core::claimed`] is told when it has.
    pub release: Option<Step>,
}

impl Report {
    /// Of a pod for which nothing is to be done.
    pub fn new(pod: Arc<PodInfo>, reason: &'static str, message: String) -> Self {
        let (victims, demoted) = (Vec::new(), Vec::new());
        Report { pod, reason, message, nomination: Nomination::Keep, victims, demoted, release: None }
    }
}

struct Placement {
    node: Box<str>,
    pod: Arc<PodInfo>,
    /// Not yet confirmed by the watch.
    assumed: bool,
}

pub struct Core {
    pub snapshot: Snapshot,
    pub queue: Queue,
    profiles: Vec<Profile>,
    placements: HashMap<Box<str>, Placement>,
    /// Assumptions whose binding was acknowledged, in the order they expire.
    expiring: std::collections::VecDeque<(Instant, Box<str>)>,
    memory: Memory,
    seed: u64,
    metrics: Metrics,
    extenders: Vec<ExtenderConfig>,
    /// `None`: pods are scheduled as if they named no group.
    groups: Option<Groups>,
    records: Option<Records>,
}

impl Core {
    pub fn new(profiles: Vec<Profile>, backoff: Backoff, seed: u64, metrics: Metrics) -> Self {
        let queue = Queue::new(backoff);
        metrics.queue(&queue);
        Core {
            snapshot: Snapshot::default(),
            queue,
            profiles,
            placements: HashMap::new(),
            expiring: std::collections::VecDeque::new(),
            memory: Memory::default(),
            seed,
            metrics,
            extenders: Vec::new(),
            groups: None,
            records: None,
        }
    }

    #[must_use]
    pub fn with_extenders(self, extenders: Vec<ExtenderConfig>) -> Self {
        Core { extenders, ..self }
    }

    #[must_use]
    pub fn with_records(self, records: Option<Records>) -> Self {
        Core { records, ..self }
    }

    fn profile(&self, pod: &PodInfo) -> Option<&Profile> {
        self.profiles.iter().find(|p| p.scheduler_name == pod.scheduler_name)
    }

    /// Decides for the next pod, if one is waiting.
    pub fn step(&mut self, now: Instant) -> Option<Effect> {
        self.expire(now);
        self.queue.tick(now);
        let taken = self.queue.pop(now)?;
        if self.goes_with_group(&taken.pod) {
            return Some(Effect::Group(self.try_group(taken, now)));
        }
        let (pod, started) = (taken.pod.clone(), Instant::now());
        let effect = match self.decide(&pod, self.is_shared(&pod)) {
            Outcome::Bind(node) => self.place(node, taken, started, now),
            Outcome::Candidates(candidates) => Effect::Consult(Consultation { pod, candidates, taken, started }),
            outcome => {
                self.metrics.attempt("unschedulable", &pod.scheduler_name, started.elapsed());
                match outcome {
                    Outcome::Unfit(diagnosis, PostFilter { rooms, .. })
                        if !rooms.is_empty() && self.extenders.iter().any(|extender| extender.preempts_for(&pod)) =>
                    {
                        Effect::Plead(Plea { pod, rooms, diagnosis, clock: self.snapshot.clock() })
                    }
                    outcome => Effect::Report(self.turn_down(pod, outcome, now)),
                }
            }
        };
        self.metrics.queue(&self.queue);
        Some(effect)
    }

    /// Whether extenders have a say.
    fn is_shared(&self, pod: &PodInfo) -> bool {
        self.extenders.iter().any(|extender| extender.is_interested(pod))
    }

    fn decide(&mut self, pod: &PodInfo, shared: bool) -> Outcome {
        let own = |profile: &&Profile| profile.scheduler_name == pod.scheduler_name;
        let profile = self.profiles.iter().find(own).expect("only pods with a profile are queued");
        let (seed, started) = (self.seed, Instant::now());
        let decide = if shared { candidates } else { schedule_remembering };
        let Decision { outcome, evaluated, feasible } = decide(profile, &self.snapshot, pod, seed, &mut self.memory);
        self.metrics.algorithm(started.elapsed());
        tracing::debug!(pod = pod.key(), seed, evaluated, feasible, ?outcome, "decided");
        if let Some(records) = self.records.as_mut().filter(|_| pod.is_recorded) {
            let (outcome, snapshot) = (record::words(&outcome), &self.snapshot);
            if !records.keep(started, || Record {
                outcome,
                seed,
                is_shared: shared,
                pod: pod.clone(),
                snapshot: snapshot.clone(),
            }) {
                tracing::info!(pod = pod.key(), "not recorded: too soon after the last decision that was");
            }
        }
        self.seed = seed.wrapping_add(1);
        outcome
    }

    fn is_gated(&self, pod: &PodInfo) -> bool {
        self.profile(pod).is_some_and(|profile| profile.gate(pod).is_some()) || self.lacks_group(pod)
    }

    fn place(&mut self, node: Arc<str>, taken: Taken, started: Instant, now: Instant) -> Effect {
        let pod = taken.pod.clone();
        self.give_up_node(&pod, &node, now);
        match self.device_steps(&pod, &node) {
            Ok(steps) if steps.is_empty() => {}
            Ok(steps) => return Effect::Claim(self.claim(pod, &node, steps, now)),
            Err(why) => {
                self.queue.fail(&pod.uid, Failure::Error, now);
                return Effect::Report(Report::new(pod, "SchedulerError", why));
            }
        }
        match self.snapshot.storage.claims_of(&pod) {
            Claims::Tell(claims) => Effect::Tell(self.await_claims(pod, node, claims, now)),
            Claims::Bound => {
                self.assume(&node, &pod);
                let on = self.snapshot.node(&node).filter(|_| self.claims_for(&pod));
                let extended = on.and_then(|on| Some(extended_status(&self.snapshot.devices, &pod, on)?.map(Box::new)));
                Effect::Bind(Binding { pod, node, taken, started, extended })
            }
        }
    }

    /// A profile without the plugin leaves claims to somebody else.
    fn claims_for(&self, pod: &PodInfo) -> bool {
        let is_ours = |profile: &Profile| profile.filters().any(|plugin| plugin.name() == dynamic_resources::NAME);
        pod.may_claim_devices() && self.profile(pod).is_some_and(is_ours)
    }

    fn device_steps(&self, pod: &PodInfo, node: &str) -> Result<Vec<Step>, String> {
        if !self.claims_for(pod) {
            return Ok(Vec::new());
        }
        steps(
            &self.snapshot.devices,
            pod,
            self.snapshot.node(node).ok_or("the node has gone")?,
            self.seed,
            jiff::Timestamp::now(),
        )
    }

    /// What follows from what extenders said; `None` if the pod has gone, or its place, and it is tried again.
    pub fn chosen(&mut self, asked: Consultation, choice: Choice, now: Instant) -> Option<Effect> {
        let Consultation { pod, taken, started, .. } = asked;
        if self.queue.place(&pod.uid) != Some(Place::InFlight) {
            return None;
        }
        let (reason, message, failure) = match choice {
            Choice::Node(node) if self.still_fits(&pod, &node) => return Some(self.place(node, taken, started, now)),
            Choice::Node(_) => {
                self.queue.fail(&pod.uid, Failure::Error, now);
                return None;
            }
            // They were shown the promised node alone.
            Choice::Unfit(_) if self.snapshot.nomination(&pod.uid).is_some() => {
                self.give_up_node(&pod, "", now);
                self.queue.fail(&pod.uid, Failure::Error, now);
                let message = "an extender refuses the node that was kept for the pod".to_owned();
                let report = Report { nomination: Nomination::Clear, ..Report::new(pod, "Unschedulable", message) };
                return Some(Effect::Report(report));
            }
            Choice::Unfit(reasons) => {
                let mut counts = BTreeMap::<String, usize>::new();
                reasons.into_values().for_each(|why| *counts.entry(why).or_default() += 1);
                let reasons: Vec<String> = counts.into_iter().map(|(why, count)| format!("{count} {why}")).collect();
                let message = format!("0/{} nodes are available: {}.", self.snapshot.nodes().len(), reasons.join(", "));
                ("Unschedulable", message, Failure::Unschedulable(Vec::new()))
            }
            Choice::Failed(why) => ("SchedulerError", why, Failure::Error),
        };
        self.metrics.attempt("unschedulable", &pod.scheduler_name, started.elapsed());
        self.queue.fail(&pod.uid, failure, now);
        Some(Effect::Report(Report::new(pod, reason, message)))
    }

    /// Others have been placed meanwhile.
    fn still_fits(&mut self, pod: &PodInfo, node: &str) -> bool {
        let own = |profile: &&Profile| profile.scheduler_name == pod.scheduler_name;
        let Some(profile) = self.profiles.iter().find(own) else { return false };
        let pod = PodInfo { nominated_node: node.into(), ..pod.clone() };
        let decision = candidates(profile, &self.snapshot, &pod, self.seed, &mut self.memory);
        matches!(decision.outcome, Outcome::Candidates(all) if all.iter().any(|(name, _)| **name == *node))
    }

    fn assume(&mut self, node: &str, pod: &Arc<PodInfo>) {
        self.snapshot.remove_nomination(&pod.uid);
        self.snapshot.add_pod(node, pod.clone());
        let placement = Placement { node: node.into(), pod: pod.clone(), assumed: true };
        self.placements.insert(pod.uid.clone(), placement);
    }

    fn turn_down(&mut self, pod: Arc<PodInfo>, outcome: Outcome, now: Instant) -> Report {
        let message = outcome.message().expect("only a failure is turned down");
        let (diagnosis, post) = match outcome {
            Outcome::Unfit(diagnosis, post) => (diagnosis, post),
            _ => (Box::default(), PostFilter::default()),
        };
        if post.attempted {
            self.metrics.preemption(post.victims.len());
        }
        let demoted = self.nominate(&pod, &post.nomination, now);
        // Until a claim is released the pod stays in flight: it must not be bound with devices that are being given back.
        if post.release.is_none() {
            self.queue.fail(&pod.uid, Failure::Unschedulable(diagnosis.plugins.into_iter().collect()), now);
        }
        let PostFilter { nomination, victims, release, .. } = post;
        Report { pod, reason: "Unschedulable", message, nomination, victims, demoted, release }
    }

    /// Notes whom a node is promised to; whoever was promised it at a lower priority has to look again.
    fn nominate(&mut self, pod: &Arc<PodInfo>, nomination: &Nomination, now: Instant) -> Vec<Arc<PodInfo>> {
        match nomination {
            Nomination::Keep => Vec::new(),
            Nomination::Clear => {
                self.give_up_node(pod, "", now);
                Vec::new()
            }
            Nomination::Set(node) => {
                let lower = |p: &&Arc<PodInfo>| p.priority < pod.priority;
                let demoted: Vec<_> = self.snapshot.nominated(node).iter().filter(lower).cloned().collect();
                demoted.iter().for_each(|p| self.snapshot.remove_nomination(&p.uid));
                self.give_up_node(pod, node, now);
                self.snapshot.nominate(node, pod.clone());
                demoted
            }
        }
    }

    /// Others may fit where room was kept for a pod, unless that is the node it `goes_to`.
    fn give_up_node(&mut self, pod: &PodInfo, goes_to: &str, now: Instant) {
        if self.snapshot.nomination(&pod.uid).is_some_and(|kept| kept != goes_to) {
            self.snapshot.remove_nomination(&pod.uid);
            self.wake(Event::AssignedPodDeleted(pod), now);
        }
    }

    /// The API server took the binding; from now on the assumption can expire.
    pub fn bound(&mut self, binding: &Binding, now: Instant) {
        let elapsed = binding.started.elapsed();
        self.metrics.attempt("scheduled", &binding.pod.scheduler_name, elapsed);
        self.metrics.scheduled(&binding.taken, now);
        self.queue.remove(&binding.pod.uid);
        if self.placements.get(&binding.pod.uid).is_some_and(|p| p.assumed) {
            self.expiring.push_back((now + ASSUMPTION_LIFETIME, binding.pod.uid.clone()));
        }
        self.metrics.queue(&self.queue);
    }

    /// Binding failed: the pod gives its place back and is tried again later. What it held may help others.
    pub fn not_bound(&mut self, binding: &Binding, gone: bool, now: Instant) {
        self.metrics.attempt("error", &binding.pod.scheduler_name, binding.started.elapsed());
        let uid = &binding.pod.uid;
        if self.placements.get(uid).is_some_and(|p| p.assumed) {
            self.unplace(uid);
        }
        if gone {
            self.queue.remove(uid);
        } else {
            self.queue.fail(uid, Failure::Error, now);
        }
        self.wake(Event::AssignedPodDeleted(&binding.pod), now);
    }

    fn unplace(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let placement = self.placements.remove(uid)?;
        self.snapshot.remove_pod(&placement.node, uid)
    }

    fn expire(&mut self, now: Instant) {
        while let Some((at, uid)) = self.expiring.front().cloned()
            && at <= now
        {
            self.expiring.pop_front();
            if self.placements.get(&uid).is_some_and(|p| p.assumed) {
                tracing::warn!(%uid, "a bound pod was never seen; no longer counted");
                self.unplace(&uid);
            }
        }
    }

    /// When something is due even if nothing happens.
    pub fn deadline(&self) -> Option<Instant> {
        let expiry = self.expiring.front().map(|(at, _)| *at);
        self.queue.deadline().into_iter().chain(expiry).min()
    }

    fn wake(&mut self, event: Event<'_>, now: Instant) {
        // A backlog is not gone through for every pod that is bound or reports on itself.
        if !event.is_of_neighbours() || self.queue.awaits_neighbours() {
            let profiles = &self.profiles;
            let places = self.queue.wake(now, |pod, plugins| {
                let profile = profiles.iter().find(|p| p.scheduler_name == pod.scheduler_name);
                plugins.is_empty() || profile.is_some_and(|p| p.hint(plugins.iter().copied(), pod, event))
            });
            self.metrics.woken(event.name(), &places);
        }
        self.metrics.queue(&self.queue);
    }

    pub fn pod_changed(&mut self, pod: Arc<PodInfo>, now: Instant) {
        if pod.finished {
            return self.pod_deleted(&pod, now);
        }
        self.note_member(&pod, !pod.terminating, now);
        if pod.node_name.is_empty() { self.pod_waits(pod, now) } else { self.pod_assigned(pod, now) }
    }

    fn pod_waits(&mut self, pod: Arc<PodInfo>, now: Instant) {
        let assumed = self.placements.contains_key(&pod.uid);
        if self.profile(&pod).is_none() || assumed {
            return;
        }
        if pod.terminating {
            self.queue.remove(&pod.uid);
            self.give_up_node(&pod, "", now);
            self.metrics.queue(&self.queue);
            return;
        }
        if !pod.nominated_node.is_empty() && self.snapshot.nomination(&pod.uid).is_none() {
            self.snapshot.nominate(&pod.nominated_node, pod.clone());
        }
        let gated = self.is_gated(&pod);
        let event = if self.queue.get(&pod.uid).is_some() { "UnschedulablePodUpdate" } else { "UnscheduledPodAdd" };
        if let Some(place) = self.queue.put(pod, gated, now) {
            self.metrics.woken(event, &[place]);
        }
        self.metrics.queue(&self.queue);
    }

    fn pod_assigned(&mut self, pod: Arc<PodInfo>, now: Instant) {
        self.snapshot.remove_nomination(&pod.uid);
        self.queue.remove(&pod.uid);
        let before = self.placements.get(&pod.uid).map(|p| (p.pod.clone(), p.assumed));
        self.unplace(&pod.uid);
        self.snapshot.add_pod(&pod.node_name, pod.clone());
        let placement = Placement { node: pod.node_name.clone(), pod: pod.clone(), assumed: false };
        self.placements.insert(pod.uid.clone(), placement);
        match before {
            Some((old, false)) => self.wake(Event::AssignedPodUpdated { old: &old, new: &pod }, now),
            _ => self.wake(Event::AssignedPodAdded(&pod), now),
        }
    }

    pub fn pod_deleted(&mut self, pod: &PodInfo, now: Instant) {
        self.queue.remove(&pod.uid);
        self.note_member(pod, false, now);
        self.give_up_node(pod, "", now);
        match self.unplace(&pod.uid) {
            Some(placed) => self.wake(Event::AssignedPodDeleted(&placed), now),
            None => self.metrics.queue(&self.queue),
        }
    }

    pub fn node_changed(&mut self, node: &NodeInfo, now: Instant) {
        let old = self.snapshot.node(&node.name).cloned();
        if old.as_ref().is_some_and(|old| old.same_description(node)) {
            return;
        }
        self.snapshot.set_node(node.clone());
        match old {
            Some(old) => self.wake(Event::NodeUpdated { old: &old, new: node }, now),
            None => self.wake(Event::NodeAdded(node), now),
        }
    }

    pub fn node_deleted(&mut self, name: &str) {
        self.snapshot.remove_node(name);
    }

    pub fn namespace_changed(&mut self, name: &str, labels: &scheduling::labels::Labels, now: Instant) {
        let old = self.snapshot.namespaces_mut().insert(name.into(), labels.clone());
        if old.as_ref() != Some(labels) {
            self.wake(Event::NamespaceLabelled { name, labels }, now);
        }
    }

    /// Nodes, placed pods, and pods assumed but not yet seen bound.
    pub fn cache_sizes(&self) -> (usize, usize, usize) {
        let assumed = self.placements.values().filter(|p| p.assumed).count();
        (self.snapshot.nodes().len(), self.placements.len(), assumed)
    }

    /// How many pods wait unscheduled, by plugin and profile.
    pub fn unschedulable(&self) -> HashMap<(&'static str, Box<str>), i64> {
        let mut counts = HashMap::new();
        for (pod, plugins) in self.queue.unschedulable_plugins() {
            for plugin in plugins {
                *counts.entry((*plugin, pod.scheduler_name.clone())).or_default() += 1;
            }
        }
        counts
    }

    pub fn waiting(&self, place: Place) -> usize {
        self.queue.count(place)
    }
}

#[cfg(test)]
mod tests;

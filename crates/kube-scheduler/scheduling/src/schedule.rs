//! One scheduling cycle: filters and scores the nodes and selects one. If none is feasible, it runs `postFilter`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use features::Version;

use crate::diagnosis::Diagnosis;
use crate::framework::attempt::Attempt;
use crate::framework::{Cycle, PreFilter};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::post_filter::{Nomination, PostFilter};
use crate::profile::Profile;
use crate::rejection::Rejection;
use crate::result_cache::{NodeLocalResults, PodCounts, ResultCache};
use crate::seed::mix;
use crate::snapshot::Snapshot;

/// With fewer nodes than this, all are evaluated. Otherwise the search stops once a percentage of them is feasible.
const MIN_FEASIBLE_NODES: usize = 100;
const MIN_FEASIBLE_PERCENTAGE: usize = 5;

/// The outcome of a scheduling cycle, with the numbers of evaluated and feasible nodes.
#[derive(Debug)]
pub struct Decision {
    pub outcome: Outcome,
    pub evaluated: usize,
    pub feasible: usize,
}

#[derive(Debug)]
pub enum Outcome {
    Bind(Arc<str>),
    /// The feasible nodes and their scores, for extenders to choose from.
    Candidates(Vec<(Arc<str>, i64)>),
    /// No node is feasible. The `postFilter` result may name pods to preempt.
    Unfit(Box<Diagnosis>, PostFilter),
    NoNodes,
}

impl Outcome {
    /// Whether a plugin error ended the attempt. The pod is then retried with backoff and preempts nothing.
    pub fn is_error(&self) -> bool {
        matches!(self, Outcome::Unfit(diagnosis, _) if diagnosis.error.is_some())
    }

    /// The text of the FailedScheduling event and the PodScheduled condition.
    pub fn message(&self) -> Option<String> {
        match self {
            Outcome::Bind(_) | Outcome::Candidates(..) => None,
            Outcome::NoNodes => Some("no nodes available to schedule pods".into()),
            Outcome::Unfit(diagnosis, post_filter) if post_filter.message.is_empty() => Some(diagnosis.message()),
            Outcome::Unfit(diagnosis, post_filter) => Some(format!("{} {}", diagnosis.message(), post_filter.message)),
        }
    }

    /// Like [`Self::message`], in the profile's emulated version. From 1.37, it also reports a successful preemption.
    pub fn message_for(&self, profile: &Profile) -> Option<String> {
        let message = self.message()?;
        match self {
            Outcome::Unfit(_, PostFilter { nomination: Nomination::Set(node), victims, .. })
                if profile.version >= Version::V1_37 && !victims.is_empty() =>
            {
                let count = victims.len();
                Some(format!(
                    "{message} preemption: found a potential placement for pod on node {node}, preempting {count} victims"
                ))
            }
            _ => Some(message),
        }
    }
}

/// One plugin's run at an extension point, or the whole point, that has just finished. The names are upstream's metric
/// labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedStage {
    pub point: &'static str,
    pub plugin: Option<&'static str>,
    pub status: &'static str,
}

impl FinishedStage {
    fn of(point: &'static str, plugin: &'static str, status: &'static str) -> Self {
        Self { point, plugin: Some(plugin), status }
    }

    fn of_point(point: &'static str, is_success: bool) -> Self {
        Self { point, plugin: None, status: if is_success { "Success" } else { "Unschedulable" } }
    }
}

/// Runs a scheduling cycle without a cache. The same arguments always give the same decision.
pub fn schedule(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo, seed: u64) -> Decision {
    run_cycle(profile, snapshot, pod, seed, None, false, &mut |_| {})
}

/// Decides which nodes fit, and leaves the choice to the caller.
pub fn find_candidates(
    profile: &Profile,
    snapshot: &Snapshot,
    pod: &PodInfo,
    seed: u64,
    cache: &mut ResultCache,
) -> Decision {
    run_cycle(profile, snapshot, pod, seed, Some(cache), true, &mut |_| {})
}

/// Runs a scheduling cycle. With `all`, it returns every feasible node instead of selecting one. `on_stage` is called
/// after each stage, for metrics.
pub fn run_cycle(
    profile: &Profile,
    snapshot: &Snapshot,
    pod: &PodInfo,
    seed: u64,
    cache: Option<&mut ResultCache>,
    all: bool,
    on_stage: &mut dyn FnMut(FinishedStage),
) -> Decision {
    if snapshot.nodes().is_empty() {
        return Decision { outcome: Outcome::NoNodes, evaluated: 0, feasible: 0 };
    }
    let cycle = Cycle { snapshot, pod };
    let mut attempt = Attempt::new(cycle, seed);
    let (class, mut group) = cache.map(|cache| cache.for_pod(pod)).unzip();
    let feasible = filter(profile, &mut attempt, class, group.as_deref_mut(), on_stage);
    let evaluated = feasible.len() + attempt.diagnosis.count();
    let mut post_filter = None;
    if attempt.diagnosis.error.is_some() {
        post_filter = Some(PostFilter { nomination: Nomination::Clear, ..PostFilter::default() });
    } else if feasible.is_empty() {
        post_filter = profile.post_filters().find_map(|plugin| plugin.post_filter(&mut attempt));
        on_stage(FinishedStage::of_point(
            "PostFilter",
            post_filter.as_ref().is_some_and(|post| matches!(post.nomination, Nomination::Set(_))),
        ));
    }
    let Attempt { diagnosis, filters, class, .. } = attempt;
    for (plugin, filter) in filters {
        if let (Some(group), Some(sums)) = (&mut group, filter.into_cached_counts()) {
            group.filters.put(plugin, snapshot, sums);
        }
    }
    let name = |at: usize| snapshot.nodes()[at].name.clone();
    let outcome = match feasible.as_slice() {
        [] => Outcome::Unfit(diagnosis.into(), post_filter.unwrap_or_default()),
        several if all => {
            let totals = total_scores(profile, cycle, several, class, group, on_stage);
            Outcome::Candidates(several.iter().map(|at| name(*at)).zip(totals).collect())
        }
        [only] => Outcome::Bind(name(*only)),
        several => {
            Outcome::Bind(name(*select(several, &total_scores(profile, cycle, several, class, group, on_stage), seed)))
        }
    };
    if feasible.len() > 1 {
        on_stage(FinishedStage::of_point("Score", true));
    }
    Decision { outcome, evaluated, feasible: feasible.len() }
}

/// Returns the indexes of the feasible nodes, and the state of the attempt.
pub(crate) fn run_filter_phase<'a>(profile: &'a Profile, cycle: Cycle<'a>, seed: u64) -> (Vec<usize>, Attempt<'a>) {
    let mut attempt = Attempt::new(cycle, seed);
    (filter(profile, &mut attempt, None, None, &mut |_| {}), attempt)
}

/// Finishes a cycle in which extenders rejected all candidate nodes. Preemption may still help on other nodes.
pub fn rejected_by_extenders(
    profile: &Profile,
    cycle: Cycle<'_>,
    seed: u64,
    rejection_of: impl Fn(&str) -> Option<Rejection>,
) -> Outcome {
    let (feasible, mut attempt) = run_filter_phase(profile, cycle, seed);
    let mut may_preempt = attempt.diagnosis.error.is_none();
    for at in feasible {
        match rejection_of(&cycle.snapshot.nodes()[at].name) {
            Some(why) => attempt.diagnosis.reject(at, "Extender", &Arc::new(why)),
            // This node has become feasible meanwhile, so there is no need to preempt.
            None => may_preempt = false,
        }
    }
    let post = profile.post_filters().filter(|_| may_preempt).find_map(|plugin| plugin.post_filter(&mut attempt));
    // Extenders have no queueing hints, so any event may make the pod schedulable.
    attempt.diagnosis.plugins.clear();
    Outcome::Unfit(attempt.diagnosis.into(), post.unwrap_or_default())
}

/// Whether a pod that has waited for its claims on a reserved node can still run there. Filters about other pods are
/// not repeated, because its volumes could not move to another node.
pub fn still_fits(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo, node: &str) -> bool {
    const RECHECKED_PLUGINS: [&str; 4] = ["NodeUnschedulable", "TaintToleration", "VolumeBinding", "DynamicResources"];
    let Some(node) = snapshot.node(node) else { return false };
    let mut plugins = profile.filters().filter(|plugin| RECHECKED_PLUGINS.contains(&plugin.name));
    plugins.all(|plugin| match plugin.pre_filter(Cycle { snapshot, pod }) {
        PreFilter::Skip => true,
        PreFilter::Check(filter) => filter.filter(node).is_ok(),
        PreFilter::Only(names, filter) => names.contains(&*node.name) && filter.filter(node).is_ok(),
        PreFilter::Reject(_) => false,
    })
}

/// Returns the indexes of the feasible nodes.
fn filter<'a>(
    profile: &'a Profile,
    attempt: &mut Attempt<'a>,
    class: Option<&'a mut NodeLocalResults>,
    group: Option<&mut PodCounts>,
    on_stage: &mut dyn FnMut(FinishedStage),
) -> Vec<usize> {
    let candidates = pre_filter(profile, attempt, group, on_stage);
    on_stage(FinishedStage::of_point("PreFilter", candidates.is_ok()));
    match candidates {
        Ok(candidates) => {
            attempt.filters.sort_by_key(|(_, filter)| !filter.is_node_local());
            attempt.local = attempt.filters.partition_point(|(_, filter)| filter.is_node_local());
            attempt.class = class;
            let feasible = find_feasible(profile, attempt, &candidates);
            let error = attempt.filters.iter().find_map(|(plugin, filter)| Some((*plugin, filter.error()?.to_owned())));
            if error.is_some() {
                attempt.diagnosis.error = error;
                on_stage(FinishedStage { point: "Filter", plugin: None, status: "Error" });
                return Vec::new();
            }
            on_stage(FinishedStage::of_point("Filter", true));
            feasible
        }
        Err((plugin, rejection)) => {
            attempt.diagnosis.plugins.insert(plugin);
            attempt.diagnosis.unevaluated = Some(rejection.clone());
            attempt.diagnosis.pre_filter = Some(rejection);
            Vec::new()
        }
    }
}

/// Runs `preFilter`, and returns the indexes of the nodes to filter.
fn pre_filter<'a>(
    profile: &'a Profile,
    attempt: &mut Attempt<'a>,
    mut group: Option<&mut PodCounts>,
    on_stage: &mut dyn FnMut(FinishedStage),
) -> Result<Cow<'a, [u32]>, (&'static str, Rejection)> {
    let Cycle { snapshot, .. } = attempt.cycle;
    let mut only: Option<(BTreeSet<&str>, Vec<&'static str>)> = None;
    for plugin in profile.filters() {
        let cached = group.as_deref_mut().and_then(|group| group.filters.take(plugin.name, snapshot));
        let first = match cached {
            Some(cached) => plugin.pre_filter_cached(attempt.cycle, cached),
            None => plugin.pre_filter(attempt.cycle),
        };
        let status = match first {
            PreFilter::Skip => "Skip",
            PreFilter::Reject(_) => "UnschedulableAndUnresolvable",
            _ => "Success",
        };
        on_stage(FinishedStage::of("PreFilter", plugin.name, status));
        match first {
            PreFilter::Skip => {}
            PreFilter::Check(filter) => attempt.filters.push((plugin.name, filter)),
            PreFilter::Only(names, filter) => {
                attempt.filters.push((plugin.name, filter));
                only = Some(match only {
                    None => (names, vec![plugin.name]),
                    Some((before, mut by)) => {
                        by.push(plugin.name);
                        (before.intersection(&names).copied().collect(), by)
                    }
                });
            }
            PreFilter::Reject(rejection) => return Err((plugin.name, rejection)),
        }
    }
    let Some((names, by)) = only else { return Ok(snapshot.zone_order().into()) };
    let reason = format!("node(s) didn't satisfy plugin(s) [{}]", by.join(" "));
    attempt.diagnosis.unevaluated = Some(Rejection::unresolvable(reason));
    attempt.diagnosis.plugins.extend(by);
    Ok(names.iter().filter_map(|name| snapshot.node_index(name)).map(|at| at as u32).collect())
}

fn find_feasible(profile: &Profile, attempt: &mut Attempt<'_>, candidates: &[u32]) -> Vec<usize> {
    let snapshot = attempt.cycle.snapshot;
    // Try the nominated node first. The snapshot has a nomination before the pod's status does.
    if let Some(nominated) = snapshot.node_index(&attempt.cycle.pod.nominated_node).or(attempt.nominated_node)
        && candidates.contains(&(nominated as u32))
        && attempt.fits(&snapshot.nodes()[nominated]).is_ok()
    {
        return vec![nominated];
    }
    let wanted = feasible_node_limit(profile.percentage_of_nodes_to_score, candidates.len());
    let start = if candidates.is_empty() { 0 } else { mix(attempt.seed) as usize % candidates.len() };
    let mut feasible = Vec::with_capacity(wanted);
    for mut rest in [&candidates[start..], &candidates[..start]] {
        while feasible.len() < wanted
            && let Some(at) = rest.split_off_first()
        {
            if attempt.filter_node(*at as usize) {
                feasible.push(*at as usize);
            } else {
                rest = &rest[attempt.skip_cached_rejections(rest)..];
            }
        }
    }
    feasible
}

/// Returns how many feasible nodes end the search. The default percentage shrinks as the cluster grows.
fn feasible_node_limit(percentage: Option<u8>, nodes: usize) -> usize {
    if nodes < MIN_FEASIBLE_NODES {
        return nodes.max(1);
    }
    let percentage = match percentage.unwrap_or(0) {
        0 => 50usize.saturating_sub(nodes / 125).max(MIN_FEASIBLE_PERCENTAGE),
        given => usize::from(given),
    };
    (nodes * percentage / 100).max(MIN_FEASIBLE_NODES)
}

/// Returns each node's weighted sum of all scores.
fn total_scores(
    profile: &Profile,
    cycle: Cycle<'_>,
    indexes: &[usize],
    mut class: Option<&mut NodeLocalResults>,
    mut group: Option<&mut PodCounts>,
    on_stage: &mut dyn FnMut(FinishedStage),
) -> Vec<i64> {
    let nodes: &[&NodeInfo] = &Vec::from_iter(indexes.iter().map(|at| &*cycle.snapshot.nodes()[*at]));
    let (mut totals, mut scorers) = (vec![0; nodes.len()], Vec::new());
    for (plugin, weight) in profile.scores() {
        let cached = group.as_deref_mut().and_then(|group| group.scores.take(plugin.name, cycle.snapshot));
        let scorer = match cached {
            Some(cached) => plugin.pre_score_cached(cycle, nodes, cached),
            None => plugin.pre_score(cycle, nodes),
        };
        on_stage(FinishedStage::of("PreScore", plugin.name, if scorer.is_some() { "Success" } else { "Skip" }));
        scorers.extend(scorer.map(|scorer| (plugin, weight, scorer)));
    }
    on_stage(FinishedStage::of_point("PreScore", true));
    for (plugin, weight, scorer) in scorers {
        let mut scores: Vec<i64> = match class.as_mut().filter(|_| scorer.is_node_local()) {
            Some(class) => {
                let known = class.scores.entry(plugin.name).or_default();
                let score = |(at, node): (&usize, &&NodeInfo)| {
                    known.get_or_compute(*at, cycle.snapshot.version(*at), || scorer.score(node))
                };
                indexes.iter().zip(nodes).map(score).collect()
            }
            None => nodes.iter().map(|node| scorer.score(node)).collect(),
        };
        scorer.normalize(nodes, &mut scores);
        totals.iter_mut().zip(scores).for_each(|(total, score)| *total += score * weight);
        on_stage(FinishedStage::of("Score", plugin.name, "Success"));
        if let (Some(group), Some(sums)) = (&mut group, scorer.into_cached_counts()) {
            group.scores.put(plugin.name, cycle.snapshot, sums);
        }
    }
    totals
}

/// Returns the node with the highest total score. The seed breaks ties.
pub fn select<'a, T>(nodes: &'a [T], totals: &[i64], seed: u64) -> &'a T {
    let best = totals.iter().copied().max().expect("there is a node");
    let equals: Vec<usize> = (0..nodes.len()).filter(|i| totals[*i] == best).collect();
    &nodes[equals[mix(!seed) as usize % equals.len()]]
}

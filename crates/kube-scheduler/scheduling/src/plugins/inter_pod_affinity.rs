//! InterPodAffinity: pod affinity and anti-affinity by topology domain, including the terms of existing pods.

use std::any::Any;

use serde::Deserialize;
use serde_json::Value;

use super::{ArgsError, parse_args};
use crate::event::Event;
use crate::framework::{Cycle, Filter, MAX_NODE_SCORE, Plugin, PreFilter, Score};
use crate::labels::Labels;
use crate::node::NodeInfo;
use crate::pod::{AffinityTerm, PodInfo};
use crate::rejection::Rejection;
use crate::result_cache::CachedCounts;
use crate::snapshot::Snapshot;
use crate::topology::TopologySums;

const MAX_HARD_WEIGHT: i64 = 100;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct InterPodAffinity {
    /// The score weight of an existing pod's *required* affinity term that matches the incoming pod.
    hard_pod_affinity_weight: i64,
    /// Skips scoring for pods that have no preferred terms of their own.
    ignore_preferred_terms_of_existing_pods: bool,
}

impl Default for InterPodAffinity {
    fn default() -> Self {
        InterPodAffinity { hard_pod_affinity_weight: 1, ignore_preferred_terms_of_existing_pods: false }
    }
}

pub fn build(args: &Value) -> Result<Box<dyn Plugin>, ArgsError> {
    let plugin: InterPodAffinity = parse_args(args)?;
    if !(0..=MAX_HARD_WEIGHT).contains(&plugin.hard_pod_affinity_weight) {
        return Err(ArgsError::Invalid("hardPodAffinityWeight: not in valid range [0-100]".into()));
    }
    Ok(Box::new(plugin))
}

impl AffinityTerm {
    /// Whether the term selects `pod`.
    fn covers(&self, pod: &PodInfo, snapshot: &Snapshot) -> bool {
        self.selector.matches(&pod.labels) && self.selects_namespace(&pod.namespace, snapshot)
    }

    fn selects_namespace(&self, namespace: &str, snapshot: &Snapshot) -> bool {
        let unlabelled = Labels::default();
        self.namespaces.iter().any(|n| **n == *namespace)
            || self.namespace_selector.matches(snapshot.namespaces().get(namespace).unwrap_or(&unlabelled))
    }
}

/// The filter's counts of matching pods. They stay exact while pods are added and removed in a simulation.
struct AffinityCounts<'a> {
    cycle: Cycle<'a>,
    affinity_terms: &'a [AffinityTerm],
    anti_terms: &'a [AffinityTerm],
    /// Pods that match *all* of the pod's affinity terms, by the domains of each term.
    affinity: TopologySums,
    /// Pods that match a term of the pod's anti-affinity.
    anti_affinity: TopologySums,
    /// Pods whose own anti-affinity is against this pod.
    existing_anti_affinity: TopologySums,
}

/// The `affinity`, `anti_affinity` and `existing_anti_affinity` counts.
type Counts = [TopologySums; 3];

impl<'a> AffinityCounts<'a> {
    fn from_counts(cycle: Cycle<'a>, [affinity, anti_affinity, existing_anti_affinity]: Counts) -> Self {
        let own = cycle.pod.pod_affinity.as_deref();
        let affinity_terms = own.map(|a| &*a.required).unwrap_or_default();
        let anti_terms = own.map(|a| &*a.anti_required).unwrap_or_default();
        AffinityCounts { cycle, affinity_terms, anti_terms, affinity, anti_affinity, existing_anti_affinity }
    }

    fn new(cycle: Cycle<'a>) -> Self {
        let mut counts = Self::from_counts(cycle, Counts::default());
        let has_no_terms = counts.affinity_terms.is_empty() && counts.anti_terms.is_empty();
        for node in cycle.snapshot.nodes_in(has_no_terms.then(|| cycle.snapshot.pod_index().with_affinity())) {
            if has_no_terms {
                node.anti_affinity_pods.iter().for_each(|p| counts.count_existing_anti_affinity(p, node, 1));
            } else {
                node.pods.iter().for_each(|p| counts.count(p, node, 1));
            }
        }
        counts
    }

    fn count(&mut self, other: &PodInfo, node: &NodeInfo, delta: i64) {
        let snapshot = self.cycle.snapshot;
        if !self.affinity_terms.is_empty() && self.affinity_terms.iter().all(|term| term.covers(other, snapshot)) {
            self.affinity_terms.iter().for_each(|term| self.affinity.add(&term.topology_key, &node.labels, delta));
        }
        for term in self.anti_terms.iter().filter(|term| term.covers(other, snapshot)) {
            self.anti_affinity.add(&term.topology_key, &node.labels, delta);
        }
        self.count_existing_anti_affinity(other, node, delta);
    }

    fn count_existing_anti_affinity(&mut self, other: &PodInfo, node: &NodeInfo, delta: i64) {
        let Cycle { snapshot, pod } = self.cycle;
        let terms = other.pod_affinity.iter().flat_map(|a| &a.anti_required);
        for term in terms.filter(|term| term.covers(pod, snapshot)) {
            self.existing_anti_affinity.add(&term.topology_key, &node.labels, delta);
        }
    }

    fn can_skip(&self) -> bool {
        self.affinity_terms.is_empty() && self.anti_terms.is_empty() && self.existing_anti_affinity.is_empty()
    }

    /// Whether the required affinity is satisfied. If no pod matches yet but the pod matches its own terms, any node
    /// with the topology keys will do. Otherwise the first pod of such a group could never be scheduled.
    fn satisfies_affinity(&self, node: &NodeInfo) -> bool {
        let labelled = self.affinity_terms.iter().all(|term| node.labels.contains(&term.topology_key));
        let met = self.affinity_terms.iter().all(|term| self.affinity.get(&term.topology_key, &node.labels) > 0);
        let Cycle { snapshot, pod } = self.cycle;
        let first = || self.affinity.is_empty() && self.affinity_terms.iter().all(|term| term.covers(pod, snapshot));
        labelled && (met || first())
    }
}

impl Filter for AffinityCounts<'_> {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        if !self.satisfies_affinity(node) {
            return Err(Rejection::unresolvable("node(s) didn't match pod affinity rules"));
        }
        if self.anti_affinity.has_positive_sum(&node.labels) {
            return Err(Rejection::unschedulable("node(s) didn't match pod anti-affinity rules"));
        }
        if self.existing_anti_affinity.has_positive_sum(&node.labels) {
            return Err(Rejection::unschedulable("node(s) didn't satisfy existing pods anti-affinity rules"));
        }
        Ok(())
    }

    fn add_pod(&mut self, pod: &PodInfo, node: &NodeInfo) {
        self.count(pod, node, 1);
    }

    fn remove_pod(&mut self, pod: &PodInfo, node: &NodeInfo) {
        self.count(pod, node, -1);
    }

    fn into_cached_counts(self: Box<Self>) -> Option<Box<dyn Any + Send>> {
        Some(Box::new([self.affinity, self.anti_affinity, self.existing_anti_affinity]))
    }
}

struct AffinityScores(TopologySums);

impl Plugin for InterPodAffinity {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        let affinity_counts = AffinityCounts::new(cycle);
        if affinity_counts.can_skip() { PreFilter::Skip } else { PreFilter::Check(Box::new(affinity_counts)) }
    }

    fn pre_filter_cached<'a>(&'a self, cycle: Cycle<'a>, cached: CachedCounts<'a>) -> PreFilter<'a> {
        let Ok(counts) = cached.sums.downcast::<Counts>() else { return self.pre_filter(cycle) };
        let mut affinity_counts = AffinityCounts::from_counts(cycle, *counts);
        for change in cached.pod_changes {
            affinity_counts.count(&change.pod, &cycle.snapshot.nodes()[change.at], change.delta());
        }
        if affinity_counts.can_skip() { PreFilter::Skip } else { PreFilter::Check(Box::new(affinity_counts)) }
    }

    fn pre_score<'a>(&'a self, cycle: Cycle<'a>, _feasible: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        let own = cycle.pod.pod_affinity.as_deref();
        let prefers = own.is_some_and(|a| !a.preferred.is_empty() || !a.anti_preferred.is_empty());
        if !prefers && self.ignore_preferred_terms_of_existing_pods {
            return None;
        }
        let mut sums = TopologySums::default();
        for node in cycle.snapshot.nodes_in((!prefers).then(|| cycle.snapshot.pod_index().with_affinity())) {
            let others = if prefers { &node.pods } else { &node.affinity_pods };
            others.iter().for_each(|other| self.add_scores(cycle, other, node, 1, &mut sums));
        }
        if sums.is_empty() { None } else { Some(Box::new(AffinityScores(sums))) }
    }

    fn pre_score_cached<'a>(
        &'a self,
        cycle: Cycle<'a>,
        feasible: &[&NodeInfo],
        cached: CachedCounts<'a>,
    ) -> Option<Box<dyn Score + 'a>> {
        let Ok(mut sums) = cached.sums.downcast::<TopologySums>() else { return self.pre_score(cycle, feasible) };
        for change in cached.pod_changes {
            self.add_scores(cycle, &change.pod, &cycle.snapshot.nodes()[change.at], change.delta(), &mut sums);
        }
        if sums.is_empty() { None } else { Some(Box::new(AffinityScores(*sums))) }
    }

    fn queueing_hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
        let own = pod.pod_affinity.as_deref();
        let concerns = |other: &PodInfo| {
            let affinity_terms = own.is_some_and(|a| a.required.iter().any(|t| t.selector.matches(&other.labels)));
            let anti_terms = own.is_some_and(|a| a.anti_required.iter().any(|t| t.selector.matches(&other.labels)));
            let theirs = other.pod_affinity.iter().flat_map(|a| &a.anti_required);
            affinity_terms || anti_terms || theirs.into_iter().any(|t| t.selector.matches(&pod.labels))
        };
        match event {
            Event::AssignedPodAdded(other) | Event::AssignedPodDeleted(other) => concerns(other),
            Event::AssignedPodUpdated { old, new } => old.labels != new.labels && (concerns(old) || concerns(new)),
            Event::NamespaceLabelled { .. } | Event::NodeDeleted => true,
            _ => event.node_changed(|n| &n.labels),
        }
    }
}

impl InterPodAffinity {
    /// Adds the score that `other`, on `node`, contributes to its domains. A `delta` of -1 subtracts it.
    fn add_scores(&self, cycle: Cycle<'_>, other: &PodInfo, node: &NodeInfo, delta: i64, sums: &mut TopologySums) {
        let Cycle { snapshot, pod } = cycle;
        let mut apply = |terms: &[(i64, AffinityTerm)], about: &PodInfo, sign: i64| {
            for (weight, term) in terms.iter().filter(|(_, term)| term.covers(about, snapshot)) {
                sums.add(&term.topology_key, &node.labels, delta * sign * weight);
            }
        };
        if let Some(own) = pod.pod_affinity.as_deref() {
            apply(&own.preferred, other, 1);
            apply(&own.anti_preferred, other, -1);
        }
        let Some(theirs) = other.pod_affinity.as_deref() else { return };
        apply(&theirs.preferred, pod, 1);
        apply(&theirs.anti_preferred, pod, -1);
        let hard = self.hard_pod_affinity_weight;
        for term in theirs.required.iter().filter(|term| hard > 0 && term.covers(pod, snapshot)) {
            sums.add(&term.topology_key, &node.labels, delta * hard);
        }
    }
}

impl Score for AffinityScores {
    fn score(&self, node: &NodeInfo) -> i64 {
        self.0.total(&node.labels)
    }

    fn into_cached_counts(self: Box<Self>) -> Option<Box<dyn Any + Send>> {
        Some(Box::new(self.0))
    }

    fn normalize(&self, _nodes: &[&NodeInfo], scores: &mut [i64]) {
        let (Some(min), Some(max)) = (scores.iter().copied().min(), scores.iter().copied().max()) else { return };
        for score in scores {
            *score = match max - min {
                0 => 0,
                span => (MAX_NODE_SCORE as f64 * ((*score - min) as f64 / span as f64)) as i64,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::testing::{cluster, scores, verdicts};
    use crate::testing::{labelled, pod};
    use serde_json::json;

    fn zones(pods: Vec<(&'static str, PodInfo)>) -> Snapshot {
        let node = |name: &str, zone: &str| labelled(name, json!({"zone": zone}));
        cluster([node("a1", "a"), node("a2", "a"), node("b1", "b"), labelled("bare", json!({}))], pods)
    }

    fn term(app: &str) -> Value {
        json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": app}}})
    }

    fn with(name: &str, app: &str, affinity: Value) -> PodInfo {
        pod(name, json!({"metadata": {"labels": {"app": app}}, "spec": {"affinity": affinity}}))
    }

    fn affinity_terms(terms: Value) -> Value {
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}})
    }

    fn anti_terms(terms: Value) -> Value {
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}})
    }

    fn check(snapshot: &Snapshot, pod: &PodInfo, expected: [Option<&str>; 4]) {
        let got = verdicts("InterPodAffinity", json!(null), snapshot, pod);
        assert_eq!(got, expected.map(|e| e.map(String::from)));
    }

    const NEAR: Option<&str> = Some("node(s) didn't match pod affinity rules");
    const FAR: Option<&str> = Some("node(s) didn't match pod anti-affinity rules");
    const HOSTILE: Option<&str> = Some("node(s) didn't satisfy existing pods anti-affinity rules");

    #[test]
    fn required_affinity() {
        let snapshot = zones(vec![("a1", with("db", "db", json!({})))]);
        check(&snapshot, &with("p", "web", affinity_terms(json!([term("db")]))), [None, None, NEAR, NEAR]);
        check(&snapshot, &with("p", "web", affinity_terms(json!([term("none")]))), [NEAR; 4]);
        // The first of its kind may start anywhere the topology key exists.
        check(&snapshot, &with("p", "web", affinity_terms(json!([term("web")]))), [None, None, None, NEAR]);
        check(&snapshot, &with("p", "web", affinity_terms(json!([term("db"), term("web")]))), [NEAR; 4]);
    }

    #[test]
    fn required_anti_affinity() {
        let snapshot = zones(vec![("b1", with("db", "db", json!({})))]);
        check(&snapshot, &with("p", "web", anti_terms(json!([term("db")]))), [None, None, FAR, None]);
        check(&snapshot, &with("p", "web", anti_terms(json!([term("web")]))), [None; 4]);
    }

    #[test]
    fn existing_pods_keep_others_away() {
        let snapshot = zones(vec![("a2", with("shy", "shy", anti_terms(json!([term("web")]))))]);
        check(&snapshot, &with("p", "web", json!({})), [HOSTILE, HOSTILE, None, None]);
        check(&snapshot, &with("p", "db", json!({})), [None; 4]);
    }

    #[test]
    fn namespaces() {
        let mut elsewhere = with("db", "db", json!({}));
        elsewhere.namespace = "prod".into();
        let mut snapshot = zones(vec![("a1", elsewhere)]);
        snapshot.namespaces_mut().insert("prod".into(), Labels::from([("env", "prod")]));
        let pod = |namespaces: Value| {
            let mut term = term("db");
            for (key, value) in namespaces.as_object().expect("an object") {
                term[key] = value.clone();
            }
            with("p", "web", affinity_terms(json!([term])))
        };
        check(&snapshot, &pod(json!({})), [NEAR; 4]);
        check(&snapshot, &pod(json!({"namespaces": ["prod"]})), [None, None, NEAR, NEAR]);
        check(&snapshot, &pod(json!({"namespaceSelector": {}})), [None, None, NEAR, NEAR]);
        let labelled = |env: &str| json!({"namespaceSelector": {"matchLabels": {"env": env}}});
        check(&snapshot, &pod(labelled("prod")), [None, None, NEAR, NEAR]);
        check(&snapshot, &pod(labelled("test")), [NEAR; 4]);
    }

    #[test]
    fn simulated_pod_changes_are_undone_exactly() {
        let db = with("db", "db", affinity_terms(json!([term("web")])));
        let snapshot = zones(vec![("a1", db.clone()), ("b1", with("db2", "db", anti_terms(json!([term("web")]))))]);
        let pod = with(
            "p",
            "web",
            json!({
                "podAffinity": affinity_terms(json!([term("db")]))["podAffinity"],
                "podAntiAffinity": anti_terms(json!([term("cache")]))["podAntiAffinity"],
            }),
        );
        let mut affinity_counts = AffinityCounts::new(Cycle { snapshot: &snapshot, pod: &pod });
        let before = (
            affinity_counts.affinity.clone(),
            affinity_counts.anti_affinity.clone(),
            affinity_counts.existing_anti_affinity.clone(),
        );
        let node = snapshot.nodes()[0].clone();
        affinity_counts.remove_pod(&db, &node);
        assert_ne!(affinity_counts.affinity, before.0);
        affinity_counts.add_pod(&db, &node);
        assert_eq!(
            (affinity_counts.affinity, affinity_counts.anti_affinity, affinity_counts.existing_anti_affinity),
            before
        );
    }

    #[test]
    fn score() {
        let preferred = |kind: &str, weight: i32, app: &str| json!({kind: {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": weight, "podAffinityTerm": term(app)}]}});
        let snapshot = zones(vec![
            ("a1", with("db", "db", json!({}))),
            ("b1", with("fan", "fan", affinity_terms(json!([term("web")])))),
        ]);
        let check = |affinity: Value, expected: Option<[i64; 4]>| {
            let got = scores("InterPodAffinity", json!(null), &snapshot, &with("p", "web", affinity.clone()));
            assert_eq!(got, expected.map(Vec::from), "{affinity}");
        };
        // fan's required affinity to web counts 1 in zone b, even for a pod without preferences.
        check(json!({}), Some([0, 0, 100, 0]));
        check(preferred("podAffinity", 4, "db"), Some([100, 100, 25, 0]));
        check(preferred("podAntiAffinity", 4, "db"), Some([0, 0, 100, 80]));
        let nobody = zones(vec![]);
        assert_eq!(scores("InterPodAffinity", json!(null), &nobody, &with("p", "web", json!({}))), None);
    }
}

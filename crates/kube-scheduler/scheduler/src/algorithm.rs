//! Runs the scheduling algorithm of the `scheduling` crate, and owns the state that lasts from one run to the next.

use std::sync::Arc;
use std::time::Instant;

use scheduling::record::{self, Record};
use scheduling::schedule::run_cycle;
use scheduling::{Decision, Outcome, PodInfo, Profile, ResultCache, Snapshot, find_candidates};

use crate::metrics::Metrics;
use crate::records::DecisionRecorder;

/// The target of this module's log lines, by which `RUST_LOG` and log queries select them.
const LOG_TARGET: &str = "scheduler::core";
/// Plugins are timed individually in one of this many cycles.
const PLUGIN_METRICS_PERIOD: u64 = 10;

pub(crate) struct Algorithm {
    /// Plugin results that are reused for equivalent pods.
    cache: ResultCache,
    next_seed: u64,
    pub records: Option<DecisionRecorder>,
}

impl Algorithm {
    pub fn new(seed: u64) -> Self {
        Self { cache: ResultCache::default(), next_seed: seed, records: None }
    }

    /// The seed for the next cycle. It advances with every call of [`Algorithm::schedule`].
    pub fn next_seed(&self) -> u64 {
        self.next_seed
    }

    /// Filters and scores the nodes, and runs `postFilter` (preemption) if none fits.
    ///
    /// With `has_extenders`, it returns every feasible node as [`Outcome::Candidates`] instead of selecting one.
    pub fn schedule(
        &mut self,
        profile: &Profile,
        snapshot: &Snapshot,
        pod: &PodInfo,
        seed: u64,
        has_extenders: bool,
        metrics: &Metrics,
    ) -> Outcome {
        let started = Instant::now();
        let mut stages = metrics.stage_timer(&pod.scheduler_name, seed.is_multiple_of(PLUGIN_METRICS_PERIOD));
        let Decision { outcome, evaluated, feasible } =
            run_cycle(profile, snapshot, pod, seed, Some(&mut self.cache), has_extenders, &mut stages);
        metrics.record_algorithm(started.elapsed());
        tracing::debug!(
            target: LOG_TARGET, pod = pod.key(), seed, evaluated, feasible, ?outcome,
            "scheduling cycle finished"
        );
        if let Some(records) = self.records.as_mut().filter(|_| pod.is_recorded) {
            let outcome = record::describe(&outcome);
            let record =
                || Record { outcome, seed, is_shared: has_extenders, pod: pod.clone(), snapshot: snapshot.clone() };
            if !records.try_record(started, record) {
                tracing::info!(
                    target: LOG_TARGET, pod = pod.key(),
                    "scheduling decision not recorded: recording limit reached"
                );
            }
        }
        self.next_seed = self.next_seed.wrapping_add(1);
        outcome
    }

    /// Returns the nodes that are feasible now, with their scores. It does not count as a scheduling cycle.
    pub fn rescore_nodes(
        &mut self,
        profile: &Profile,
        snapshot: &Snapshot,
        pod: &PodInfo,
        seed: u64,
    ) -> Vec<(Arc<str>, i64)> {
        match find_candidates(profile, snapshot, pod, seed, &mut self.cache).outcome {
            Outcome::Candidates(feasible) => feasible,
            _ => Vec::new(),
        }
    }

    pub fn clear_cache(&mut self) {
        self.cache = ResultCache::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, metrics, pod};

    #[test]
    fn the_seed_advances_once_per_cycle_even_if_an_old_one_is_reused() {
        let (mut algorithm, profile, snapshot) = (Algorithm::new(7), Profile::default(), cluster(&["a"]));
        algorithm.schedule(&profile, &snapshot, &pod("p", 100, 0), 3, false, &metrics());
        assert_eq!(algorithm.next_seed(), 8);
        assert_eq!(algorithm.rescore_nodes(&profile, &snapshot, &pod("p", 100, 0), 3).len(), 1);
        assert_eq!(algorithm.next_seed(), 8);
    }

    #[test]
    fn extenders_get_every_feasible_node() {
        let (mut algorithm, profile, snapshot) = (Algorithm::new(0), Profile::default(), cluster(&["a", "b"]));
        let mut run = |extenders| algorithm.schedule(&profile, &snapshot, &pod("p", 100, 0), 0, extenders, &metrics());
        assert!(matches!(run(false), Outcome::Bind(_)));
        assert!(matches!(run(true), Outcome::Candidates(nodes) if nodes.len() == 2));
    }
}

//! The state of the filter phase of one scheduling cycle.

use std::sync::Arc;

use super::{Cycle, Filter};
use crate::diagnosis::Diagnosis;
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::post_filter::Candidate;
use crate::rejection::Rejection;
use crate::result_cache::NodeLocalResults;

/// A scheduling cycle in progress. `diagnosis` collects the reason for every rejected node.
pub struct Attempt<'a> {
    pub cycle: Cycle<'a>,
    pub seed: u64,
    pub diagnosis: Diagnosis,
    /// The filters that `preFilter` returned, with the names of their plugins.
    pub(crate) filters: Vec<(&'static str, Box<dyn Filter + 'a>)>,
    /// How many of the leading filters are [local](Filter::is_node_local). Only their results can be cached.
    pub(crate) local: usize,
    /// Cached results for equivalent pods.
    pub(crate) class: Option<&'a mut NodeLocalResults>,
    /// The index of this pod's nominated node. Cached results do not apply to it, because they count the nomination.
    pub(crate) nominated_node: Option<usize>,
}

type FilterResult = Result<(), (&'static str, Rejection)>;

impl<'a> Attempt<'a> {
    pub(crate) fn new(cycle @ Cycle { snapshot, pod }: Cycle<'a>, seed: u64) -> Self {
        let diagnosis = Diagnosis::new(snapshot.nodes().len());
        let nominated_node = snapshot.nomination(&pod.uid).and_then(|node| snapshot.node_index(node));
        Attempt { cycle, seed, diagnosis, filters: Vec::new(), local: 0, class: None, nominated_node }
    }

    /// Runs the filters on `node`, with and without its nominated pods of equal or higher priority. Upstream calls this
    /// `RunFilterPluginsWithNominatedPods`.
    pub fn fits(&mut self, node: &NodeInfo) -> FilterResult {
        let Cycle { snapshot, pod } = self.cycle;
        let must_count = |p: &&Arc<PodInfo>| p.priority >= pod.priority && p.uid != pod.uid;
        let nominated: Vec<_> = snapshot.nominated(&node.name).iter().filter(must_count).cloned().collect();
        if !nominated.is_empty() {
            let mut with_nominated = node.clone();
            nominated.iter().for_each(|p| self.add_pod(p.clone(), &mut with_nominated));
            let verdict = run_filters(&self.filters, &with_nominated);
            nominated.iter().for_each(|p| self.remove_pod(p, &mut with_nominated));
            verdict?;
        }
        run_filters(&self.filters, node)
    }

    /// Like [`Attempt::fits`] for the snapshot's node at index `at`, but uses the cache and records a
    /// rejection.
    #[inline]
    pub(crate) fn filter_node(&mut self, at: usize) -> bool {
        let snapshot = self.cycle.snapshot;
        let node = || &*snapshot.nodes()[at];
        // Nominated pods must be added to all filters at once, so the cache is bypassed if some filters are not local.
        let bypasses_cache = self.local < self.filters.len() && !snapshot.nominated(&node().name).is_empty();
        let class = self.class.as_deref().filter(|_| self.nominated_node != Some(at) && !bypasses_cache);
        match class.map(|class| class.verdicts.get(at, snapshot.version(at))) {
            Some(Some(Err((plugin, rejection)))) => {
                self.diagnosis.reject(at, plugin, rejection);
                false
            }
            Some(Some(Ok(()))) => self.record_filter_result(at, run_filters(&self.filters[self.local..], node())),
            Some(None) => self.cache_and_filter(at),
            None => {
                let verdict = self.fits(node());
                self.record_filter_result(at, verdict)
            }
        }
    }

    /// Rejects the leading nodes of `indexes` that have the same cached rejection, and returns their number. In a full
    /// cluster this skips thousands of nodes.
    #[inline]
    pub(crate) fn skip_cached_rejections(&mut self, indexes: &[u32]) -> usize {
        let Some(class) = self.class.as_deref().filter(|_| self.local == self.filters.len()) else { return 0 };
        let (snapshot, nominated_node) = (self.cycle.snapshot, self.nominated_node);
        let others = indexes.iter().map(|at| *at as usize).take_while(|at| nominated_node != Some(*at));
        let mut rejections = others.map_while(|at| class.verdicts.get(at, snapshot.version(at))?.as_ref().err());
        let Some((plugin, why)) = rejections.next() else { return 0 };
        let count =
            1 + rejections.take_while(|next| std::ptr::eq(next.0, *plugin) && Arc::ptr_eq(&next.1, why)).count();
        self.diagnosis.reject_all(&indexes[..count], plugin, why);
        count
    }

    /// Caches the result of the local filters for a node, then filters the node.
    fn cache_and_filter(&mut self, at: usize) -> bool {
        let (snapshot, local) = (self.cycle.snapshot, self.local);
        let node = &snapshot.nodes()[at];
        let verdict =
            if local == self.filters.len() { self.fits(node) } else { run_filters(&self.filters[..local], node) };
        let class = self.class.as_mut().expect("the caller found a cache");
        let verdict = verdict.map_err(|(plugin, why)| (plugin, class.intern(why)));
        class.verdicts.put(at, snapshot.version(at), verdict);
        self.filter_node(at)
    }

    fn record_filter_result(&mut self, at: usize, verdict: FilterResult) -> bool {
        let Err((plugin, why)) = verdict else { return true };
        let why = self.intern_rejection(why);
        self.diagnosis.reject(at, plugin, &why);
        false
    }

    /// Returns the preemption candidate for a node, from the cache or by calling `find`.
    pub(crate) fn preemption_candidate(
        &mut self,
        at: usize,
        find: impl FnOnce(&mut Self, &NodeInfo) -> Result<Candidate, Rejection>,
    ) -> Result<Arc<Candidate>, Arc<Rejection>> {
        let snapshot = self.cycle.snapshot;
        let version = (snapshot.version(at), snapshot.budgets_version());
        if self.local < self.filters.len() {
            return find(self, &snapshot.nodes()[at]).map(Arc::new).map_err(|why| self.intern_rejection(why));
        }
        let known = self.cache_for(at).and_then(|class| class.candidates.get(at, version).cloned());
        known.unwrap_or_else(|| {
            let found = find(self, &snapshot.nodes()[at]).map(Arc::new).map_err(|why| self.intern_rejection(why));
            if let Some(class) = self.cache_for(at) {
                class.candidates.put(at, version, found.clone());
            }
            found
        })
    }

    fn cache_for(&mut self, at: usize) -> Option<&mut NodeLocalResults> {
        if self.nominated_node == Some(at) { None } else { self.class.as_deref_mut() }
    }

    fn intern_rejection(&mut self, rejection: Rejection) -> Arc<Rejection> {
        match &mut self.class {
            Some(class) => class.intern(rejection),
            None => Arc::new(rejection),
        }
    }

    /// Adds a pod to a copy of a node and to the state of the filters.
    pub fn add_pod(&mut self, pod: Arc<PodInfo>, node: &mut NodeInfo) {
        self.filters.iter_mut().for_each(|(_, filter)| filter.add_pod(&pod, node));
        node.add_pod(pod);
    }

    /// The inverse of [`Attempt::add_pod`].
    pub fn remove_pod(&mut self, pod: &PodInfo, node: &mut NodeInfo) {
        self.filters.iter_mut().for_each(|(_, filter)| filter.remove_pod(pod, node));
        node.remove_pod(&pod.uid);
    }
}

fn run_filters(filters: &[(&'static str, Box<dyn Filter + '_>)], node: &NodeInfo) -> FilterResult {
    filters.iter().try_for_each(|(name, filter)| filter.filter(node).map_err(|rejection| (*name, rejection)))
}

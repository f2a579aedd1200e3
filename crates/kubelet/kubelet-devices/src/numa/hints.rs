//! Topology hints: the sets of NUMA nodes that can satisfy a request, and the choice of one set for several requests.

use std::collections::BTreeSet;

use kubelet_config::resource_managers::TopologyPolicy;

use super::{Mask, union};

/// Bounds the search for a best-effort affinity. It is exhaustive for up to eight NUMA nodes.
const MAX_CANDIDATES: usize = 256;

/// The possible placements of one request.
#[derive(Debug)]
pub struct Hints {
    pub feasible: BTreeSet<Mask>,
    /// The number of nodes that the request needs on an empty machine. Sets of this size are preferred.
    pub min_width: u32,
}

impl Hints {
    /// Builds the hints by testing whether the request fits on each non-empty subset of the NUMA nodes in `all`.
    pub fn new(all: Mask, fits_empty: &dyn Fn(Mask) -> bool, fits_now: &dyn Fn(Mask) -> bool) -> Self {
        let subsets =
            || std::iter::successors(Some(all), |mask| Some(mask.checked_sub(1)? & all)).filter(|mask| *mask != 0);
        let min_width = subsets().filter(|mask| fits_empty(*mask)).map(Mask::count_ones).min();
        Self { feasible: subsets().filter(|mask| fits_now(*mask)).collect(), min_width: min_width.unwrap_or(0) }
    }

    /// Builds hints for `count` CPUs or devices, each given by its NUMA nodes. A hint must cover all `reusable` ones.
    pub fn for_cpus_or_devices(count: u64, all: &[Mask], free: &[Mask], reusable: &[Mask]) -> Self {
        let within = |units: &[Mask], mask: Mask| units.iter().filter(|unit| *unit & mask != 0).count() as u64;
        Self::new(union(all.iter().copied()), &|mask| within(all, mask) >= count, &|mask| {
            reusable.iter().all(|unit| *unit == 0 || unit & mask != 0)
                && within(reusable, mask) + within(free, mask) >= count
        })
    }

    fn prefers(&self, mask: Mask) -> bool {
        mask.count_ones() == self.min_width && self.feasible.contains(&mask)
    }
}

/// Chooses the affinity of a group of requests, or returns `None` if the policy rejects them. Ties go to the lowest
/// `distance`, then to the lowest node IDs.
pub fn merge(policy: TopologyPolicy, requests: &[Hints], distance: &dyn Fn(Mask) -> u64) -> Option<Mask> {
    let Some(first) = requests.first() else { return Some(0) };
    let common = first.feasible.iter().copied().filter(|mask| requests.iter().all(|hints| hints.prefers(*mask)));
    let preferred = common.min_by_key(|mask| (distance(*mask), *mask));
    match policy {
        TopologyPolicy::None => Some(0),
        TopologyPolicy::BestEffort => preferred.or_else(|| Some(best_effort_affinity(requests, distance))),
        TopologyPolicy::Restricted => preferred,
        TopologyPolicy::SingleNumaNode => preferred.filter(|mask| mask.is_power_of_two()),
    }
}

/// Chooses NUMA nodes by intersecting one feasible set from each request. It prefers a result with as many nodes as the
/// largest request needs, and otherwise one with fewer.
fn best_effort_affinity(requests: &[Hints], distance: &dyn Fn(Mask) -> u64) -> Mask {
    let narrowest = |hints: &Hints| hints.feasible.iter().map(|mask| mask.count_ones()).min();
    let Some(width) = requests.iter().filter_map(narrowest).max() else { return 0 };
    let rank = |mask: &Mask| (mask.count_ones() > width, mask.count_ones().abs_diff(width), distance(*mask), *mask);
    let mut candidates = vec![Mask::MAX];
    for hints in requests.iter().filter(|hints| !hints.feasible.is_empty()) {
        let mut intersections = BTreeSet::new();
        for candidate in candidates {
            intersections.extend(hints.feasible.iter().map(|mask| mask & candidate).filter(|mask| *mask != 0));
        }
        candidates = Vec::from_iter(intersections);
        candidates.sort_by_cached_key(rank);
        candidates.truncate(MAX_CANDIDATES);
    }
    candidates.first().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use TopologyPolicy::{BestEffort, Restricted, SingleNumaNode};

    use super::*;

    /// A machine with two units on each of two nodes.
    fn request(count: u64, free: &[Mask]) -> Hints {
        Hints::for_cpus_or_devices(count, &[1, 1, 2, 2], free, &[])
    }

    #[test]
    fn policies_differ_in_what_they_reject() {
        for (name, requests, expected) in [
            ("no request", vec![], [Some(0); 3]),
            ("lowest node", vec![request(1, &[1, 2])], [Some(1); 3]),
            ("common node", vec![request(1, &[1, 2]), request(1, &[2])], [Some(2); 3]),
            ("larger than a node", vec![request(3, &[1, 1, 2])], [Some(3), Some(3), None]),
            ("fragmented", vec![request(2, &[1, 2])], [Some(3), None, None]),
            ("different nodes", vec![request(1, &[1]), request(1, &[2])], [Some(1), None, None]),
            ("different widths", vec![request(3, &[1, 1, 2]), request(1, &[2])], [Some(3), None, None]),
            ("infeasible", vec![request(1, &[])], [Some(0), None, None]),
            ("reused", vec![Hints::for_cpus_or_devices(1, &[1, 2], &[1], &[2])], [Some(2); 3]),
        ] {
            let chosen = [BestEffort, Restricted, SingleNumaNode].map(|policy| merge(policy, &requests, &|_| 0));
            assert_eq!(chosen, expected, "{name}");
        }
    }

    #[test]
    fn distance_breaks_ties() {
        let requests = [Hints::for_cpus_or_devices(2, &[1, 2, 4], &[1, 2, 4], &[])];
        assert_eq!(merge(Restricted, &requests, &|mask| u64::from(mask != 0b101)), Some(0b101));
    }
}

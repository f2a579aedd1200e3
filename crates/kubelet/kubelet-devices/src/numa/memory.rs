//! Accounts for pinned memory and huge pages.
//!
//! The kernel may place a container's pages on any node of its set. To keep every guarantee, the sets in use are
//! therefore either equal or disjoint.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::hints::Hints;
use super::{Mask, node_mask, nodes, union};

pub const MEMORY: &str = "memory";

/// Bytes by resource name.
pub type Amounts = BTreeMap<String, u64>;

/// The allocatable amounts of each NUMA node.
pub type Capacity = BTreeMap<u32, Amounts>;

/// The memory of one container.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct MemoryBlock {
    pub container: String,
    pub nodes: Mask,
    pub amounts: Amounts,
    /// Later containers of the pod reuse this memory.
    pub is_init: bool,
}

/// The memory of a node while one pod is placed.
pub struct Pool<'a> {
    pub capacity: &'a Capacity,
    /// The blocks of each other pod, in start order.
    pub others: Vec<Vec<MemoryBlock>>,
    pub own: Vec<MemoryBlock>,
}

/// Returns what a pod uses within `mask` once its init containers have exited, and at its peak.
fn steady_and_peak_usage(blocks: &[MemoryBlock], mask: Mask, name: &str) -> (u64, u64) {
    blocks.iter().filter(|block| block.nodes & mask != 0).fold((0, 0), |(running, peak), block| {
        let total = running + block.amounts.get(name).unwrap_or(&0);
        (if block.is_init { running } else { total }, peak.max(total))
    })
}

impl Pool<'_> {
    fn allocatable(&self, mask: Mask, name: &str) -> u64 {
        nodes(mask).filter_map(|node| self.capacity.get(&node)?.get(name)).sum()
    }

    /// Returns whether the NUMA nodes in `mask` have enough free memory, even if `mask` overlaps another set in use.
    pub fn has_room(&self, request: &Amounts, mask: Mask) -> bool {
        request.iter().all(|(name, bytes)| {
            let others: u64 = self.others.iter().map(|pod| steady_and_peak_usage(pod, mask, name).1).sum();
            self.allocatable(mask, name).saturating_sub(others + steady_and_peak_usage(&self.own, mask, name).0)
                >= *bytes
        })
    }

    pub fn hints(&self, request: &Amounts) -> Hints {
        let blocks = || self.others.iter().flatten().chain(&self.own);
        Hints::new(
            union(self.capacity.keys().copied().map(node_mask)),
            &|mask| request.iter().all(|(name, bytes)| self.allocatable(mask, name) >= *bytes),
            &|mask| {
                blocks().all(|block| block.nodes == mask || block.nodes & mask == 0) && self.has_room(request, mask)
            },
        )
    }

    /// Chooses the smallest set of NUMA nodes that fits the request, among the sets that cover the most of `affinity`.
    pub fn choose_numa_nodes(&self, request: &Amounts, affinity: Mask) -> Option<Mask> {
        let rank = |mask: &Mask| ((affinity & !mask).count_ones(), mask.count_ones());
        self.hints(request).feasible.into_iter().min_by_key(rank)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amounts(bytes: u64) -> Amounts {
        [(MEMORY.to_owned(), bytes)].into()
    }

    fn block(nodes: Mask, bytes: u64, is_init: bool) -> MemoryBlock {
        MemoryBlock { container: String::new(), nodes, amounts: amounts(bytes), is_init }
    }

    #[test]
    fn sets_in_use_are_equal_or_disjoint_and_never_overcommitted() {
        let capacity = &[(0, amounts(10)), (1, amounts(10))].into();
        for (name, other, own, bytes, affinity, expected) in [
            ("lowest node", vec![], vec![], 10, 0, Some(1)),
            ("affinity", vec![], vec![], 10, 2, Some(2)),
            ("extended affinity", vec![], vec![], 11, 2, Some(3)),
            ("full node", vec![block(1, 6, false)], vec![], 5, 0, Some(2)),
            ("no group over a used node", vec![block(1, 1, false)], vec![], 11, 0, None),
            ("no single node of a group", vec![block(3, 11, false)], vec![], 1, 0, Some(3)),
            ("full group", vec![block(3, 11, false)], vec![], 10, 0, None),
            ("own init container", vec![], vec![block(1, 9, true)], 9, 0, Some(1)),
            ("own sidecar", vec![], vec![block(1, 9, false)], 9, 0, Some(2)),
            ("peak of another pod", vec![block(1, 6, true), block(1, 5, false)], vec![], 4, 0, Some(1)),
        ] {
            let pool = Pool { capacity, others: vec![other], own };
            assert_eq!(pool.choose_numa_nodes(&amounts(bytes), affinity), expected, "{name}");
        }
    }

    #[test]
    fn memory_follows_huge_pages() {
        let both = Amounts::from([(MEMORY.to_owned(), 10), ("hugepages-2Mi".to_owned(), 2)]);
        let capacity = &[(0, amounts(10)), (1, both.clone())].into();
        assert_eq!(Pool { capacity, others: Vec::new(), own: Vec::new() }.choose_numa_nodes(&both, 0), Some(2));
    }
}

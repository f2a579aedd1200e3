//! NUMA placement of CPUs, memory and devices. Only `sysfs` does IO.

pub mod cpus;
pub mod hints;
pub mod memory;
pub mod sysfs;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use podsync::pod as spec;

/// A set of NUMA nodes, with one bit for each ID. As an affinity, the empty set means no preference.
pub type Mask = u64;

/// The mask of one node, or an empty one for an ID that is out of range.
pub fn node_mask(node: u32) -> Mask {
    Mask::checked_shl(1, node).unwrap_or(0)
}

pub fn nodes(mask: Mask) -> impl Iterator<Item = u32> {
    (0..Mask::BITS).filter(move |node| mask & node_mask(*node) != 0)
}

pub fn union(masks: impl IntoIterator<Item = Mask>) -> Mask {
    masks.into_iter().fold(0, |all, mask| all | mask)
}

/// The machine as the topology and memory managers see it. Empty if both are off.
#[derive(Default)]
pub struct Machine {
    pub nodes: Mask,
    pub memory: memory::Capacity,
    /// Empty without `prefer-closest-numa-nodes`.
    pub distances: BTreeMap<u32, BTreeMap<u32, u64>>,
}

impl Machine {
    /// The sum of the distances between all pairs of nodes in `mask`.
    pub fn distance(&self, mask: Mask) -> u64 {
        let rows = nodes(mask).filter_map(|from| self.distances.get(&from));
        rows.flat_map(|row| nodes(mask).filter_map(|to| row.get(&to))).sum()
    }
}

/// A container, and whether it exits before the next one starts, which can then reuse its resources.
#[derive(Clone, Copy)]
pub struct ContainerEntry<'a> {
    pub container: &'a Container,
    pub is_init: bool,
}

/// Lists the containers in start order.
pub fn containers_in_start_order(pod: &Pod) -> Vec<ContainerEntry<'_>> {
    let init = spec::init_containers(pod)
        .iter()
        .map(|container| ContainerEntry { container, is_init: !spec::is_sidecar(container) });
    init.chain(spec::containers(pod).iter().map(|container| ContainerEntry { container, is_init: false })).collect()
}

/// The largest amount that the containers use at one time.
pub fn peak_request(entries: &[ContainerEntry<'_>], amount: impl Fn(&Container) -> u64) -> u64 {
    let (mut running, mut peak) = (0u64, 0);
    for entry in entries {
        let total = running.saturating_add(amount(entry.container));
        peak = peak.max(total);
        if !entry.is_init {
            running = total;
        }
    }
    peak
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_containers_overlap_only_with_earlier_sidecars() {
        let containers = ["1", "4", "2", "1"].map(|name| Container { name: name.into(), ..Container::default() });
        let entries =
            containers.each_ref().map(|container| ContainerEntry { container, is_init: container.name == "4" });
        assert_eq!(peak_request(&entries, |container| container.name.parse().expect("a number")), 5);
    }
}

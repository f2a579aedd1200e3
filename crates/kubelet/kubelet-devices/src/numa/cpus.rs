//! Chooses exclusive CPUs by NUMA node, cache and core.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kubelet_config::resource_managers::CpuOptions;
use podsync::cpus::{self, CpuSet, Topology};

use super::Mask;

/// The machine's CPUs, and the policy options.
pub struct Layout {
    pub cores: Topology,
    /// The NUMA node of each CPU.
    pub nodes: BTreeMap<u32, Mask>,
    /// The last-level cache of each CPU, if CPUs are aligned by cache.
    pub caches: BTreeMap<u32, u64>,
    pub options: CpuOptions,
}

impl Layout {
    pub fn node(&self, cpu: u32) -> Mask {
        self.nodes.get(&cpu).copied().unwrap_or(0)
    }

    /// Returns the number of CPUs of which every request must be a multiple.
    pub fn granularity(&self) -> usize {
        let cores = BTreeSet::from_iter(self.cores.values()).len();
        if self.options.full_cores && cores > 0 { self.cores.len() / cores } else { 1 }
    }

    /// With `full-pcpus-only`, drops the CPUs of partly used cores.
    pub fn usable_cpus(&self, mut free: CpuSet) -> CpuSet {
        if self.options.full_cores {
            let used: BTreeSet<_> =
                self.cores.iter().filter(|(cpu, _)| !free.contains(cpu)).map(|(_, core)| core).collect();
            free.retain(|cpu| self.cores.get(cpu).is_some_and(|core| !used.contains(core)));
        }
        free
    }

    /// Takes `count` CPUs, as many as possible of them within `affinity`. Returns `None` if there are too few.
    pub fn take_with_affinity(&self, count: usize, free: &CpuSet, affinity: Mask) -> Option<CpuSet> {
        let (near, far): (CpuSet, CpuSet) = free.iter().partition(|cpu| self.node(**cpu) & affinity != 0);
        let aligned = self.take_any(count.min(near.len()), &near)?;
        Some(&aligned | &self.take_any(count - aligned.len(), &far)?)
    }

    fn take_any(&self, count: usize, free: &CpuSet) -> Option<CpuSet> {
        let mut shares = pack_into_groups(count, free, &self.nodes)?;
        if self.options.distribute_across_numa && shares.len() > 1 {
            shares = spread_over_groups(count, group_cpus(free, &self.nodes), shares.len(), self.granularity());
        }
        let mut taken = CpuSet::new();
        for (count, node) in shares {
            for (count, cache) in pack_into_groups(count, &node, &self.caches)? {
                taken.extend(cpus::select_cpus(count, &cache, &self.cores)?);
            }
        }
        Some(taken)
    }
}

/// Groups CPUs, largest group first.
fn group_cpus(free: &CpuSet, group_of: &BTreeMap<u32, u64>) -> Vec<CpuSet> {
    let mut groups = BTreeMap::<_, CpuSet>::new();
    for cpu in free {
        groups.entry(group_of.get(cpu)).or_default().insert(*cpu);
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| Reverse(group.len()));
    groups
}

/// Divides a request among as few groups as possible, and ends with the smallest group that holds the rest.
fn pack_into_groups(mut count: usize, free: &CpuSet, group_of: &BTreeMap<u32, u64>) -> Option<Vec<(usize, CpuSet)>> {
    let (mut groups, mut shares) = (group_cpus(free, group_of), Vec::new());
    while count > 0 {
        let rank = |index: &usize| (groups[*index].len() < count, groups[*index].len().abs_diff(count));
        let best = (0..groups.len()).min_by_key(rank)?;
        let group = groups.remove(best);
        let share = count.min(group.len());
        count -= share;
        shares.push((share, group));
    }
    Some(shares)
}

/// Distributes a request round-robin over the first `width` groups, `step` CPUs at a time.
fn spread_over_groups(mut count: usize, groups: Vec<CpuSet>, width: usize, step: usize) -> Vec<(usize, CpuSet)> {
    let mut shares = Vec::from_iter(groups.into_iter().take(width).map(|group| (0, group)));
    let rounds = count;
    for _ in 0..rounds {
        for (share, group) in &mut shares {
            let more = step.min(count).min(group.len() - *share);
            *share += more;
            count -= more;
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// One socket with two NUMA nodes, each with two caches of two cores with two threads.
    fn layout(options: CpuOptions) -> Layout {
        Layout {
            cores: (0..16).map(|cpu| (cpu, (0, cpu / 2))).collect(),
            nodes: (0..16).map(|cpu| (cpu, 1 << (cpu / 8))).collect(),
            caches: (0..16u32).filter(|_| options.align_by_cache).map(|cpu| (cpu, u64::from(cpu / 4))).collect(),
            options,
        }
    }

    #[test]
    fn options_and_affinity_select_cpus() {
        let plain = CpuOptions::default();
        for (options, count, free, affinity, expected) in [
            (plain, 2, "1-15", 2, "8-9"),
            (plain, 4, "6-15", 0, "8-11"),
            (plain, 4, "6-15", 1, "6-9"),
            (plain, 12, "0-15", 0, "0-11"),
            (CpuOptions { distribute_across_numa: true, ..plain }, 12, "0-15", 0, "0-5,8-13"),
            (CpuOptions { align_by_cache: true, ..plain }, 4, "2-15", 0, "4-7"),
            (CpuOptions { full_cores: true, ..plain }, 2, "1,3,8-15", 0, "8-9"),
        ] {
            let layout = layout(options);
            let free = layout.usable_cpus(cpus::parse(free).expect("a CPU list"));
            assert_eq!(layout.take_with_affinity(count, &free, affinity), cpus::parse(expected), "{options:?}");
        }
    }

    #[test]
    fn a_request_that_fits_gets_exactly_its_count_of_free_cpus() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let [full_cores, distribute_across_numa, align_by_cache]: [bool; 3] = rng.random();
            let layout =
                layout(CpuOptions { full_cores, distribute_across_numa, align_by_cache, strict_reservation: false });
            let free = layout.usable_cpus((0..16).filter(|_| rng.random_bool(0.8)).collect());
            let count = rng.random_range(1..12usize) * layout.granularity();
            let taken = layout.take_with_affinity(count, &free, rng.random_range(0..4));
            assert_eq!(taken.as_ref().map(CpuSet::len), (count <= free.len()).then_some(count));
            assert!(taken.is_none_or(|taken| taken.is_subset(&free) && layout.usable_cpus(taken.clone()) == taken));
        }
    }
}

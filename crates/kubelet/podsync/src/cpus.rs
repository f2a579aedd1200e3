//! The static CPU policy: a container of a Guaranteed pod that requests whole CPUs gets them exclusively.
//! <https://kubernetes.io/docs/tasks/administer-cluster/cpu-management-policies/>

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::qos::{self, Qos};
use crate::{pod, quantity};

pub type CpuSet = BTreeSet<u32>;

/// An upper bound on CPU numbers, above what any kernel supports.
const MAX_CPUS: u32 = 1 << 16;

/// The socket and core of each CPU.
pub type Topology = BTreeMap<u32, (u32, u32)>;

/// Parses the kernel's CPU list format, such as `0-3,8`.
pub fn parse(text: &str) -> Option<CpuSet> {
    let mut all = CpuSet::new();
    for part in text.trim().split(',').filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (u32, u32) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
        (first <= last && last < MAX_CPUS).then(|| all.extend(first..=last))?;
    }
    Some(all)
}

pub fn format(set: &CpuSet) -> String {
    set.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

/// Selects `count` free CPUs. Prefers whole cores to single threads, and the fullest socket that has enough, so that
/// later large requests still fit.
pub fn select_cpus(count: usize, free: &CpuSet, topology: &Topology) -> Option<CpuSet> {
    let (mut remaining, mut taken) = (free.clone(), CpuSet::new());
    while taken.len() < count {
        let (need, location) = (count - taken.len(), |cpu: &u32| topology.get(cpu).copied().unwrap_or((0, *cpu)));
        let (mut sockets, mut cores) = (BTreeMap::<u32, usize>::new(), BTreeMap::<(u32, u32), Vec<u32>>::new());
        for cpu in &remaining {
            *sockets.entry(location(cpu).0).or_default() += 1;
            cores.entry(location(cpu)).or_default().push(*cpu);
        }
        let rank = |((socket, _), threads): &(&(u32, u32), &Vec<u32>)| {
            (sockets[socket] < need, sockets[socket], threads.len() > need, Reverse(threads.len()))
        };
        let chosen: Vec<u32> = cores.iter().min_by_key(rank)?.1.iter().take(need).copied().collect();
        remaining.retain(|cpu| !chosen.contains(cpu));
        taken.extend(chosen);
    }
    Some(taken)
}

/// Returns the CPU request of a container, if it is a positive whole number.
pub fn integer_request(container: &Container) -> Option<usize> {
    let milli = quantity::milli(container.resources.as_ref()?.requests.as_ref()?.get("cpu")?);
    usize::try_from(milli / 1000).ok().filter(|count| *count > 0 && milli % 1000 == 0)
}

/// Returns the number of exclusive CPUs of each container.
pub(crate) fn exclusive_counts(of: &Pod) -> Vec<Option<usize>> {
    let is_guaranteed = qos::class(of) == Qos::Guaranteed;
    pod::init_and_regular_containers(of).map(|c| integer_request(c).filter(|_| is_guaranteed)).collect()
}

pub fn has_exclusive_cpus(of: &Pod) -> bool {
    exclusive_counts(of).iter().any(Option::is_some)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two sockets of two cores, whose second threads are 4 to 7.
    fn machine() -> Topology {
        (0..8).map(|cpu| (cpu, (cpu % 4 / 2, cpu % 2))).collect()
    }

    #[test]
    fn cores_and_sockets_are_kept_whole() {
        let taken =
            |count, free: &str| select_cpus(count, &parse(free).expect("a set"), &machine()).map(|set| format(&set));
        assert_eq!(taken(2, "1-7").as_deref(), Some("1,5"));
        assert_eq!(taken(1, "1-7").as_deref(), Some("4"));
        assert_eq!(taken(4, "1-7").as_deref(), Some("2,3,6,7"));
        assert_eq!((taken(8, "1-7"), parse("3-1"), parse("0-99999999")), (None, None, None));
    }
}

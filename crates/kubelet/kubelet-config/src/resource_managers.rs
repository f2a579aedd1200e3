//! Configuration of the CPU, memory and topology managers.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};
use serde::{Deserialize, Serialize};

const DEFAULT_MAX_NUMA_NODES: usize = 8;

/// The `memoryManagerPolicy` field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum MemoryPolicy {
    None,
    /// Pins the memory of Guaranteed pods to as few NUMA nodes as possible.
    Static,
}

/// The `topologyManagerPolicy` field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopologyPolicy {
    None,
    /// Aligns resources where possible.
    BestEffort,
    /// Rejects a pod that would span more NUMA nodes than on an empty machine.
    Restricted,
    /// Rejects a pod that would span NUMA nodes.
    SingleNumaNode,
}

/// The `topologyManagerScope` field: the unit whose resources are aligned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TopologyScope {
    Container,
    Pod,
}

/// An entry of `reservedMemory`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct MemoryReservation {
    pub numa_node: u32,
    pub limits: BTreeMap<String, String>,
}

/// Parses the value of `--reserved-memory`, such as `0:memory=1Gi,hugepages-2Mi=4Mi;1:memory=2Gi`.
pub(crate) fn parse_reservations(text: &str) -> anyhow::Result<Vec<MemoryReservation>> {
    let limit = |pair: &str| pair.split_once('=').map(|(name, amount)| (name.to_owned(), amount.to_owned()));
    let parse = |entry: &str| {
        let (node, limits) = entry.split_once(':')?;
        let limits = limits.split(',').map(limit).collect::<Option<_>>()?;
        Some(MemoryReservation { numa_node: node.parse().ok()?, limits })
    };
    let entries = text.split(';').filter(|entry| !entry.is_empty());
    entries.map(|entry| parse(entry).with_context(|| format!("{entry:?} must have the form 0:memory=1Gi"))).collect()
}

pub(crate) fn validate_reservations(reservations: &[MemoryReservation]) -> anyhow::Result<()> {
    let mut seen = BTreeSet::new();
    for MemoryReservation { numa_node, limits } in reservations {
        for (name, text) in limits {
            ensure!(name == "memory" || name.starts_with("hugepages-"), "{name:?} must be memory or hugepages-SIZE");
            let is_positive = text.parse::<api::quantity::Quantity>().is_ok_and(|amount| amount.milli_value() > 0);
            ensure!(is_positive, "{name}: {text:?} must be a positive quantity");
            ensure!(seen.insert((numa_node, name)), "{name} is listed twice for NUMA node {numa_node}");
        }
    }
    Ok(())
}

fn parse_bool(name: &str, value: &str) -> anyhow::Result<bool> {
    gosyntax::boolean(value).with_context(|| format!("bad value for option {name:?}: use true or false"))
}

/// The parsed `cpuManagerPolicyOptions`.
#[derive(Clone, Copy, Debug, Default)]
pub struct CpuOptions {
    /// Never splits a physical core.
    pub full_cores: bool,
    /// Keeps all containers off the reserved CPUs.
    pub strict_reservation: bool,
    /// Splits a request evenly if it needs several NUMA nodes.
    pub distribute_across_numa: bool,
    /// Uses as few last-level caches as possible.
    pub align_by_cache: bool,
}

impl CpuOptions {
    /// Parses the options. Fails on unknown, alpha or conflicting ones.
    pub fn parse(given: &BTreeMap<String, String>) -> anyhow::Result<Self> {
        let mut options = Self::default();
        for (name, value) in given {
            let option = match name.as_str() {
                "full-pcpus-only" => &mut options.full_cores,
                "strict-cpu-reservation" => &mut options.strict_reservation,
                "distribute-cpus-across-numa" => &mut options.distribute_across_numa,
                "prefer-align-cpus-by-uncorecache" => &mut options.align_by_cache,
                "align-by-socket" | "distribute-cpus-across-cores" => bail!("alpha option {name:?} is not implemented"),
                _ => bail!("unknown CPU Manager Policy option: {name:?}"),
            };
            *option = parse_bool(name, value)?;
        }
        ensure!(
            !(options.align_by_cache && options.distribute_across_numa),
            "prefer-align-cpus-by-uncorecache and distribute-cpus-across-numa cannot be used together"
        );
        Ok(options)
    }
}

/// The parsed `topologyManagerPolicyOptions`.
#[derive(Clone, Copy, Debug)]
pub struct TopologyOptions {
    /// Breaks ties between sets of NUMA nodes by their distance.
    pub prefer_closest: bool,
    /// The kubelet does not start on a machine with more NUMA nodes.
    pub max_numa_nodes: usize,
}

impl TopologyOptions {
    /// Parses the options. Fails on unknown ones.
    pub fn parse(given: &BTreeMap<String, String>) -> anyhow::Result<Self> {
        let mut options = Self { prefer_closest: false, max_numa_nodes: DEFAULT_MAX_NUMA_NODES };
        for (name, value) in given {
            match name.as_str() {
                "prefer-closest-numa-nodes" => options.prefer_closest = parse_bool(name, value)?,
                "max-allowable-numa-nodes" => {
                    let count = value.parse().ok().filter(|count| *count >= DEFAULT_MAX_NUMA_NODES);
                    options.max_numa_nodes =
                        count.with_context(|| format!("{name} must be at least {DEFAULT_MAX_NUMA_NODES}"))?;
                }
                _ => bail!("unknown Topology Manager Policy option: {name:?}"),
            }
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn accepted_reservations_survive_a_round_trip() {
        const PARTS: [&str; 9] = ["0:", "1:memory=1Gi", "memory", "=", ",", ";", "-", "é", "99999999999:"];
        let print = |entry: &MemoryReservation| {
            let limits = Vec::from_iter(entry.limits.iter().map(|(name, amount)| format!("{name}={amount}")));
            format!("{}:{};", entry.numa_node, limits.join(","))
        };
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let text: String = (0..rng.random_range(0..7)).map(|_| PARTS[rng.random_range(0..PARTS.len())]).collect();
            if let Ok(parsed) = parse_reservations(&text) {
                let printed: String = parsed.iter().map(print).collect();
                assert_eq!(parse_reservations(&printed).ok(), Some(parsed), "{text}");
            }
        }
    }
}

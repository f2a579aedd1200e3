//! Reads the machine's NUMA nodes.

use std::collections::BTreeMap;
use std::path::Path;

use podsync::cpus::{self, CpuSet};
use podsync::quantity;

use super::memory::{Amounts, MEMORY};

const ROOT: &str = "/sys/devices/system/node";

pub struct Node {
    pub cpus: CpuSet,
    /// The node's memory by resource name. The amount of regular memory excludes huge pages.
    pub memory: Amounts,
    pub distances: BTreeMap<u32, u64>,
}

fn read_text(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn read_id_list(path: impl AsRef<Path>) -> CpuSet {
    cpus::parse(&read_text(path)).unwrap_or_default()
}

/// Returns the nodes that have CPUs or memory, by ID. A kernel without NUMA support has one node.
pub fn read() -> BTreeMap<u32, Node> {
    let online = read_id_list(format!("{ROOT}/online"));
    if online.is_empty() {
        let memory = parse_node_memory("/proc/meminfo", "/sys/kernel/mm/hugepages");
        return [(
            0,
            Node { cpus: read_id_list("/sys/devices/system/cpu/online"), memory, distances: BTreeMap::new() },
        )]
        .into();
    }
    let node = |id: u32| {
        let path = |name: &str| format!("{ROOT}/node{id}/{name}");
        let row = read_text(path("distance"));
        let distances = online.iter().copied().zip(row.split_whitespace().flat_map(str::parse::<u64>)).collect();
        Node {
            cpus: read_id_list(path("cpulist")),
            memory: parse_node_memory(&path("meminfo"), &path("hugepages")),
            distances,
        }
    };
    let all = online.iter().map(|id| (*id, node(*id)));
    all.filter(|(_, node)| !node.cpus.is_empty() || !node.memory.is_empty()).collect()
}

fn parse_node_memory(meminfo: &str, huge_pages: &str) -> Amounts {
    let pool = |entry: std::fs::DirEntry| {
        let kib: u32 = entry.file_name().to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let pages: u64 = read_text(entry.path().join("nr_hugepages")).trim().parse().ok()?;
        Some((format!("hugepages-{}", quantity::format_binary(i64::from(kib) << 10)), pages * (u64::from(kib) << 10)))
    };
    let mut amounts: Amounts = std::fs::read_dir(huge_pages).into_iter().flatten().flatten().filter_map(pool).collect();
    let meminfo = read_text(meminfo);
    let kib = meminfo.split_whitespace().skip_while(|word| *word != "MemTotal:").nth(1);
    let total = kib.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) << 10;
    amounts.insert(MEMORY.to_owned(), total.saturating_sub(amounts.values().sum()));
    amounts.retain(|_, bytes| *bytes > 0);
    amounts
}

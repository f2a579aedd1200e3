//! Swap, block I/O and pressure stall information (PSI), parsed from the files of either cgroup version.

use std::collections::BTreeMap;

use serde::Serialize;

use super::kernel;

/// The swap of a container or the node, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Swap {
    pub usage: u64,
    pub limit: Option<u64>,
}

impl Swap {
    pub fn of_node() -> Self {
        let [total, free] = kubelet_common::machine::meminfo(["SwapTotal", "SwapFree"]).map(i64::unsigned_abs);
        Self { usage: total.saturating_sub(free), limit: Some(total) }
    }

    /// Returns `None` without swap accounting. `read` returns a file of the memory controller.
    pub fn of_cgroup(read: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        let number = |file| read(file)?.trim().parse().ok();
        let usage = number("memory.swap.current")
            .or_else(|| Some(kernel::field(&read("memory.stat")?, "total_swap")? as u64))?;
        Some(Self { usage, limit: number("memory.swap.max") })
    }
}

/// The I/O of a cgroup on one block device.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DiskIo {
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl DiskIo {
    /// Returns the counters by `MAJOR:MINOR`. `read` returns a file of the block I/O controller.
    pub fn of_cgroup(read: &dyn Fn(&str) -> Option<String>) -> BTreeMap<String, Self> {
        const OPERATIONS: &str = "blkio.throttle.io_serviced";
        const BYTES: &str = "blkio.throttle.io_service_bytes";
        let mut all = BTreeMap::<String, Self>::new();
        for file in ["io.stat", OPERATIONS, BYTES] {
            for line in read(file).unwrap_or_default().lines() {
                let words = Vec::from_iter(line.split([' ', '=']));
                // Stacked devices can share a line; the counters are those of the last.
                let Some(device) = words.iter().rfind(|word| word.contains(':')) else { continue };
                for pair in words.windows(2) {
                    let Ok(value) = pair[1].parse() else { continue };
                    let counters = all.entry((*device).to_owned()).or_default();
                    match (file, pair[0]) {
                        (OPERATIONS, "Read") | (_, "rios") => counters.reads = value,
                        (OPERATIONS, "Write") | (_, "wios") => counters.writes = value,
                        (BYTES, "Read") | (_, "rbytes") => counters.read_bytes = value,
                        (BYTES, "Write") | (_, "wbytes") => counters.written_bytes = value,
                        _ => {}
                    }
                }
            }
        }
        all.retain(|_, counters| *counters != Self::default());
        all
    }
}

/// Returns the path of the block device with the number `MAJOR:MINOR`.
pub fn device_path(number: &str) -> Option<String> {
    Some(format!("/dev/{}", std::fs::read_link(format!("/sys/dev/block/{number}")).ok()?.file_name()?.display()))
}

/// `PSIStats` of the summary API: how long some or all tasks waited for a resource.
#[derive(Debug, PartialEq, Serialize)]
pub struct Pressure {
    pub some: Stall,
    pub full: Stall,
}

/// Percentages of the last 10, 60 and 300 seconds, and the total in microseconds.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct Stall {
    avg10: f64,
    avg60: f64,
    avg300: f64,
    pub total: u64,
}

impl Pressure {
    pub const RESOURCES: [&str; 3] = ["cpu", "memory", "io"];

    /// Parses a `*.pressure` file. Before Linux 5.13, that of the CPU has no `full` line.
    pub fn parse(text: &str) -> Option<Self> {
        let stall = |kind: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(kind))?;
            let field = |key: &str| line.split(' ').find_map(|word| word.strip_prefix(key));
            let [avg10, avg60, avg300] = ["avg10=", "avg60=", "avg300="].map(|key| field(key)?.parse().ok());
            Some(Stall { avg10: avg10?, avg60: avg60?, avg300: avg300?, total: field("total=")?.parse().ok()? })
        };
        Some(Self { some: stall("some")?, full: stall("full").unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(all: &[(&str, String)]) -> impl Fn(&str) -> Option<String> {
        move |name| all.iter().find(|(known, _)| *known == name).map(|(_, text)| text.clone())
    }

    #[test]
    fn both_cgroup_versions_give_the_same_counters() {
        for seed in 1..50u64 {
            let [a, b, c, d] = [1, 2, 3, 4].map(|n| (seed * 4 + n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 12);
            let v1 = [
                ("blkio.throttle.io_serviced", format!("7:0 Read 0\n8:0 Read {a}\n8:0 Write {b}\nTotal 1\n")),
                ("blkio.throttle.io_service_bytes", format!("8:0 Read {c}\n8:0 Write {d}\n8:0 Sync 1\n")),
                ("memory.stat", format!("swap 1\ntotal_swap {a}\n")),
            ];
            let v2 = [
                ("io.stat", format!("7:0 8:0 rbytes={c} wbytes={d} rios={a} wios={b} dbytes=1\n")),
                ("memory.swap.current", format!("{a}\n")),
                ("memory.swap.max", "max\n".to_owned()),
            ];
            for version in [v1, v2] {
                let expected = DiskIo { reads: a, writes: b, read_bytes: c, written_bytes: d };
                assert_eq!(DiskIo::of_cgroup(&files(&version)), BTreeMap::from([("8:0".to_owned(), expected)]));
                assert_eq!(Swap::of_cgroup(&files(&version)), Some(Swap { usage: a, limit: None }));
            }
        }
    }

    #[test]
    fn pressure_needs_a_complete_line() {
        let line = "some avg10=1.50 avg60=2.00 avg300=3.00 total=4";
        let some = Stall { avg10: 1.5, avg60: 2.0, avg300: 3.0, total: 4 };
        assert_eq!(Pressure::parse(line), Some(Pressure { some, full: Stall::default() }));
        assert!((0..line.len()).all(|end| Pressure::parse(&line[..end]).is_none()));
    }
}

//! Swap, CPU times, block I/O and pressure stall information (PSI), parsed from the files of either cgroup version.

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
            .or_else(|| Some(kernel::cgroup_field(&read("memory.stat")?, "total_swap")? as u64))?;
        Some(Self { usage, limit: number("memory.swap.max") })
    }
}

/// Counters of a cgroup that the runtime does not report.
#[derive(Debug, Default, PartialEq)]
pub struct CgroupCounters {
    pub user_seconds: Option<f64>,
    pub system_seconds: Option<f64>,
    /// The peak memory usage. With cgroups v2, it is available only since Linux 5.19.
    pub peak_memory_bytes: Option<f64>,
    pub threads: Option<f64>,
}

impl CgroupCounters {
    /// `read` returns a file, given its controller and name.
    pub fn of_cgroup(read: &dyn Fn(&str, &str) -> Option<String>) -> Self {
        const TICKS_PER_SECOND: f64 = 100.0;
        let number = |controller, file| read(controller, file)?.trim().parse().ok();
        let (times, suffix, per_second, peak) = match read("cpuacct", "cpuacct.stat") {
            Some(v1) => (v1, "", TICKS_PER_SECOND, "memory.max_usage_in_bytes"),
            None => (read("cpu", "cpu.stat").unwrap_or_default(), "_usec", 1e6, "memory.peak"),
        };
        let seconds = |mode| Some(kernel::cgroup_field(&times, &format!("{mode}{suffix}"))? / per_second);
        Self {
            user_seconds: seconds("user"),
            system_seconds: seconds("system"),
            peak_memory_bytes: number("memory", peak),
            threads: number("pids", "pids.current"),
        }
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
        if let Some(stat) = read("io.stat") {
            return Self::parse(&stat, &stat);
        }
        // Recent kernels count for the throttle policy only on devices that have a limit.
        let of_policy = |policy: &str, suffix: &str| {
            let file = |name: &str| read(&format!("blkio.{policy}.{name}{suffix}"));
            Some(Self::parse(&file("io_serviced")?, &file("io_service_bytes")?))
        };
        let bfq = of_policy("bfq", "_recursive").filter(|all| !all.is_empty());
        bfq.or_else(|| of_policy("throttle", "_recursive")).or_else(|| of_policy("throttle", "")).unwrap_or_default()
    }

    /// Parses the files that count operations and bytes. With cgroups v2, both are `io.stat`.
    fn parse(operations: &str, bytes: &str) -> BTreeMap<String, Self> {
        let mut all = BTreeMap::<String, Self>::new();
        for (text, is_bytes) in [(operations, false), (bytes, true)] {
            for line in text.lines() {
                let words = Vec::from_iter(line.split([' ', '=']));
                // Stacked devices can share a line; the counters are those of the last.
                let Some(device) = words.iter().rfind(|word| word.contains(':')) else { continue };
                for pair in words.windows(2) {
                    let Ok(value) = pair[1].parse() else { continue };
                    let counters = all.entry((*device).to_owned()).or_default();
                    match (is_bytes, pair[0]) {
                        (false, "Read" | "rios") => counters.reads = value,
                        (false, "Write" | "wios") => counters.writes = value,
                        (true, "Read" | "rbytes") => counters.read_bytes = value,
                        (true, "Write" | "wbytes") => counters.written_bytes = value,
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
    pub some: StallStats,
    pub full: StallStats,
}

/// Percentages of the last 10, 60 and 300 seconds, and the total in microseconds.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct StallStats {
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
            Some(StallStats { avg10: avg10?, avg60: avg60?, avg300: avg300?, total: field("total=")?.parse().ok()? })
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
            let recursive =
                |operations, bytes| [(operations, v1[0].1.clone()), (bytes, v1[1].1.clone()), v1[2].clone()];
            let bfq = recursive("blkio.bfq.io_serviced_recursive", "blkio.bfq.io_service_bytes_recursive");
            let throttle =
                recursive("blkio.throttle.io_serviced_recursive", "blkio.throttle.io_service_bytes_recursive");
            for version in [v1, v2, bfq, throttle] {
                let expected = DiskIo { reads: a, writes: b, read_bytes: c, written_bytes: d };
                assert_eq!(DiskIo::of_cgroup(&files(&version)), BTreeMap::from([("8:0".to_owned(), expected)]));
                assert_eq!(Swap::of_cgroup(&files(&version)), Some(Swap { usage: a, limit: None }));
            }
        }
    }

    #[test]
    fn both_cgroup_versions_give_the_same_totals() {
        let v1 =
            [("cpuacct.stat", "user 150\nsystem 25\n"), ("memory.max_usage_in_bytes", "7\n"), ("pids.current", "3\n")];
        let v2 =
            [("cpu.stat", "user_usec 1500000\nsystem_usec 250000\n"), ("memory.peak", "7\n"), ("pids.current", "3\n")];
        for version in [v1, v2] {
            let version = version.map(|(name, text)| (name, text.to_owned()));
            let all = CgroupCounters::of_cgroup(&|_, file| files(&version)(file));
            let values = [all.user_seconds, all.system_seconds, all.peak_memory_bytes, all.threads];
            assert_eq!(values, [1.5, 0.25, 7.0, 3.0].map(Some));
        }
        assert_eq!(CgroupCounters::of_cgroup(&|_, _| None), CgroupCounters::default());
    }

    #[test]
    fn pressure_needs_a_complete_line() {
        let line = "some avg10=1.50 avg60=2.00 avg300=3.00 total=4";
        let some = StallStats { avg10: 1.5, avg60: 2.0, avg300: 3.0, total: 4 };
        assert_eq!(Pressure::parse(line), Some(Pressure { some, full: StallStats::default() }));
        assert!((0..line.len()).all(|end| Pressure::parse(&line[..end]).is_none()));
    }
}

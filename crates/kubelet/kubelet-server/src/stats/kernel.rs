//! Parses the kernel's network, CPU throttling and CPU time counters.

use jiff::Timestamp;
use serde::Serialize;

/// The reported columns of `/proc/net/dev`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Interface {
    pub name: String,
    pub rx_bytes: u64,
    pub rx_errors: u64,
    pub tx_bytes: u64,
    pub tx_errors: u64,
    #[serde(skip)]
    pub rx_packets: u64,
    #[serde(skip)]
    pub rx_dropped: u64,
    #[serde(skip)]
    pub tx_packets: u64,
    #[serde(skip)]
    pub tx_dropped: u64,
}

/// `NetworkStats` of the summary API.
#[derive(Debug, Serialize)]
pub(crate) struct Network {
    time: Timestamp,
    /// The default interface, which is `eth0` if that exists.
    #[serde(flatten)]
    default: Option<Interface>,
    pub interfaces: Vec<Interface>,
}

impl Network {
    /// Reads the counters of a process's network namespace. `process` is a PID or `self`.
    pub fn of_process(process: &str) -> Option<Network> {
        let interfaces = interfaces(&std::fs::read_to_string(format!("/proc/{process}/net/dev")).ok()?);
        let default = interfaces.iter().find(|interface| interface.name == "eth0").cloned();
        Some(Network { time: Timestamp::now(), default, interfaces })
    }
}

/// Parses `/proc/net/dev`, without the loopback interface and the host ends of pods' veth pairs.
fn interfaces(table: &str) -> Vec<Interface> {
    let interface = |line: &str| {
        let (name, rest) = line.trim().rsplit_once(':')?;
        let columns: Vec<u64> = rest.split_whitespace().map_while(|word| word.parse().ok()).collect();
        let [rx_bytes, rx_packets, rx_errors, rx_dropped, _, _, _, _, tx_bytes, tx_packets, tx_errors, tx_dropped] =
            *columns.first_chunk()?;
        let name = name.to_owned();
        Some(Interface {
            name,
            rx_bytes,
            rx_errors,
            tx_bytes,
            tx_errors,
            rx_packets,
            rx_dropped,
            tx_packets,
            tx_dropped,
        })
    };
    table.lines().filter_map(interface).filter(|it| it.name != "lo" && !it.name.starts_with("veth")).collect()
}

/// A container's CFS throttling counters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Throttling {
    pub periods: f64,
    pub throttled_periods: f64,
    pub seconds: f64,
}

impl Throttling {
    /// Parses `cpu.stat` of cgroups v1 or v2. Returns `None` if there is no CPU limit.
    pub fn parse(stat: &str) -> Option<Throttling> {
        let field = |name| cgroup_field(stat, name);
        Some(Throttling {
            periods: field("nr_periods").filter(|periods| *periods > 0.0)?,
            throttled_periods: field("nr_throttled")?,
            seconds: field("throttled_usec")
                .map(|micros| micros / 1e6)
                .or_else(|| Some(field("throttled_time")? / 1e9))?,
        })
    }
}

/// Returns the value of a `NAME VALUE` line in a cgroup file.
pub(crate) fn cgroup_field(lines: &str, name: &str) -> Option<f64> {
    lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Returns the host's total busy CPU time in nanoseconds, and its boot time.
pub(crate) fn host_cpu_time() -> (u64, Option<Timestamp>) {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = stat.lines().next().unwrap_or_default().split_whitespace().filter_map(|word| word.parse::<u64>().ok());
    // The columns are user, nice, system, idle, iowait, irq, softirq and steal, in hundredths of a second.
    let busy: u64 = ticks.take(8).enumerate().filter(|(at, _)| !matches!(at, 3 | 4)).map(|(_, ticks)| ticks).sum();
    let booted = stat.lines().find_map(|line| Timestamp::from_second(line.strip_prefix("btime ")?.parse().ok()?).ok());
    (busy * 10_000_000, booted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_are_read_by_their_columns() {
        let row = "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16";
        let all = interfaces(&format!("Inter-| Receive\n face |bytes\n    lo: {row}\n  eth0:{row}\nveth1: {row}\n"));
        let [it] = &all[..] else { panic!("{all:?}") };
        assert_eq!((&*it.name, it.rx_bytes, it.rx_packets, it.rx_errors, it.rx_dropped), ("eth0", 1, 2, 3, 4));
        assert_eq!((it.tx_bytes, it.tx_packets, it.tx_errors, it.tx_dropped), (9, 10, 11, 12));
    }

    #[test]
    fn throttling_is_in_seconds_on_both_hierarchies() {
        let expected = Some(Throttling { periods: 9.0, throttled_periods: 4.0, seconds: 2.0 });
        assert_eq!(Throttling::parse("nr_periods 9\nnr_throttled 4\nthrottled_time 2000000000\n"), expected);
        assert_eq!(Throttling::parse("usage_usec 1\nnr_periods 9\nnr_throttled 4\nthrottled_usec 2000000\n"), expected);
        assert_eq!(Throttling::parse("nr_periods 0\nnr_throttled 0\nthrottled_usec 0\n"), None);
    }
}

//! The `kubelet` and `runtime` entries of the summary API.
//!
//! Each covers one process, because the daemons do not always have cgroups of their own.

use std::sync::LazyLock;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::CpuRate;

/// The unit of the times in `/proc/PID/stat`.
const NANOS_PER_TICK: u64 = 10_000_000;

/// The CPU usage rates of the kubelet and the runtime.
static CPU_RATES: LazyLock<[CpuRate; 2]> = LazyLock::new(Default::default);

#[derive(Debug, PartialEq)]
struct Process {
    started_after_boot: Duration,
    cpu_nanos: u64,
    minor_faults: u64,
    major_faults: u64,
    resident_bytes: u64,
    anonymous_bytes: u64,
}

impl Process {
    fn read(pid: &str) -> Option<Self> {
        let read = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        Self::parse(&read("stat")?, &read("status")?)
    }

    fn parse(stat: &str, status: &str) -> Option<Self> {
        // proc(5) numbers the fields from 1. The second is the command name, which can contain any character.
        let fields = Vec::from_iter(stat.rsplit_once(')')?.1.split_whitespace());
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let bytes = |name: &str| {
            let kibibytes = status.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"))?;
            kibibytes.trim().parse::<u64>().ok()?.checked_mul(1024)
        };
        Some(Self {
            started_after_boot: Duration::from_nanos(field(22)?.checked_mul(NANOS_PER_TICK)?),
            cpu_nanos: field(14)?.checked_add(field(15)?)?.checked_mul(NANOS_PER_TICK)?,
            minor_faults: field(10)?,
            major_faults: field(12)?,
            resident_bytes: bytes("VmRSS:")?,
            anonymous_bytes: bytes("RssAnon:")?,
        })
    }

    fn stats(&self, name: &str, booted: Option<Timestamp>, rate: &CpuRate) -> Value {
        let now = Timestamp::now();
        json!({
            "name": name,
            "startTime": booted.and_then(|booted| booted.checked_add(self.started_after_boot).ok()),
            "cpu": {
                "time": now,
                "usageCoreNanoSeconds": self.cpu_nanos,
                "usageNanoCores": rate.rate(now, self.cpu_nanos),
            },
            "memory": {
                "time": now,
                "usageBytes": self.resident_bytes,
                "workingSetBytes": self.resident_bytes,
                "rssBytes": self.anonymous_bytes,
                "pageFaults": self.minor_faults.saturating_add(self.major_faults),
                "majorPageFaults": self.major_faults,
            },
        })
    }
}

/// The kernel reports PID 0 for a process outside this PID namespace, and 1 for a socket that systemd created.
async fn listener_pid(endpoint: &str) -> Option<i32> {
    let socket = UnixStream::connect(endpoint.trim_start_matches("unix://")).await.ok()?;
    socket.peer_cred().ok()?.pid().filter(|pid| *pid > 1)
}

/// Returns the entries of the daemons whose processes can be read.
pub async fn collect(runtime_endpoint: &str, booted: Option<Timestamp>) -> Vec<Value> {
    let runtime = listener_pid(runtime_endpoint).await.and_then(|pid| Process::read(&pid.to_string()));
    let daemons = [("kubelet", Process::read("self")), ("runtime", runtime)].into_iter().zip(&*CPU_RATES);
    daemons.filter_map(|((name, process), rate)| Some(process?.stats(name, booted, rate))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_counted_from_the_end_of_the_command_name() {
        for seed in 1..50u64 {
            let n = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
            let fields = Vec::from_iter((4..=22).map(|number| (n + number).to_string())).join(" ");
            let stat = format!("7 (a{}) S {fields}", ") 1".repeat(seed as usize % 4));
            let status = format!("VmRSS:\t  {n} kB\nRssAnon:\t 2 kB\n");
            let expected = Process {
                started_after_boot: Duration::from_millis((n + 22) * 10),
                cpu_nanos: (2 * n + 29) * 10_000_000,
                minor_faults: n + 10,
                major_faults: n + 12,
                resident_bytes: n << 10,
                anonymous_bytes: 2048,
            };
            assert_eq!(Process::parse(&stat, &status), Some(expected));
            assert_eq!(Process::parse(&stat[..seed as usize], &status), None);
        }
    }
}

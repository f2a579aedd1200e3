//! Addresses and resources of the host.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

/// The host's IP addresses and resources, read once at startup.
#[derive(Debug, Clone)]
pub struct Machine {
    pub ips: Vec<IpAddr>,
    pub capacity: BTreeMap<String, Quantity>,
    /// The capacity minus the reserved resources, which is the limit of all pods together.
    pub enforced: BTreeMap<String, Quantity>,
    /// `enforced` minus the hard eviction thresholds.
    pub allocatable: BTreeMap<String, Quantity>,
    pub memory_bytes: i64,
}

/// Returns fields of `/proc/meminfo` in bytes, with 0 for one that cannot be read.
pub fn meminfo<const N: usize>(names: [&str; N]) -> [i64; N] {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    names.map(|name| {
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.strip_suffix("kB"));
        value.and_then(|kibibytes| kibibytes.trim().parse::<i64>().ok()).unwrap_or(0) * 1024
    })
}

/// Reads a numeric sysctl by its path, such as `kernel/pid_max`.
pub fn sysctl(path: &str) -> Option<i64> {
    std::fs::read_to_string(format!("/proc/sys/{path}")).ok()?.trim().parse().ok()
}

/// Returns how many processes and threads the kernel allows. `read` is [`sysctl`], except in tests.
///
/// systemd sets `pid_max` to millions, and the kernel runs out of threads long before that.
pub fn max_tasks(read: impl Fn(&str) -> Option<i64>) -> Option<i64> {
    ["kernel/pid_max", "kernel/threads-max"].into_iter().filter_map(read).min()
}

//! Allows only the sysctls that affect nothing outside the pod.

use super::Violation;
use crate::pod_security::subject::PodUnderCheck;

/// In the order in which they were added to the safe set.
const SAFE: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];

pub fn check_since_v1_0(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    check(pod, &SAFE[..5])
}

pub fn check_since_v1_27(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    check(pod, &SAFE[..6])
}

pub fn check_since_v1_29(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    check(pod, &SAFE[..10])
}

pub fn check_since_v1_32(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    check(pod, &SAFE[..12])
}

pub fn check_since_v1_37(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    check(pod, &SAFE)
}

fn check(pod: &PodUnderCheck<'_>, safe: &[&str]) -> Option<Violation> {
    let all = pod.security().into_iter().flat_map(|s| s.sysctls.iter().flatten()).map(|s| s.name.as_str());
    let forbidden: Vec<&str> = all.filter(|name| !safe.contains(name)).collect();
    (!forbidden.is_empty()).then(|| Violation { reason: "forbidden sysctls", detail: forbidden.join(", ") })
}

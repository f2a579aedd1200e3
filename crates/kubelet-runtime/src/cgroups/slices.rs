//! Cgroups as transient slices of systemd, asked for over the system bus with systemd's own tool.
//! https://www.freedesktop.org/software/systemd/man/latest/org.freedesktop.systemd1.html

use anyhow::{Context, ensure};
use podsync::resources::{self, Limits};
use tokio::process::Command;

const MANAGER: [&str; 3] =
    ["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"];
/// systemd keeps whole percents, and a pod's quota must not end up below those of its containers.
const QUOTA_STEP_USEC: u64 = 10_000;

/// `/a/pod1-2` is `/a.slice/a-pod1_2.slice`: a slice is named after all that are above it.
pub fn path(of: &str) -> String {
    let parts: Vec<String> = of.split('/').filter(|part| !part.is_empty()).map(|part| part.replace('-', "_")).collect();
    (1..=parts.len()).map(|depth| format!("/{}.slice", parts[..depth].join("-"))).collect()
}

/// The last part of the path that a slice of this name has come from.
pub fn part(name: &str) -> Option<String> {
    Some(name.strip_suffix(".slice")?.rsplit('-').next()?.replace('_', "-"))
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// What is not limited is said, too: it may have been before.
fn properties(limits: Limits, pids: Option<i64>, is_unified: bool) -> Vec<(&'static str, u64)> {
    let given = |value: i64| u64::try_from(value).ok().filter(|value| *value > 0);
    let quota = given(limits.cpu_quota).zip(given(limits.cpu_period));
    let quota =
        quota.map(|(quota, period)| (quota.saturating_mul(1_000_000) / period).next_multiple_of(QUOTA_STEP_USEC));
    let (weight, memory) = match is_unified {
        true => (("CPUWeight", given(resources::cpu_weight(limits.cpu_shares))), "MemoryMax"),
        false => (("CPUShares", given(limits.cpu_shares)), "MemoryLimit"),
    };
    let all = [
        weight,
        ("CPUQuotaPerSecUSec", quota),
        (memory, given(limits.memory_bytes)),
        ("TasksMax", pids.and_then(given)),
    ];
    let period = given(limits.cpu_period).filter(|_| limits.cpu_period != resources::CPU_PERIOD);
    let period = period.map(|period| ("CPUQuotaPeriodUSec", period));
    all.into_iter().map(|(name, value)| (name, value.unwrap_or(u64::MAX))).chain(period).collect()
}

/// Or changes its limits.
pub async fn create(path: &str, limits: Limits, pids: Option<i64>, is_unified: bool) -> anyhow::Result<()> {
    let all = properties(limits, pids, is_unified);
    let each: String = all.iter().map(|(name, value)| format!(" {name} t {value}")).collect();
    let (name, listed) = (name(path), format!("{}{each}", all.len()));
    match call(&format!("StartTransientUnit ssa(sv)a(sa(sv)) {name} replace {listed} 0")).await {
        // Its words for one that is there differ between releases, and the tool tells nothing else.
        Err(_) => call(&format!("SetUnitProperties sba(sv) {name} true {listed}")).await,
        started => started,
    }
}

/// It goes a moment later, and with it whatever still runs there.
pub async fn stop(path: &str) -> anyhow::Result<()> {
    call(&format!("StopUnit ss {} replace", name(path))).await
}

async fn call(words: &str) -> anyhow::Result<()> {
    let mut command = Command::new("busctl");
    command.args(["--quiet", "call", "--"]).args(MANAGER).args(words.split(' ')).kill_on_drop(true);
    let output = command.output().await.context("failed to run busctl")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "systemd D-Bus call failed: {}", said.trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_upstreams() {
        let pod = "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod1_2.slice";
        assert_eq!(path("/kubepods/burstable/pod1-2"), pod);
        assert_eq!((part(name(pod)).as_deref(), part("cpu.max")), (Some("pod1-2"), None));
    }

    #[test]
    fn a_quota_is_rounded_up() {
        let limits = Limits { cpu_shares: 1024, cpu_quota: 12_300, cpu_period: 100_000, memory_bytes: 0 };
        let expected =
            [("CPUShares", 1024), ("CPUQuotaPerSecUSec", 130_000), ("MemoryLimit", u64::MAX), ("TasksMax", 7)];
        assert_eq!(properties(limits, Some(7), false), expected);
    }

    #[test]
    fn a_pod_may_name_any_limit() {
        let limits = Limits { cpu_quota: 1 << 58, cpu_period: 100_000, ..Limits::default() };
        assert!(properties(limits, None, true)[1].1 > 1 << 40);
    }
}

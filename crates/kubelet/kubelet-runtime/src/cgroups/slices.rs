//! Cgroups as transient systemd slices, managed over the system D-Bus.
//! https://www.freedesktop.org/software/systemd/man/latest/org.freedesktop.systemd1.html

use std::time::Duration;

use anyhow::Context as _;
use podsync::memory_qos::CgroupValues;
use podsync::resources::{self, Limits};
use zbus::{OwnedObjectPath, Variant};

type Properties<'a> = [(&'a str, Variant<'a>)];

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Systemd {
    fn start_transient_unit(
        &self,
        name: &str,
        mode: &str,
        properties: &Properties<'_>,
        auxiliary: &[(&str, &Properties<'_>)],
    ) -> zbus::Result<OwnedObjectPath>;

    fn set_unit_properties(&self, name: &str, runtime: bool, properties: &Properties<'_>) -> zbus::Result<()>;

    fn stop_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
}

const UNIT_EXISTS: &str = "org.freedesktop.systemd1.UnitExists";
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// systemd rounds quotas to whole percents, and a pod's quota must not end up below those of its containers.
const QUOTA_STEP_USEC: u64 = 10_000;

/// Converts a cgroup path to a slice path: `/a/pod1-2` becomes `/a.slice/a-pod1_2.slice`.
pub fn slice_path(of: &str) -> String {
    let parts: Vec<String> = of.split('/').filter(|part| !part.is_empty()).map(|part| part.replace('-', "_")).collect();
    (1..=parts.len()).map(|depth| format!("/{}.slice", parts[..depth].join("-"))).collect()
}

/// Returns the last component of the cgroup path from which a slice's name was derived.
pub fn cgroup_name(name: &str) -> Option<String> {
    Some(name.strip_suffix(".slice")?.rsplit('-').next()?.replace('_', "-"))
}

fn unit_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns a slice's properties. Unlimited values are included, to clear earlier limits.
fn properties(limits: Limits, pids: Option<i64>, is_unified: bool) -> Vec<(&'static str, u64)> {
    let positive = |value: i64| u64::try_from(value).ok().filter(|value| *value > 0);
    let quota = positive(limits.cpu_quota).zip(positive(limits.cpu_period));
    let quota =
        quota.map(|(quota, period)| (quota.saturating_mul(1_000_000) / period).next_multiple_of(QUOTA_STEP_USEC));
    let (weight, memory) = match is_unified {
        true => (("CPUWeight", positive(resources::cpu_weight(limits.cpu_shares))), "MemoryMax"),
        false => (("CPUShares", positive(limits.cpu_shares)), "MemoryLimit"),
    };
    let all = [
        weight,
        ("CPUQuotaPerSecUSec", quota),
        (memory, positive(limits.memory_bytes)),
        ("TasksMax", pids.and_then(positive)),
    ];
    let period = positive(limits.cpu_period).filter(|_| limits.cpu_period != resources::CPU_PERIOD);
    let period = period.map(|period| ("CPUQuotaPeriodUSec", period));
    all.into_iter().map(|(name, value)| (name, value.unwrap_or(u64::MAX))).chain(period).collect()
}

/// Creates a slice, or updates its limits if it exists.
pub async fn create(path: &str, limits: Limits, pids: Option<i64>, is_unified: bool) -> anyhow::Result<()> {
    let all =
        Vec::from_iter(properties(limits, pids, is_unified).into_iter().map(|(key, value)| (key, Variant::new(value))));
    let (systemd, name) = (connect().await?, unit_name(path));
    let result = match systemd.start_transient_unit(name, "replace", &all, &[]).await {
        Err(zbus::Error::MethodError(error, ..)) if error.as_str() == UNIT_EXISTS => {
            systemd.set_unit_properties(name, true, &all).await
        }
        started => started.map(drop),
    };
    result.with_context(|| format!("failed to create or update systemd unit {name}"))
}

/// Sets the memory protection and throttling of a slice.
pub async fn set_memory_values(path: &str, values: CgroupValues) -> anyhow::Result<()> {
    let all = [("MemoryMin", values.min), ("MemoryLow", values.low), ("MemoryHigh", values.high.unwrap_or(u64::MAX))];
    let all = all.map(|(key, value)| (key, Variant::new(value)));
    let set = connect().await?.set_unit_properties(unit_name(path), true, &all).await;
    set.with_context(|| format!("failed to update systemd unit {}", unit_name(path)))
}

/// Queues a job that stops the slice and its processes.
pub async fn stop(path: &str) -> anyhow::Result<()> {
    let stopped = connect().await?.stop_unit(unit_name(path), "replace").await;
    stopped.map(drop).with_context(|| format!("failed to stop systemd unit {}", unit_name(path)))
}

/// Each operation has its own connection, so a restart of the bus needs no handling.
async fn connect() -> anyhow::Result<SystemdProxy<'static>> {
    let connecting = Box::pin(zbus::connection::Builder::system().method_timeout(CALL_TIMEOUT).build());
    let failed = "failed to connect to the system D-Bus";
    let bus = tokio::time::timeout(CALL_TIMEOUT, connecting).await.context(failed)?.context(failed)?;
    Ok(SystemdProxy::new(&bus).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_upstreams() {
        let pod = "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod1_2.slice";
        assert_eq!(slice_path("/kubepods/burstable/pod1-2"), pod);
        assert_eq!((cgroup_name(unit_name(pod)).as_deref(), cgroup_name("cpu.max")), (Some("pod1-2"), None));
    }

    #[test]
    fn a_quota_is_rounded_up() {
        let limits = Limits { cpu_shares: 1024, cpu_quota: 12_300, cpu_period: 100_000, memory_bytes: 0 };
        let expected =
            [("CPUShares", 1024), ("CPUQuotaPerSecUSec", 130_000), ("MemoryLimit", u64::MAX), ("TasksMax", 7)];
        assert_eq!(properties(limits, Some(7), false), expected);
    }

    #[test]
    fn extreme_limits_do_not_overflow() {
        let limits = Limits { cpu_quota: 1 << 58, cpu_period: 100_000, ..Limits::default() };
        assert!(properties(limits, None, true)[1].1 > 1 << 40);
    }
}

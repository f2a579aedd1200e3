//! Runs the operator workload for a long time, to check that memory stays flat and is freed after deletion.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use http::Method;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::api_scenarios::CRDS;
use super::crd_set::CrdSet;
use super::operator_scenarios::{self as operators, LEADERS, LEASES, SECRETS};
use crate::api::connection::ApiRequest;
use crate::control_plane::requests::{merge_patch, post};
use crate::control_plane::{ControlPlane, Daemon, Distribution, Options, SECOND, positive, rounded};
use crate::interrupts::run_until_signal;

/// These flags limit the object history, which would otherwise grow for an hour.
const FLAGS: &[(Daemon, &str)] =
    &[(Daemon::ApiServer, "--history-retention=5m"), (Daemon::ApiServer, "--event-ttl=5m")];
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The default of controller-runtime.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const STATUS_INTERVAL: Duration = Duration::from_millis(50);
const UPGRADE_INTERVAL: Duration = Duration::from_secs(2);
const CRD_INTERVAL: Duration = Duration::from_secs(10);
/// Filling and deleting may take this long, in addition to the planned times.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(3600);
const MAX_GROWTH: f64 = 0.05;
const MAX_IDLE_MEMORY_RATIO: f64 = 2.0;

/// Run the operators load for a long time, then delete it; fails if memory grows or is not returned
#[derive(Debug, Serialize, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    options: Options,
    /// Directory with YAML files of operators' CRDs, including cert-manager's Certificate
    #[arg(long, value_name = "DIR")]
    crd_dir: PathBuf,
    /// Number of CRDs, which are those of --crd-dir repeated under other groups
    #[arg(long, default_value_t = 300, value_parser = positive::<usize>())]
    crds: usize,
    /// Number of Certificates
    #[arg(long, default_value_t = 3_000, value_parser = positive::<usize>())]
    custom_resources: usize,
    /// Number of Helm release Secrets, of 100 kB each
    #[arg(long, default_value_t = 1_000, value_parser = positive::<usize>())]
    releases: usize,
    /// Duration of the load. The second and the last third are compared; each should be a whole number of compaction intervals
    #[arg(long, default_value_t = 1_800, value_parser = positive::<u64>())]
    seconds: u64,
    /// How long the new control plane is left idle before its memory is measured
    #[arg(long, default_value_t = 60, value_parser = positive::<u64>())]
    idle_seconds: u64,
    /// How long after the deletion memory is compared with that
    #[arg(long, default_value_t = 900, value_parser = positive::<u64>())]
    deleted_seconds: u64,
}

/// The daemons' total RSS and anonymous memory, in MiB.
type Sample = [f64; 2];

/// Prints samples as JSON lines, and one line for each check. Returns an error if a check fails.
pub async fn run(flags: Flags) -> Result<()> {
    let set = CrdSet::read(&flags.crd_dir)?;
    ensure!(flags.crds >= 2 * set.len(), "--crds must be at least {}, twice those in --crd-dir", 2 * set.len());
    ensure!(flags.seconds >= 3 * SAMPLE_INTERVAL.as_secs(), "--seconds must be at least {:?}", 3 * SAMPLE_INTERVAL);
    let distribution = Distribution::from_directory(&flags.options.bin)?;
    println!("{}", json!({"bench": "setup", "machine": flags.options.check_environment()?, "flags": flags}));
    let limit = TIMEOUT_MARGIN + Duration::from_secs(flags.seconds + flags.idle_seconds + flags.deleted_seconds);
    run_until_signal(Box::pin(async {
        let plane = ControlPlane::start(&distribution, &flags.options, "steady", FLAGS).await?;
        plane.supervise(limit, measure(&plane, &set, &flags)).await
    }))
    .await
}

async fn measure(plane: &ControlPlane, set: &CrdSet, flags: &Flags) -> Result<()> {
    let [_, idle] = *sample(plane, "idle", flags.idle_seconds).await?.last().unwrap_or(&[0.0; 2]);
    operators::create_crds(plane, set, flags.crds).await?;
    operators::first_writes(plane, set, flags.crds).await?;
    operators::certificates(plane, &set.certificates(flags.crds), flags.custom_resources).await?;
    plane.api.send_all(flags.releases, &|n| post(SECRETS, &operators::release_secret(n, 1, "deployed"))).await?;
    let samples = tokio::select! {
        samples = sample(plane, "load", flags.seconds) => samples?,
        failed = Box::pin(load(plane, set, flags)) => return failed,
    };
    let [growth, anonymous_growth] = growth(&samples);
    let is_level = growth <= MAX_GROWTH && anonymous_growth <= MAX_GROWTH;
    let line = json!({"bench": "memory-growth", "growth": rounded(growth), "anonymous_growth": rounded(anonymous_growth),
        "limit": MAX_GROWTH, "ok": is_level});
    println!("{line}");

    delete_all(plane).await?;
    let [_, left] = *sample(plane, "deleted", flags.deleted_seconds).await?.last().unwrap_or(&[f64::NAN; 2]);
    let is_returned = left <= MAX_IDLE_MEMORY_RATIO * idle;
    let line = json!({"bench": "memory-returned", "idle_anonymous_mib": rounded(idle), "anonymous_mib": rounded(left),
        "limit": MAX_IDLE_MEMORY_RATIO, "ok": is_returned});
    println!("{line}");
    ensure!(is_level, "memory grew under a steady load");
    ensure!(is_returned, "memory was not returned after everything was deleted");
    Ok(())
}

/// Prints and returns samples for so many seconds.
async fn sample(plane: &ControlPlane, phase: &str, seconds: u64) -> Result<Vec<Sample>> {
    let (started, mut samples) = (Instant::now(), Vec::new());
    while started.elapsed().as_secs() < seconds {
        sleep(SAMPLE_INTERVAL).await;
        let (resident, anonymous) = (plane.resident_mib()?, plane.anonymous_mib()?);
        let line = json!({"bench": "sample", "phase": phase, "at_seconds": started.elapsed().as_secs(),
            "memory_mib": resident, "anonymous_mib": anonymous});
        println!("{line}");
        samples.push([resident.values().sum(), anonymous.values().sum()]);
    }
    Ok(samples)
}

/// Compares the last third of the samples with the third before it. History expires during the first.
fn growth(samples: &[Sample]) -> [f64; 2] {
    let third = samples.len() / 3;
    let (early, late) = samples[samples.len() - 2 * third..].split_at(third);
    let total = |samples: &[Sample], kind: usize| samples.iter().map(|sample| sample[kind]).sum::<f64>();
    [0, 1].map(|kind| total(late, kind) / total(early, kind) - 1.0)
}

/// Renews Leases, patches statuses, upgrades releases and changes CRDs, each at its own rate. Returns only with an error.
async fn load(plane: &ControlPlane, set: &CrdSet, flags: &Flags) -> Result<()> {
    let lead = async |n: usize| {
        let mut lease = operators::create_lease(plane, n).await?;
        let renew = async |_| operators::renew(plane, lease.take()).await.map(|renewed| lease = renewed);
        every(RENEWAL_INTERVAL, renew).await
    };
    let certificates = set.certificates(flags.crds);
    let status = async |step: usize| {
        let n = step % flags.custom_resources;
        let path = format!("{}/web-{n}/status", certificates[n % certificates.len()].collection());
        plane.api.send(merge_patch(path, &json!({"status": {"revision": step + 2}}))).await
    };
    let upgrade = async |step: usize| {
        plane.api.send_sequentially(operators::upgrade(step % flags.releases, step / flags.releases + 1).into()).await
    };
    let change_crd = async |step: usize| {
        let crd = set.get(step % flags.crds);
        let name = crd.manifest()["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let patch = json!({"spec": {"names": {"categories": [format!("step{step}")]}}});
        plane.api.send(merge_patch(format!("{CRDS}/{name}"), &patch)).await?;
        plane.api.send(ApiRequest::get("/openapi/v3")).await
    };
    let leaders = try_join_all((0..LEADERS).map(&lead));
    let others = (every(STATUS_INTERVAL, status), every(UPGRADE_INTERVAL, upgrade), every(CRD_INTERVAL, change_crd));
    tokio::try_join!(leaders, others.0, others.1, others.2).map(drop)
}

async fn every(period: Duration, mut work: impl AsyncFnMut(usize) -> Result<()>) -> Result<()> {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for step in 0.. {
        ticks.tick().await;
        work(step).await?;
    }
    Ok(())
}

async fn delete_all(plane: &ControlPlane) -> Result<()> {
    for collection in [SECRETS, LEASES, CRDS] {
        while plane.api.count(collection).await? > 0 {
            plane.api.send(ApiRequest::json(Method::DELETE, format!("{collection}?limit=100"), "")).await?;
            sleep(SECOND).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_ignores_the_first_third() {
        let samples = [1.0, 900.0, 90.0, 110.0, 150.0, 150.0].map(|mib| [mib, 7.0]);
        assert_eq!(growth(&samples), [0.5, 0.0]);
        assert!(growth(&samples[..2])[0].is_nan());
    }
}

//! Samples memory, CPU, store size and request histograms throughout a run.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::latency::{Histograms, overlaps};
use super::report::Sample;
use super::{Phase, ScaleRun};
use crate::control_plane::{Daemon, PerDaemon, mib, rounded};
use crate::process::Usage;

/// A daemon that is down or slower than this leaves a gap in the sample.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints and records samples. Returns only with an error, such as the store reaching its quota.
pub(super) async fn run(run: &ScaleRun<'_>) -> Result<()> {
    let mut ticks = interval(Duration::from_secs(run.settings.sample_seconds));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (client, mut previous) = (run.plane.client(Daemon::ApiServer), None);
    loop {
        ticks.tick().await;
        sample(run).await?;
        if run.phase.get() != Phase::Rollouts {
            previous = None;
            continue;
        }
        let at = run.now();
        let Some(metrics) = scrape(client.metrics()).await else { continue };
        let (current, mut record) = (Histograms::parse(&metrics), run.record.borrow_mut());
        if let Some((since, before)) = &previous {
            let time = *since..run.now();
            let restarted = record.exits.iter().any(|(daemon, at)| *daemon == Daemon::ApiServer && time.contains(at));
            if !restarted && !overlaps(&record.outages, &time) {
                record.histograms.add_difference(before, &current);
            }
        }
        previous = Some((at, current));
    }
}

async fn scrape<T>(request: impl Future<Output = Result<T>>) -> Option<T> {
    timeout(SCRAPE_TIMEOUT, request).await.ok()?.ok()
}

async fn sample(run: &ScaleRun<'_>) -> Result<()> {
    // This fails while a daemon that has exited waits for its restart.
    let (Ok(usage), Ok(anonymous_mib)) = (run.plane.usage(), run.plane.anonymous_mib()) else { return Ok(()) };
    let (at, hollow_cpu, client_cpu) = (run.now(), run.plane.hollow_cpu(), Usage::of(std::process::id())?.cpu);
    let (stores, counters) = tokio::join!(scrape(run.plane.store_statuses()), scrape(run.plane.counters()));
    let stores = stores.unwrap_or_default();
    let each = |value: fn(&Usage) -> f64| PerDaemon::from_iter(usage.iter().map(|(daemon, it)| (*daemon, value(it))));
    let mut cpu_seconds = json!(each(|usage| rounded(usage.cpu.as_secs_f64())));
    cpu_seconds["hollow"] = hollow_cpu.ok().map(|cpu| rounded(cpu.as_secs_f64())).into();
    cpu_seconds["client"] = rounded(client_cpu.as_secs_f64()).into();
    let sample = Sample {
        at_seconds: rounded(at),
        memory_mib: each(|usage| mib(usage.memory_bytes)),
        peak_memory_mib: each(|usage| mib(usage.peak_memory_bytes)),
        anonymous_mib,
        cpu_seconds,
        store_mib: stores.iter().map(|status| status.db_size.unsigned_abs()).max().map(mib),
        store_in_use_mib: stores.iter().map(|status| status.db_size_in_use.unsigned_abs()).max().map(mib),
        store_full: stores.iter().flat_map(|status| &status.errors).any(|alarm| alarm.contains("NOSPACE")),
    };
    let (mut line, store_full) = (json!(sample), sample.store_full);
    line["bench"] = "sample".into();
    line["phase"] = json!(run.phase.get());
    let revisions = stores.iter().filter_map(|status| Some(status.header.as_ref()?.revision));
    line["store_revision"] = revisions.reduce(|sum, revision| sum + revision).into();
    line["filled_pods"] = run.filled_pods.get().into();
    line["hollow_memory_mib"] = run.plane.hollow_memory_bytes().ok().map(mib).into();
    let counters = counters.unwrap_or_default();
    line["dropped_events"] = json!(counters.dropped_events());
    for name in ["healthy_nodes", "open_watches"] {
        line[name] = json!(counters.0.get(name));
    }
    println!("{line}");
    run.record.borrow_mut().samples.push(sample);
    ensure!(!store_full, "the store reached its quota and raised the NOSPACE alarm");
    Ok(())
}

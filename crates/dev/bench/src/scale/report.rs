//! Turns what a run recorded into checks. A check without data fails.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use anyhow::{Result, ensure};
use serde::Serialize;
use serde_json::{Value, json};

use super::latency::{Histograms, ProbeRequest, Request, overlaps};
use crate::control_plane::{Daemon, PerDaemon, mib, rounded};

/// Events share store leases, so they can outlive their TTL by this long.
const EXPIRY_DELAY_SECONDS: f64 = 60.0;
const MAX_MEMORY_GROWTH: f64 = 0.05;

#[derive(Default, Serialize)]
pub struct Sample {
    pub at_seconds: f64,
    pub memory_mib: PerDaemon<f64>,
    pub anonymous_mib: PerDaemon<f64>,
    /// By process, including the load generators `hollow` and `client`.
    pub cpu_seconds: Value,
    /// The kernel's high-water marks, which include peaks between samples.
    #[serde(skip)]
    pub peak_memory_mib: PerDaemon<f64>,
    /// With two stores, this field and the next one are those of the larger store.
    pub store_mib: Option<f64>,
    pub store_in_use_mib: Option<f64>,
    #[serde(skip)]
    pub store_full: bool,
}

impl Sample {
    fn total_mib(&self) -> f64 {
        self.memory_mib.values().sum()
    }

    fn total_anonymous_mib(&self) -> f64 {
        self.anonymous_mib.values().sum()
    }
}

/// The recovery after one daemon was killed. Hollow nodes that share a connection report no counters.
#[derive(Serialize)]
pub struct KillRecovery {
    pub daemon: Daemon,
    pub at_seconds: f64,
    pub seconds_until_writable: f64,
    pub seconds_until_ready: f64,
    pub seconds_until_nodes_back: Option<f64>,
    pub not_ready_nodes: u64,
    pub evicted_pods: u64,
    pub dropped_events: u64,
    pub node_relists: Option<u64>,
    pub node_watch_resumes: Option<u64>,
}

/// Returns an error that names the failed checks, if there are any.
pub fn require_passed(checks: &[Value]) -> Result<()> {
    let failed = checks.iter().filter(|line| line["ok"] == false).filter_map(|line| line["bench"].as_str());
    let mut failed: Vec<_> = failed.collect();
    failed.dedup();
    ensure!(failed.is_empty(), "failed checks: {}", failed.join(", "));
    Ok(())
}

/// Times are seconds since the control plane became ready.
#[derive(Default)]
pub struct RunMeasurements {
    pub quota_bytes: u64,
    /// The period in which rollouts are started.
    pub window: Range<f64>,
    /// From each kill to the end of its recovery period.
    pub outages: Vec<Range<f64>>,
    pub kills: Vec<KillRecovery>,
    /// The UIDs of the nodes that were seen NotReady.
    pub not_ready: HashSet<String>,
    /// The Deployment and the time of each accepted rollout.
    pub rollouts: Vec<(usize, f64)>,
    /// Daemons that exited without being killed.
    pub exits: Vec<(Daemon, f64)>,
    pub samples: Vec<Sample>,
    pub requests: Vec<Request>,
    pub histograms: Histograms,
    /// Checks that were completed during the run.
    pub lines: Vec<Value>,
}

impl RunMeasurements {
    /// Starts the period of rollouts. Nodes that were NotReady during the fill have been reported with it.
    pub fn begin_rollouts(&mut self, now: f64) {
        self.window = now..f64::INFINITY;
        self.not_ready.clear();
    }

    /// Returns all checks except those of memory.
    pub fn checks(&self) -> Vec<Value> {
        let mut lines = self.histograms.checks();
        lines.extend(ProbeRequest::ALL.map(|probe| probe.check(&self.requests, &self.outages)));
        lines.extend([self.store_size_check(), self.daemon_exit_check()]);
        lines.extend_from_slice(&self.lines);
        lines
    }

    fn peak(&self, value: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        self.samples.iter().filter_map(value).reduce(f64::max).map(rounded)
    }

    fn samples_in(&self, period: Range<f64>) -> Vec<&Sample> {
        self.samples.iter().filter(|sample| period.contains(&sample.at_seconds)).collect()
    }

    /// Returns the mean RSS and anonymous memory, or NaN if the period has no samples.
    fn mean_memory(&self, period: Range<f64>) -> [f64; 2] {
        let samples = self.samples_in(period);
        [Sample::total_mib, Sample::total_anonymous_mib]
            .map(|total| samples.iter().copied().map(total).sum::<f64>() / samples.len() as f64)
    }

    /// Returns each process's mean CPU use during the rollouts. A restart resets its CPU time.
    fn mean_cpu_cores(&self) -> BTreeMap<&str, f64> {
        let (samples, mut cores) = (self.samples_in(self.window.clone()), BTreeMap::<&str, f64>::new());
        let [first, .., last] = samples[..] else { return cores };
        for pair in samples.windows(2) {
            for (name, after) in pair[1].cpu_seconds.as_object().into_iter().flatten() {
                let Some((before, after)) = pair[0].cpu_seconds[name].as_f64().zip(after.as_f64()) else { continue };
                *cores.entry(name).or_default() += if after < before { after } else { after - before };
            }
        }
        cores.into_iter().map(|(name, spent)| (name, rounded(spent / (last.at_seconds - first.at_seconds)))).collect()
    }

    /// Returns the figures by which two runs are compared.
    pub fn summary(&self) -> Value {
        let ([resident, anonymous], cores) =
            (self.mean_memory(self.window.clone()).map(rounded), self.mean_cpu_cores());
        let generator = cores.get("hollow").zip(cores.get("client")).map(|(hollow, client)| rounded(hollow + client));
        json!({"mean_mib": resident, "mean_anonymous_mib": anonymous, "peak_mib": self.peak(|it| Some(it.total_mib())),
            "cores": cores, "load_generator_cores": generator, "kills": self.kills})
    }

    pub fn memory_check(&self, limit_mib: Option<u32>) -> Value {
        let total = self.peak(|sample| Some(sample.total_mib()));
        let daemons = self.samples.first().into_iter().flat_map(|sample| sample.peak_memory_mib.keys());
        let each = daemons.map(|daemon| (*daemon, self.peak(|sample| sample.peak_memory_mib.get(daemon).copied())));
        json!({"bench": "memory", "peak_total_mib": total, "peak_mib": PerDaemon::from_iter(each),
            "peak_total_anonymous_mib": self.peak(|sample| Some(sample.total_anonymous_mib())), "limit_mib": limit_mib,
            "ok": total.is_some_and(|total| limit_mib.is_none_or(|limit| total < f64::from(limit)))})
    }

    /// Compares the first and the last quarter of the steady period. That is the last two thirds of the run, or less
    /// if Events start to expire later. By default, a quarter covers one compaction interval.
    ///
    /// A run that is too short for Events to expire is judged on its last two thirds, and says so.
    pub fn memory_growth(&self, event_ttl_seconds: f64) -> Value {
        let Range { start, end } = self.window;
        // A restarted store gives every Event its full TTL again.
        let stores = self.kills.iter().filter(|kill| kill.daemon != Daemon::ApiServer);
        let renewed = stores.map(|kill| kill.at_seconds + kill.seconds_until_writable).fold(start, f64::max);
        let expiring = renewed + event_ttl_seconds + EXPIRY_DELAY_SECONDS;
        let steady = self.outages.iter().map(|outage| outage.end).fold(expiring, f64::max);
        let (third, events_expired) = (start + (end - start) / 3.0, steady <= end - (end - start) / 6.0);
        let from = if events_expired { third.max(steady) } else { third };
        let quarter = (end - from) / 4.0;
        let (early, late) = (self.mean_memory(from..from + quarter), self.mean_memory(end - quarter..end));
        let growth = [0, 1].map(|kind| late[kind] / early[kind] - 1.0);
        if growth[0].is_nan() {
            let error = "not measured: the rollouts ended early, or --seconds is too short for --sample-seconds";
            return json!({"bench": "memory-growth", "error": error, "ok": false});
        }
        json!({"bench": "memory-growth", "events_expired": events_expired, "judged_seconds": rounded(end - from),
            "early_mib": rounded(early[0]), "late_mib": rounded(late[0]), "growth": rounded(growth[0]),
            "early_anonymous_mib": rounded(early[1]), "late_anonymous_mib": rounded(late[1]),
            "anonymous_growth": rounded(growth[1]), "limit": MAX_MEMORY_GROWTH,
            "ok": growth.iter().all(|growth| *growth <= MAX_MEMORY_GROWTH)})
    }

    fn store_size_check(&self) -> Value {
        let (in_use, quota) = (self.peak(|sample| sample.store_in_use_mib), mib(self.quota_bytes));
        let alarm = self.samples.iter().any(|sample| sample.store_full);
        json!({"bench": "store", "peak_mib": self.peak(|sample| sample.store_mib), "peak_in_use_mib": in_use,
            "quota_mib": quota, "nospace_alarm": alarm, "ok": !alarm && in_use.is_some_and(|in_use| in_use < quota)})
    }

    /// Only a leader may exit, and only during an outage, when it cannot renew its Lease.
    fn daemon_exit_check(&self) -> Value {
        let is_expected = |&(daemon, at): &(Daemon, f64)| {
            matches!(daemon, Daemon::ControllerManager | Daemon::Scheduler) && overlaps(&self.outages, &(at..at))
        };
        json!({"bench": "exits", "exits": self.exits, "ok": self.exits.iter().all(is_expected)})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(values: [u32; 6]) -> RunMeasurements {
        let sample = |(n, value): (usize, u32)| Sample {
            at_seconds: 105.0 + 10.0 * n as f64,
            memory_mib: [(Daemon::Store, value.into()), (Daemon::Scheduler, value.into())].into(),
            store_in_use_mib: Some(value.into()),
            anonymous_mib: [(Daemon::Store, value.into())].into(),
            cpu_seconds: json!({"store": value, "hollow": 2 * n, "client": n}),
            ..Sample::default()
        };
        let samples = values.into_iter().enumerate().map(sample).collect();
        RunMeasurements { quota_bytes: 2 << 30, window: 100.0..160.0, samples, ..RunMeasurements::default() }
    }

    #[test]
    fn memory_and_store_checks_fail_at_their_limits_and_without_data() {
        let ok = |record: RunMeasurements| {
            [record.memory_check(Some(3072)), record.memory_growth(300.0), record.store_size_check()]
                .map(|it| it["ok"] == true)
        };
        assert_eq!(ok(record([10, 50, 100, 100, 100, 104])), [true, true, true]);
        assert_eq!(ok(record([200, 200, 100, 102, 104, 106])), [true, false, true]);
        assert_eq!(ok(record([1536, 1, 1, 1, 1, 1])), [false, true, true]);
        assert_eq!(ok(record([2048, 1, 1, 1, 1, 1])), [false, true, false]);
        assert_eq!(ok(RunMeasurements::default()), [false; 3]);
        assert!(
            RunMeasurements::default().memory_growth(300.0)["error"]
                .as_str()
                .is_some_and(|why| why.contains("--seconds"))
        );
    }

    #[test]
    fn cpu_time_survives_a_restart() {
        let summary = record([0, 5, 7, 1, 1, 3]).summary();
        assert_eq!(summary["cores"]["store"], 0.2);
        assert_eq!(summary["load_generator_cores"], 0.3);
    }

    #[test]
    fn growth_is_judged_once_events_expire() {
        let sample = |seconds: u32| {
            let mib = PerDaemon::from([(Daemon::Store, f64::from(seconds.min(360)))]);
            Sample { at_seconds: seconds.into(), memory_mib: mib.clone(), anonymous_mib: mib, ..Sample::default() }
        };
        let record = RunMeasurements {
            window: 0.0..600.0,
            samples: (0..600).map(sample).collect(),
            ..RunMeasurements::default()
        };
        for (ttl, expired, ok) in [(300.0, true, true), (60.0, true, false), (3600.0, false, false)] {
            let line = record.memory_growth(ttl);
            assert_eq!((line["events_expired"].as_bool(), line["ok"].as_bool()), (Some(expired), Some(ok)), "{line}");
        }
    }

    #[test]
    fn only_leaders_may_exit_and_only_during_an_outage() {
        for (daemon, at, ok) in
            [(Daemon::Scheduler, 1.5, true), (Daemon::Scheduler, 3.0, false), (Daemon::Store, 1.5, false)]
        {
            let record = RunMeasurements {
                outages: vec![1.0..2.0, 4.0..5.0],
                exits: vec![(daemon, at)],
                ..RunMeasurements::default()
            };
            assert_eq!(record.daemon_exit_check()["ok"], ok);
        }
    }
}

//! Turns what a run recorded into checks. A check without data fails.

use std::ops::Range;

use serde::Serialize;
use serde_json::{Value, json};

use super::latency::{Histograms, Probe, Request, overlaps};
use crate::control_plane::{Daemon, PerDaemon, mib, rounded};

const MEMORY_LIMIT_MIB: f64 = 3.0 * 1024.0;
const MAX_MEMORY_GROWTH: f64 = 0.05;

#[derive(Default, Serialize)]
pub struct Sample {
    pub at_seconds: f64,
    pub memory_mib: PerDaemon<f64>,
    /// The kernel's high-water marks, which include peaks between samples.
    #[serde(skip)]
    pub peak_memory_mib: PerDaemon<f64>,
    pub store_mib: Option<f64>,
    pub store_in_use_mib: Option<f64>,
    #[serde(skip)]
    pub store_full: bool,
    pub dropped_events: PerDaemon<u64>,
}

impl Sample {
    fn total_mib(&self) -> f64 {
        self.memory_mib.values().sum()
    }
}

/// Times are seconds since the control plane became ready.
#[derive(Default)]
pub struct Record {
    pub quota_bytes: u64,
    /// The period in which rollouts are started.
    pub window: Range<f64>,
    /// From each kill to the end of its recovery period.
    pub outages: Vec<Range<f64>>,
    /// Daemons that exited without being killed.
    pub exits: Vec<(Daemon, f64)>,
    pub samples: Vec<Sample>,
    pub requests: Vec<Request>,
    pub histograms: Histograms,
    /// Checks that were completed during the run.
    pub lines: Vec<Value>,
}

impl Record {
    pub fn checks(&self) -> Vec<Value> {
        let mut lines = self.histograms.checks();
        lines.extend(Probe::ALL.map(|probe| probe.check(&self.requests, &self.outages)));
        lines.extend([self.memory(), self.memory_growth(), self.store(), self.exits()]);
        lines.extend_from_slice(&self.lines);
        lines
    }

    fn peak(&self, value: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        self.samples.iter().filter_map(value).reduce(f64::max).map(rounded)
    }

    fn memory(&self) -> Value {
        let total = self.peak(|sample| Some(sample.total_mib()));
        let each = Daemon::ALL.map(|daemon| (daemon, self.peak(|sample| sample.peak_memory_mib.get(&daemon).copied())));
        json!({"bench": "memory", "peak_total_mib": total, "peak_mib": PerDaemon::from(each),
            "limit_mib": MEMORY_LIMIT_MIB, "ok": total.is_some_and(|total| total < MEMORY_LIMIT_MIB)})
    }

    /// Compares the means of the third and the last sixth of the run. By default these are the first and last five of
    /// the last 20 minutes, so each covers one compaction interval.
    fn memory_growth(&self) -> Value {
        let boundary = |sixths: f64| self.window.start + (self.window.end - self.window.start) * sixths / 6.0;
        let [early, late] = [2.0, 5.0].map(|sixths| {
            let period = boundary(sixths)..boundary(sixths + 1.0);
            let samples = self.samples.iter().filter(|sample| period.contains(&sample.at_seconds));
            samples.clone().map(Sample::total_mib).sum::<f64>() / samples.count() as f64
        });
        let growth = late / early - 1.0;
        if growth.is_nan() {
            let error = "not measured: --seconds must be at least six times --sample-seconds";
            return json!({"bench": "memory-growth", "error": error, "ok": false});
        }
        json!({"bench": "memory-growth", "early_mib": rounded(early), "late_mib": rounded(late),
            "growth": rounded(growth), "limit": MAX_MEMORY_GROWTH, "ok": growth <= MAX_MEMORY_GROWTH})
    }

    fn store(&self) -> Value {
        let (in_use, quota) = (self.peak(|sample| sample.store_in_use_mib), mib(self.quota_bytes));
        let alarm = self.samples.iter().any(|sample| sample.store_full);
        json!({"bench": "store", "peak_mib": self.peak(|sample| sample.store_mib), "peak_in_use_mib": in_use,
            "quota_mib": quota, "nospace_alarm": alarm, "ok": !alarm && in_use.is_some_and(|in_use| in_use < quota)})
    }

    /// Only a leader may exit, and only during an outage, when it cannot renew its Lease.
    fn exits(&self) -> Value {
        let is_expected = |&(daemon, at): &(Daemon, f64)| {
            matches!(daemon, Daemon::ControllerManager | Daemon::Scheduler) && overlaps(&self.outages, &(at..at))
        };
        json!({"bench": "exits", "exits": self.exits, "ok": self.exits.iter().all(is_expected)})
    }

    /// Sums each daemon's dropped Events across restarts, which reset its counter.
    pub fn dropped_events(&self) -> PerDaemon<u64> {
        let (mut totals, mut last) = (PerDaemon::new(), PerDaemon::new());
        for (&daemon, &count) in self.samples.iter().flat_map(|sample| &sample.dropped_events) {
            let before = last.insert(daemon, count).unwrap_or(0);
            *totals.entry(daemon).or_default() += count.checked_sub(before).unwrap_or(count);
        }
        totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(values: [u32; 6]) -> Record {
        let sample = |(n, value): (usize, u32)| Sample {
            at_seconds: 105.0 + 10.0 * n as f64,
            memory_mib: [(Daemon::Store, value.into()), (Daemon::Scheduler, value.into())].into(),
            store_in_use_mib: Some(value.into()),
            dropped_events: [(Daemon::Scheduler, value.into())].into(),
            ..Sample::default()
        };
        let samples = values.into_iter().enumerate().map(sample).collect();
        Record { quota_bytes: 2 << 30, window: 100.0..160.0, samples, ..Record::default() }
    }

    #[test]
    fn memory_and_store_checks_fail_at_their_limits_and_without_data() {
        let ok = |record: Record| [record.memory(), record.memory_growth(), record.store()].map(|it| it["ok"] == true);
        assert_eq!(ok(record([10, 50, 100, 100, 100, 104])), [true, true, true]);
        assert_eq!(ok(record([200, 200, 100, 102, 104, 106])), [true, false, true]);
        assert_eq!(ok(record([1536, 1, 1, 1, 1, 1])), [false, true, true]);
        assert_eq!(ok(record([2048, 1, 1, 1, 1, 1])), [false, true, false]);
        assert_eq!(ok(Record::default()), [false; 3]);
        assert!(Record::default().memory_growth()["error"].as_str().is_some_and(|why| why.contains("--seconds")));
    }

    #[test]
    fn dropped_events_survive_a_restart() {
        assert_eq!(record([0, 5, 7, 1, 1, 3]).dropped_events(), [(Daemon::Scheduler, 10)].into());
    }

    #[test]
    fn only_leaders_may_exit_and_only_during_an_outage() {
        for (daemon, at, ok) in
            [(Daemon::Scheduler, 1.5, true), (Daemon::Scheduler, 3.0, false), (Daemon::Store, 1.5, false)]
        {
            let record = Record { outages: vec![1.0..2.0, 4.0..5.0], exits: vec![(daemon, at)], ..Record::default() };
            assert_eq!(record.exits()["ok"], ok);
        }
    }
}

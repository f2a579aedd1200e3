//! The history's metrics.

use apiserver_model::metrics::{Counters, family};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

pub struct Metrics {
    changes: Counters<1>,
    evicted: Counter,
    size: Gauge,
}

impl Metrics {
    pub fn register(metrics: &daemon::metrics::Metrics) -> Self {
        metrics.register(|registry| {
            let (evicted, size) = (Counter::default(), Gauge::default());
            let help = "Number of history segments deleted early because of the size limit";
            registry.register("apiserver_history_evicted_segments", help, evicted.clone());
            let help = "Size of the object history when this server last wrote to it";
            registry.register("apiserver_history_size_bytes", help, size.clone());
            let help = "Number of object changes that this server recorded or dropped";
            Self { changes: family(registry, "apiserver_history_changes", help, ["result"]), evicted, size }
        })
    }

    pub fn count_changes(&self, result: &'static str, count: usize) {
        self.changes.of([result.into()]).inc_by(count as u64);
    }

    pub fn record_storage(&self, bytes: usize, evicted: usize) {
        self.size.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.evicted.inc_by(evicted as u64);
    }
}

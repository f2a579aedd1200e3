//! Counters of the daemons and the hollow nodes, by name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub struct Counters(pub BTreeMap<String, u64>);

impl Counters {
    /// Returns zero for a counter that is not exported.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    pub fn merge(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            *self.0.entry(name.clone()).or_default() += count;
        }
    }

    pub fn since(&self, before: &Self) -> Self {
        Self(self.0.iter().map(|(name, count)| (name.clone(), count.saturating_sub(before.get(name)))).collect())
    }

    /// Returns the dropped Events of each recorder that counts them, which upstream's daemons do not.
    pub fn dropped_events(&self) -> BTreeMap<&'static str, u64> {
        let recorders = [
            ("controller_manager", "kube-controller-manager/events_dropped"),
            ("scheduler", "kube-scheduler/events_dropped"),
            ("nodes", "events_dropped"),
        ];
        recorders.into_iter().filter_map(|(recorder, name)| Some((recorder, *self.0.get(name)?))).collect()
    }

    pub fn evicted_pods(&self) -> u64 {
        self.get("kube-controller-manager/evicted_pods")
    }
}

/// The last counters of each process by PID. Processes that have exited remain, so that a restart loses no counts.
#[derive(Default)]
pub struct CountersByProcess(pub BTreeMap<u32, Counters>);

impl CountersByProcess {
    pub fn total(&self) -> Counters {
        let mut total = Counters::default();
        self.0.values().for_each(|counters| total.merge(counters));
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_events_survive_a_restart() {
        let dropped = |count| Counters([("kube-scheduler/events_dropped".to_owned(), count)].into());
        let mut all = CountersByProcess::default();
        all.0.extend([(1, 5), (1, 7), (2, 1), (2, 3)].map(|(pid, count)| (pid, dropped(count))));
        assert_eq!(all.total().dropped_events(), [("scheduler", 10)].into());
        assert_eq!(all.total().since(&dropped(4)).dropped_events(), [("scheduler", 6)].into());
    }
}

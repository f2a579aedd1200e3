//! Parses a kubelet's resource metrics into a sample, and computes the usage between two samples.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

/// The cumulative CPU seconds and the current memory of a node or container.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct UsageReading {
    pub cpu_seconds: f64,
    pub memory_bytes: f64,
    /// When the CPU time was measured, which is before the scrape if the kubelet caches it. `None` if it is missing.
    pub at: Option<Timestamp>,
    /// The container's start time, which reveals a restart.
    pub start_seconds: Option<f64>,
}

/// The usage during the `seconds` before `at`.
#[derive(Clone, Debug, PartialEq)]
pub struct Usage {
    pub at: Timestamp,
    pub seconds: f64,
    pub usage_json: Value,
}

/// The namespace, pod name and container name.
pub type ContainerKey = (String, String, String);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sample {
    pub at: Timestamp,
    pub node: UsageReading,
    pub containers: BTreeMap<ContainerKey, UsageReading>,
}

impl Sample {
    /// Parses `/metrics/resource`, and ignores other metrics.
    pub fn parse(text: &str, at: Timestamp) -> Self {
        let mut sample = Self { at, ..Self::default() };
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (series, value) = match line.split_once('}') {
                Some((series, value)) => (series, value),
                None => line.split_once(' ').unwrap_or_default(),
            };
            let mut words = value.split_whitespace();
            let Some(value) = words.next().and_then(|text| text.parse::<f64>().ok()) else { continue };
            let stamp = words.next().and_then(|text| Timestamp::from_millisecond(text.parse().ok()?).ok());
            let count = |used: &mut UsageReading| (used.cpu_seconds, used.at) = (value, stamp.or(Some(at)));
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            match name {
                "node_cpu_usage_seconds_total" => count(&mut sample.node),
                "node_memory_working_set_bytes" => sample.node.memory_bytes = value,
                "container_cpu_usage_seconds_total" => count(sample.container_reading(labels)),
                "container_memory_working_set_bytes" => sample.container_reading(labels).memory_bytes = value,
                "container_start_time_seconds" => sample.container_reading(labels).start_seconds = Some(value),
                _ => {}
            }
        }
        sample
    }

    /// Returns the baseline for `next`. That is this sample, except that the `earlier` one is used for values which the
    /// kubelet has not measured again.
    pub fn baseline(&self, earlier: &Self, next: &Self) -> Self {
        let mut baseline = self.clone();
        if next.node.at == self.node.at {
            baseline.node = earlier.node;
        }
        for (key, used) in &mut baseline.containers {
            if next.containers.get(key).is_some_and(|next| next.at == used.at) {
                *used = earlier.containers.get(key).copied().unwrap_or(*used);
            }
        }
        baseline
    }

    fn container_reading(&mut self, labels: &str) -> &mut UsageReading {
        // None of these names can hold a quote or a comma.
        let label = |name: &str| {
            let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"').to_owned()).unwrap_or_default()
        };
        self.containers.entry((label("namespace"), label("pod"), label("container"))).or_default()
    }
}

/// Returns the usage in the API's units, nanocores and KiB, or `None` if the container restarted in between.
pub fn usage(before: UsageReading, now: UsageReading) -> Option<Usage> {
    let at = now.at?;
    let seconds = at.duration_since(before.at?).as_secs_f64();
    let cpu = (now.cpu_seconds - before.cpu_seconds) / seconds;
    let fits = seconds > 0.0 && cpu.is_finite() && cpu >= 0.0 && before.start_seconds == now.start_seconds;
    #[allow(clippy::cast_possible_truncation)]
    let whole = |number: f64| number.round() as i64;
    let (cpu, memory) = (format!("{}n", whole(cpu * 1e9)), format!("{}Ki", whole(now.memory_bytes / 1024.0)));
    fits.then(|| Usage { at, seconds, usage_json: json!({"cpu": cpu, "memory": memory}) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_kubelets_write() {
        let text = "# HELP node_cpu_usage_seconds_total x\n\
            node_cpu_usage_seconds_total 12.5 1700000000000\n\
            node_memory_working_set_bytes 2048\n\
            container_cpu_usage_seconds_total{container=\"c\",namespace=\"ns\",pod=\"p\"} 1.5\n\
            container_memory_working_set_bytes{container=\"c\",namespace=\"ns\",pod=\"p\"} 1.048576e+06 17\n\
            scrape_error 0\n";
        let sample = Sample::parse(text, Timestamp::UNIX_EPOCH);
        let at = Timestamp::from_second(1_700_000_000).ok();
        assert_eq!(sample.node, UsageReading { cpu_seconds: 12.5, memory_bytes: 2048.0, at, start_seconds: None });
        let container = ("ns".to_owned(), "p".to_owned(), "c".to_owned());
        let used =
            UsageReading { cpu_seconds: 1.5, memory_bytes: 1_048_576.0, at: Some(sample.at), start_seconds: None };
        assert_eq!(sample.containers, BTreeMap::from([(container, used)]));
    }

    #[test]
    fn usage_between_two_readings() {
        let at = |cpu_seconds: f64, second: i64| UsageReading {
            cpu_seconds,
            memory_bytes: 4096.0,
            at: Timestamp::from_second(second).ok(),
            start_seconds: None,
        };
        let used = usage(at(1.0, 0), at(1.5, 10)).expect("it ran");
        assert_eq!(used.usage_json, json!({"cpu": "50000000n", "memory": "4Ki"}));
        assert_eq!(usage(at(2.0, 0), at(1.0, 10)), None, "it was started anew");
        assert_eq!(usage(at(1.0, 0), UsageReading { start_seconds: Some(5.0), ..at(2.0, 10) }), None, "so was this");
        assert_eq!(usage(at(1.0, 0), at(1.0, 0)), None);
    }

    #[test]
    fn an_unchanged_measurement_keeps_its_window() {
        let [first, second, third] = [1, 2, 3].map(|n| {
            let text = format!("node_cpu_usage_seconds_total {n} {n}\ncontainer_cpu_usage_seconds_total {n} {n}");
            Sample::parse(&text, Timestamp::UNIX_EPOCH)
        });
        assert_eq!(second.baseline(&first, &second), first);
        assert_eq!(second.baseline(&first, &third), second);
    }
}

//! The process's metrics registry and its text form. Names are upstream's; a counter is registered without its
//! `_total`, which the encoder adds.

use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit};
use nix::unistd::{SysconfVar, sysconf};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::build_info;

/// The content type of a metrics page as a daemon builds it, before [`crate::exposition::negotiate`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The metrics registry. Clones share it.
#[derive(Clone, Debug)]
pub struct Metrics(Arc<Mutex<Registry>>);

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Process));
        let build = Family::<_, Gauge>::default();
        let version = crate::emulation::reported();
        let (minor, git_version) = (version.minor().to_string(), version.git_version());
        build.get_or_create(&[("major", "1".to_owned()), ("minor", minor), ("git_version", git_version)]).set(1);
        registry.register("kubernetes_build_info", "Always 1, with version information in the labels", build);
        let build = Family::<_, Gauge>::default();
        let commit = build_info::commit().unwrap_or("dev");
        build.get_or_create(&[("release", build_info::RELEASE), ("commit", commit)]).set(1);
        registry.register("coxswain_build_info", "Always 1, with the Coxswain release and commit in the labels", build);
        Self(Arc::new(Mutex::new(registry)))
    }
}

impl Metrics {
    pub fn register<T>(&self, f: impl FnOnce(&mut Registry) -> T) -> T {
        f(&mut self.0.lock())
    }

    pub fn encode(&self) -> String {
        let mut out = String::new();
        text::encode(&mut out, &self.0.lock()).expect("writing to a string cannot fail");
        out
    }
}

/// The results of health checks, for `/metrics/slis` (KEP-3466).
#[derive(Default)]
pub(crate) struct SliMetrics {
    last: Family<[(&'static str, String); 2], Gauge>,
    all: Family<[(&'static str, String); 3], Counter>,
}

impl SliMetrics {
    /// `endpoint` is `livez`, `readyz` or `healthz`.
    pub fn record(&self, check: &str, endpoint: &str, is_healthy: bool) {
        let (name, endpoint) = (("name", check.to_owned()), ("type", endpoint.to_owned()));
        self.last.get_or_create(&[name.clone(), endpoint.clone()]).set(is_healthy.into());
        let status = ("status", if is_healthy { "success" } else { "error" }.to_owned());
        self.all.get_or_create(&[name, status, endpoint]).inc();
    }

    pub fn encode(&self) -> String {
        let mut registry = Registry::default();
        registry.register("kubernetes_healthcheck", "Result of the last health check: 1 if passed", self.last.clone());
        registry.register("kubernetes_healthchecks", "Number of health checks run", self.all.clone());
        Metrics(Arc::new(Mutex::new(registry))).encode()
    }
}

/// `process_*` as every Prometheus client library exports them.
#[derive(Debug)]
struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let open_files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count) as u64;
        let max_files = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
        for (name, help, value) in [
            ("process_resident_memory_bytes", "Resident memory size in bytes.", resident_bytes()),
            ("process_open_fds", "Number of open file descriptors.", open_files),
            ("process_max_fds", "Maximum number of open file descriptors.", max_files),
        ] {
            let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        let Some(ProcessTimes { cpu_seconds, started_seconds }) = process_times() else { return Ok(()) };
        let cpu = ConstCounter::new(cpu_seconds);
        let help = "Total user and system CPU time spent in seconds.";
        cpu.encode(encoder.encode_descriptor("process_cpu_seconds", help, None, cpu.metric_type())?)?;
        let gauge = ConstGauge::new(started_seconds);
        let help = "Start time of the process since unix epoch in seconds.";
        gauge.encode(encoder.encode_descriptor("process_start_time_seconds", help, None, gauge.metric_type())?)
    }
}

struct ProcessTimes {
    cpu_seconds: f64,
    started_seconds: f64,
}

/// Returns `None` if `/proc` cannot be read.
fn process_times() -> Option<ProcessTimes> {
    let hertz = sysconf(SysconfVar::CLK_TCK).ok()?? as f64;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The program name in parentheses can contain any character. The state after it is the third field.
    let (_, fields) = stat.rsplit_once(") ")?;
    let ticks = |field: usize| fields.split(' ').nth(field - 3)?.parse::<f64>().ok();
    let system = std::fs::read_to_string("/proc/stat").ok()?;
    let booted: f64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
    Some(ProcessTimes { cpu_seconds: (ticks(14)? + ticks(15)?) / hertz, started_seconds: booted + ticks(22)? / hertz })
}

/// The second field of statm counts pages, whose size varies on arm64.
fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let page_bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().and_then(|bytes| u64::try_from(bytes).ok());
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0) * page_bytes.unwrap_or(0)
}

/// Escapes a label value for a page that is written by hand. The registry's encoder escapes values itself.
pub fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_are_there() {
        let text = Metrics::default().encode();
        let line = text.lines().find(|l| l.starts_with("process_resident_memory_bytes ")).expect("exported");
        let bytes: u64 = line.rsplit(' ').next().and_then(|n| n.parse().ok()).expect("a number");
        assert!(bytes > 100_000, "{line}");
        let ProcessTimes { started_seconds, .. } = process_times().expect("/proc is there");
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs_f64();
        assert!((now - 3_600.0..now + 1.0).contains(&started_seconds), "{started_seconds} at {now}");
        assert!(text.contains("process_cpu_seconds_total "), "{text}");
    }

    #[test]
    fn the_metric_of_an_unpackaged_program_names_only_the_release() {
        let text = Metrics::default().encode();
        let release = build_info::RELEASE;
        assert!(text.contains(&format!("coxswain_build_info{{release=\"{release}\",commit=\"dev\"}} 1\n")), "{text}");
    }
}

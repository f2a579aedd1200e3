//! Prints each step on the terminal, with its duration and any failure.

use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::cluster::Cluster;
use crate::unit;

/// Prints one line per step, and records the elapsed time.
#[derive(Debug)]
pub(crate) struct Steps {
    started: Instant,
    done: usize,
    total: usize,
    plain: bool,
}

/// Lets a running step print lines and record warnings. Text is escaped, because it may come from a container.
pub(crate) struct Progress {
    bar: ProgressBar,
    warnings: Mutex<Vec<String>>,
}

impl Progress {
    pub fn report(&self, line: &str) {
        self.bar.suspend(|| eprintln!("            {}", inspect::escape(line)));
    }

    /// Prints a warning, and makes the step end with WARN instead of ok.
    pub fn warn(&self, warning: String) {
        self.bar.suspend(|| eprintln!("warning: {}", inspect::escape(&warning)));
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).push(warning);
    }
}

impl Steps {
    pub fn new(total: usize) -> Self {
        let plain = !std::io::IsTerminal::is_terminal(&std::io::stderr());
        Self { started: Instant::now(), done: 0, total, plain }
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Runs one step. `units` are the daemons whose logs are shown if it fails.
    pub fn step<T>(
        &mut self,
        name: &str,
        cluster: &Cluster,
        units: &[String],
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.step_with_progress(name, cluster, units, |_| work()).map(|(value, _)| value)
    }

    /// Like [`Self::step`], and also returns the step's warnings.
    pub(crate) fn step_with_progress<T>(
        &mut self,
        name: &str,
        cluster: &Cluster,
        units: &[String],
        work: impl FnOnce(&Progress) -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, Vec<String>)> {
        self.done += 1;
        let bar = ProgressBar::new_spinner();
        let prefix = format!("[{:>2}/{}]", self.done, self.total);
        if let Ok(style) = ProgressStyle::with_template("{prefix} {spinner} {msg} {elapsed}") {
            bar.set_style(style);
        }
        bar.set_prefix(prefix.clone());
        bar.set_message(name.to_owned());
        if !self.plain {
            bar.enable_steady_tick(Duration::from_millis(80));
        }
        let started = Instant::now();
        let progress = Progress { bar: bar.clone(), warnings: Mutex::default() };
        let work = || work(&progress);
        let result = if self.plain { with_heartbeat(&format!("{prefix} ...  {name:<44}"), work) } else { work() };
        bar.finish_and_clear();
        let seconds = started.elapsed().as_secs_f64();
        match result {
            Ok(value) => {
                let warnings = progress.warnings.into_inner().unwrap_or_else(PoisonError::into_inner);
                let outcome = if warnings.is_empty() { "ok" } else { "WARN" };
                eprintln!("{prefix} {outcome:<4} {name:<44} {seconds:>6.2} s");
                Ok((value, warnings))
            }
            Err(source) => {
                eprintln!("{prefix} FAIL {name:<44} {seconds:>6.2} s");
                if crate::interrupt::fail_if_interrupted().is_ok() {
                    show_logs(cluster, &suspect_units(cluster, units));
                }
                Err(source.context(format!("failed to {name}")))
            }
        }
    }
}

/// Prints the elapsed time at intervals while `work` runs, for output that is not a terminal.
fn with_heartbeat<T>(line: &str, work: impl FnOnce() -> T) -> T {
    const INTERVAL: Duration = Duration::from_secs(10);
    std::thread::scope(|scope| {
        let (started, (_working, done)) = (Instant::now(), mpsc::channel::<()>());
        scope.spawn(move || {
            while done.recv_timeout(INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                eprintln!("{line} {:>6} s", started.elapsed().as_secs());
            }
        });
        work()
    })
}

/// Chooses the logs to show: the step's crashed daemons, or else any crashed daemon, or else all of the step's.
fn suspect_units(cluster: &Cluster, units: &[String]) -> Vec<String> {
    let crashed = unit::crashed_units(cluster);
    let own = Vec::from_iter(units.iter().filter(|unit| crashed.contains(unit)).cloned());
    [own, crashed].into_iter().find(|found| !found.is_empty()).unwrap_or_else(|| units.to_vec())
}

fn show_logs(cluster: &Cluster, units: &[String]) {
    for unit in units {
        let tail = unit::log_tail(cluster, unit);
        if !tail.is_empty() {
            eprintln!("\n--- {} (last lines)\n{tail}", cluster.log(unit).display());
        }
    }
    eprintln!();
}

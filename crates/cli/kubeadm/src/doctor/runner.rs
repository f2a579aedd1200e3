//! Runs checks in parallel, so that an outage costs one timeout and not one for each check.

use std::io::Write;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::finding::{Finding, Status};

/// A named test, with the fix for those of its findings that have none.
pub struct Check {
    name: &'static str,
    fix: &'static str,
    run: Box<dyn FnOnce() -> Vec<Finding> + Send>,
}

impl Check {
    /// `run` gets a thread of its own, which is abandoned if it exceeds the time limit.
    pub fn new(name: &'static str, fix: &'static str, run: impl FnOnce() -> Vec<Finding> + Send + 'static) -> Self {
        Self { name, fix, run: Box::new(run) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputFilter {
    All,
    /// Failures and warnings.
    Problems,
}

/// Prints the findings in the order of `checks`, and fails with the names of those that failed. The failures of an
/// ignored check are warnings.
pub fn run(
    checks: Vec<Check>,
    limit: Duration,
    show: OutputFilter,
    is_ignored: impl Fn(&str) -> bool,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let running = Vec::from_iter(checks.into_iter().map(|Check { name, fix, run }| {
        let (sender, receiver) = mpsc::sync_channel(1);
        std::thread::spawn(move || sender.send(run()));
        (name, fix, receiver)
    }));
    let mut failed = Vec::new();
    for (name, fix, receiver) in running {
        let findings = receiver.recv_timeout(limit.saturating_sub(started.elapsed())).unwrap_or_else(|error| {
            vec![Finding::fail(match error {
                RecvTimeoutError::Timeout => format!("did not finish within {} s", limit.as_secs()),
                RecvTimeoutError::Disconnected => "ended with an internal error".to_owned(),
            })]
        });
        for mut finding in findings {
            match finding.status {
                Status::Fail if is_ignored(name) => finding.status = Status::Warn,
                Status::Fail if failed.last() != Some(&name) => failed.push(name),
                _ => {}
            }
            if show == OutputFilter::All || finding.is_problem() {
                // A closed pipe must not end the process while probe pods exist.
                let _ = out.write_all(finding.render(name, fix).as_bytes());
            }
        }
    }
    anyhow::ensure!(failed.is_empty(), "checks failed: {}", failed.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    fn report(checks: Vec<Check>, limit: Duration, show: OutputFilter) -> (Vec<String>, Option<String>) {
        let mut out = Vec::new();
        let error = run(checks, limit, show, |name| name == "Ignored", &mut out).err();
        let lines = String::from_utf8_lossy(&out).into_owned();
        let lines = lines.lines().filter(|line| !line.starts_with(' '));
        let lines = lines.map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        (lines.collect(), error.map(|error| error.to_string()))
    }

    fn check(name: &'static str, findings: &[Finding]) -> Check {
        let findings = findings.to_vec();
        Check::new(name, "", move || findings)
    }

    #[test]
    fn only_failures_that_are_not_ignored_fail_the_run() {
        let checks = || {
            vec![
                check("A", &[Finding::ok("1"), Finding::skip("2"), Finding::warn("3")]),
                check("Ignored", &[Finding::fail("4")]),
            ]
        };
        let all = ["ok A 1", "skip A 2", "warn A 3", "warn Ignored 4"].map(String::from);
        assert_eq!(report(checks(), LONG, OutputFilter::All), (all.to_vec(), None));
        assert_eq!(report(checks(), LONG, OutputFilter::Problems), (all[2..].to_vec(), None));
        let twice = vec![check("B", &[Finding::fail("1"), Finding::fail("2")]), check("C", &[Finding::fail("3")])];
        assert_eq!(report(twice, LONG, OutputFilter::All).1.as_deref(), Some("checks failed: B, C"));
    }

    #[test]
    fn checks_run_at_the_same_time() {
        let barrier = Arc::new(Barrier::new(2));
        let meet = |name| {
            let barrier = barrier.clone();
            Check::new(name, "", move || {
                barrier.wait();
                vec![Finding::ok("met")]
            })
        };
        assert_eq!(report(vec![meet("A"), meet("B")], LONG, OutputFilter::All).0, ["ok A met", "ok B met"]);
    }

    #[test]
    fn a_check_that_hangs_or_panics_fails() {
        let hung = Check::new("Hung", "", || {
            loop {
                std::thread::park()
            }
        });
        assert_eq!(report(vec![hung], Duration::ZERO, OutputFilter::All).0, ["FAIL Hung did not finish within 0 s"]);
        let broken = Check::new("Broken", "", || panic!("expected by this test"));
        assert_eq!(report(vec![broken], LONG, OutputFilter::All).0, ["FAIL Broken ended with an internal error"]);
    }
}

//! The state machine of one probe of one container, and its timing.

use std::time::Duration;

use k8s_openapi::api::core::v1::Probe;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    Startup,
    Readiness,
    Liveness,
}

impl Kind {
    /// Returns the name that events and metrics use.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Startup => "Startup",
            Kind::Readiness => "Readiness",
            Kind::Liveness => "Liveness",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Outcome {
    Success,
    Failure,
}

/// The probe results of one container instance. Each is `None` until a threshold is first reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ProbeResults {
    pub startup: Option<Outcome>,
    pub readiness: Option<Outcome>,
    pub liveness: Option<Outcome>,
}

impl ProbeResults {
    pub fn set(&mut self, kind: Kind, outcome: Outcome) {
        match kind {
            Kind::Startup => self.startup = Some(outcome),
            Kind::Readiness => self.readiness = Some(outcome),
            Kind::Liveness => self.liveness = Some(outcome),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub initial_delay: Duration,
    pub period: Duration,
    pub timeout: Duration,
    pub success_threshold: u32,
    pub failure_threshold: u32,
}

impl Timing {
    /// Returns the container age from which a failure may kill it: the first multiple of the period after the initial
    /// delay. Upstream's probe ticker starts just before the container, and users have tuned their thresholds to that.
    pub fn first_period_after_delay(&self) -> Duration {
        Duration::from_secs((self.initial_delay.as_secs() / self.period.as_secs() + 1) * self.period.as_secs())
    }

    pub fn of(probe: &Probe) -> Timing {
        let number = |value: Option<i32>, default: u32| {
            value.and_then(|v| u32::try_from(v).ok()).filter(|v| *v > 0).unwrap_or(default)
        };
        let seconds = |value: u32| Duration::from_secs(u64::from(value));
        Timing {
            initial_delay: seconds(number(probe.initial_delay_seconds, 0)),
            period: seconds(number(probe.period_seconds, 10)),
            timeout: seconds(number(probe.timeout_seconds, 1)),
            success_threshold: number(probe.success_threshold, 1),
            failure_threshold: number(probe.failure_threshold, 3),
        }
    }
}

/// The pauses between the extra probes of a new container, which end with its first success.
///
/// A pause is a fifth of the time waited so far, so a container is Ready at most that much later than it could be.
pub fn extra_probe_pauses() -> impl Iterator<Item = Duration> {
    const MIN_PAUSE: Duration = Duration::from_millis(200);
    const MAX_EXTRA_PROBES: usize = 25;
    (0..MAX_EXTRA_PROBES).scan(Duration::ZERO, |waited, _| {
        let pause = MIN_PAUSE.max(*waited / 5);
        *waited += pause;
        Some(pause)
    })
}

#[derive(Debug)]
pub struct ProbeState {
    kind: Kind,
    timing: Timing,
    last: Option<Outcome>,
    consecutive: u32,
    result: Option<Outcome>,
    /// Set once a liveness or startup probe has failed. The instance will be killed, so it is not probed again.
    is_stopped: bool,
}

impl ProbeState {
    pub fn new(kind: Kind, timing: Timing) -> ProbeState {
        ProbeState { kind, timing, last: None, consecutive: 0, result: None, is_stopped: false }
    }

    /// Returns whether this instance will never be probed again. `started` means that its startup probe has succeeded.
    pub fn is_finished(&self, started: bool) -> bool {
        self.is_stopped || (self.kind == Kind::Startup && started)
    }

    /// Records the outcome of one probe. Returns the new result if it changed.
    pub fn record(&mut self, outcome: Outcome) -> Option<Outcome> {
        self.consecutive = if self.last == Some(outcome) { self.consecutive + 1 } else { 1 };
        self.last = Some(outcome);
        let threshold = match outcome {
            Outcome::Success => self.timing.success_threshold,
            Outcome::Failure => self.timing.failure_threshold,
        };
        if self.consecutive < threshold {
            return None;
        }
        if outcome == Outcome::Failure && self.kind != Kind::Readiness {
            self.is_stopped = true;
        }
        (self.result.replace(outcome) != Some(outcome)).then_some(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(kind: Kind, success: i32, failure: i32) -> ProbeState {
        let probe = Probe {
            success_threshold: Some(success),
            failure_threshold: Some(failure),
            initial_delay_seconds: Some(5),
            ..Probe::default()
        };
        ProbeState::new(kind, Timing::of(&probe))
    }

    #[test]
    fn thresholds() {
        let check = |kind: Kind, (success, failure): (i32, i32), outcomes: &str, expected: &str| {
            let mut machine = machine(kind, success, failure);
            let seen: String = outcomes
                .chars()
                .map(|c| if c == '+' { Outcome::Success } else { Outcome::Failure })
                .map(|outcome| match machine.record(outcome) {
                    Some(Outcome::Success) => '+',
                    Some(Outcome::Failure) => '-',
                    None => '.',
                })
                .collect();
            assert_eq!(seen, expected, "{kind:?} {outcomes}");
        };
        check(Kind::Readiness, (1, 3), "+---+", "+..-+");
        check(Kind::Readiness, (2, 1), "-+++-", "-.+.-");
        check(Kind::Liveness, (1, 3), "--+---", "..+..-");
        check(Kind::Startup, (1, 2), "-+", ".+");
    }

    #[test]
    fn a_startup_probe_ends_with_its_first_result() {
        let mut startup = machine(Kind::Startup, 1, 1);
        assert!(!startup.is_finished(false) && startup.is_finished(true));
        startup.record(Outcome::Failure);
        assert!(startup.is_finished(false));
    }

    #[test]
    fn extra_probes_are_few_and_early() {
        let pauses = Vec::from_iter(extra_probe_pauses());
        assert_eq!((pauses.len(), pauses.iter().sum::<Duration>().as_secs()), (25, 38));
        assert!(pauses[..9].iter().sum::<Duration>().as_secs() == 2 && pauses[9] < Duration::from_millis(500));
    }

    #[test]
    fn defaults() {
        let timing = Timing::of(&Probe::default());
        assert_eq!((timing.period.as_secs(), timing.timeout.as_secs()), (10, 1));
        assert_eq!((timing.success_threshold, timing.failure_threshold), (1, 3));
    }
}

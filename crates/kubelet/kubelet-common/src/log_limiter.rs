//! Limits log lines per subject, so that one failing pod neither floods the log nor hides the others.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Each subject is logged at most once in this period.
const INTERVAL: Duration = Duration::from_secs(60);
const MAX_SUBJECTS: usize = 1024;

#[derive(Debug)]
struct SubjectLogState {
    logged_at: Instant,
    skipped: u64,
}

#[derive(Debug, Default)]
pub(crate) struct LogLimiter(HashMap<String, SubjectLogState>);

impl LogLimiter {
    /// Returns the number of lines skipped since the subject was last logged, or `None` to skip this one too.
    pub fn admit(&mut self, subject: String, now: Instant) -> Option<u64> {
        let is_recent = |entry: &SubjectLogState| now < entry.logged_at + INTERVAL;
        if let Some(entry) = self.0.get_mut(&subject).filter(|entry| is_recent(entry)) {
            entry.skipped += 1;
            return None;
        }
        let skipped = self.0.remove(&subject).map_or(0, |entry| entry.skipped);
        if self.0.len() >= MAX_SUBJECTS {
            self.0.retain(|_, entry| is_recent(entry));
        }
        // A full table tracks no new subject, but the daemon's rate limit per log statement still applies.
        if self.0.len() < MAX_SUBJECTS {
            self.0.insert(subject, SubjectLogState { logged_at: now, skipped: 0 });
        }
        Some(skipped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_counted_and_do_not_hide_other_subjects() {
        let (mut limiter, start) = (LogLimiter::default(), Instant::now());
        let lines = [("a", 0), ("a", 1), ("b", 2), ("a", 59), ("a", 60), ("a", 120)];
        let admitted = lines.map(|(subject, at)| limiter.admit(subject.into(), start + Duration::from_secs(at)));
        assert_eq!(admitted, [Some(0), None, Some(0), None, Some(2), Some(0)]);
    }

    #[test]
    fn memory_is_bounded() {
        let (mut limiter, start) = (LogLimiter::default(), Instant::now());
        assert!((0..MAX_SUBJECTS + 9).all(|subject| limiter.admit(subject.to_string(), start).is_some()));
        assert_eq!(limiter.0.len(), MAX_SUBJECTS);
        limiter.admit("later".into(), start + INTERVAL);
        assert_eq!(limiter.0.len(), 1);
    }
}

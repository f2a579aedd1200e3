//! Limits the rate of each log statement, so that one repeated message cannot fill the journal.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::LogFormat;

/// Lines that one statement can log at once.
const BURST: u32 = 500;
/// After a burst, one line is logged per interval.
const INTERVAL: Duration = Duration::from_secs(1);

struct Bucket {
    full_at: Instant,
    suppressed: u64,
}

impl Bucket {
    /// Returns the number of lines suppressed since the last one, or `None` to suppress this one too.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let full_at = self.full_at.max(now) + INTERVAL;
        if full_at > now + INTERVAL * BURST {
            self.suppressed += 1;
            return None;
        }
        self.full_at = full_at;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Wraps a formatter. Nothing is suppressed while debug logging is on.
pub(crate) struct Limited<F> {
    inner: F,
    format: LogFormat,
    buckets: Mutex<HashMap<Identifier, Bucket>>,
}

impl<F> Limited<F> {
    pub(crate) fn new(inner: F, format: LogFormat) -> Self {
        Self { inner, format, buckets: Mutex::default() }
    }

    fn admit(&self, statement: Identifier) -> Option<u64> {
        if LevelFilter::current() > LevelFilter::INFO {
            return Some(0);
        }
        let now = Instant::now();
        self.buckets.lock().entry(statement).or_insert(Bucket { full_at: now, suppressed: 0 }).admit(now)
    }
}

impl<S, N, F> FormatEvent<S, N> for Limited<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> std::fmt::Result {
        match self.admit(event.metadata().callsite()) {
            None => Ok(()),
            Some(0) => self.inner.format_event(context, out, event),
            Some(suppressed) => {
                let mut line = String::new();
                self.inner.format_event(context, Writer::new(&mut line), event)?;
                out.write_str(&with_suppressed_count(line.trim_end(), self.format, suppressed))
            }
        }
    }
}

fn with_suppressed_count(line: &str, format: LogFormat, suppressed: u64) -> String {
    match (format, line.strip_suffix('}')) {
        (LogFormat::Json, Some(open)) => format!("{open},\"suppressed\":{suppressed}}}\n"),
        _ => format!("{line} suppressed={suppressed}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_cut_to_a_burst_and_the_next_line_has_the_count() {
        let start = Instant::now();
        let mut bucket = Bucket { full_at: start, suppressed: 0 };
        assert_eq!((0..10_000).filter_map(|_| bucket.admit(start)).count(), 500);
        assert_eq!(bucket.admit(start + INTERVAL), Some(9_500));
        assert_eq!(bucket.admit(start + INTERVAL), None);
        assert_eq!((0..10_000).filter_map(|_| bucket.admit(start + INTERVAL * 9_000)).count(), 500);
    }

    #[test]
    fn the_count_keeps_the_format_of_the_line() {
        assert_eq!(with_suppressed_count(r#"{"a":{}}"#, LogFormat::Json, 3), "{\"a\":{},\"suppressed\":3}\n");
        assert_eq!(with_suppressed_count("a={}", LogFormat::Text, 3), "a={} suppressed=3\n");
    }
}

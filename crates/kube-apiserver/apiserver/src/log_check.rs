//! The `log` health check, which fails while writing to the log is blocked.

use std::io::Write as _;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use daemon::health::Health;
use parking_lot::Mutex;

/// How long a flush may take, and the minimum time between two flushes.
const INTERVAL: Duration = Duration::from_secs(60);

/// Adds the check. It does nothing between health requests.
pub fn register(health: &Health) {
    let probe = Mutex::new(Probe::default());
    // A blocked writer holds the lock of stderr, so the flush waits for it.
    health.add_liveness_check("log", move || probe.lock().check(Instant::now(), || drop(std::io::stderr().flush())));
}

/// The latest flush and its start time.
#[derive(Default)]
struct Probe(Option<(Instant, JoinHandle<()>)>);

impl Probe {
    fn check(&mut self, now: Instant, flush: impl FnOnce() + Send + 'static) -> Result<(), String> {
        match &self.0 {
            Some((started, _)) if now.duration_since(*started) < INTERVAL => {}
            Some((_, flush)) if !flush.is_finished() => return Err("logging blocked".to_owned()),
            _ => self.0 = thread::Builder::new().spawn(flush).ok().map(|flush| (now, flush)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fails_only_while_a_flush_is_overdue() {
        let (mut probe, now) = (Probe::default(), Instant::now());
        let (unblock, blocked) = std::sync::mpsc::channel::<()>();
        assert_eq!(probe.check(now, move || _ = blocked.recv()), Ok(()));
        assert_eq!(probe.check(now + INTERVAL / 2, || ()), Ok(()));
        assert_eq!(probe.check(now + INTERVAL, || ()), Err("logging blocked".to_owned()));
        drop(unblock);
        while probe.check(now + INTERVAL, || ()).is_err() {
            assert!(now.elapsed() < INTERVAL, "the check did not recover");
            thread::yield_now();
        }
    }
}

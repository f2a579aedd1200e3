//! The wall clock and the randomness that pod workers use. Test builds make both deterministic for the simulation.

use jiff::Timestamp;

/// Returns the current time.
pub fn now() -> Timestamp {
    #[cfg(test)]
    if let Some(now) = simulated::now() {
        return now;
    }
    Timestamp::now()
}

/// Returns a factor between 0 and 1 that spreads periodic work.
pub fn jitter() -> f64 {
    if cfg!(test) { 0.5 } else { rand::random() }
}

/// Polls branches in a fixed order, because Tokio's random order cannot be seeded with its stable API.
#[cfg(test)]
macro_rules! select {
    ($($branches:tt)*) => { tokio::select! { biased; $($branches)* } };
}
#[cfg(test)]
pub(crate) use select;
#[cfg(not(test))]
pub(crate) use tokio::select;

/// A wall clock for the current thread that follows Tokio's paused clock, across runtimes.
#[cfg(test)]
pub mod simulated {
    use std::cell::Cell;

    use jiff::{SignedDuration, Timestamp};
    use tokio::time::Instant;

    thread_local! {
        static STOPPED_AT: Cell<Option<Timestamp>> = const { Cell::new(None) };
        static RESUMED: Cell<Option<Instant>> = const { Cell::new(None) };
        /// How far the wall clock is from the true time.
        pub static ERROR: Cell<SignedDuration> = const { Cell::new(SignedDuration::ZERO) };
    }

    pub(super) fn now() -> Option<Timestamp> {
        STOPPED_AT.get().map(|_| true_time() + ERROR.get())
    }

    pub fn true_time() -> Timestamp {
        STOPPED_AT.get().expect("a simulation") + RESUMED.get().map(|since| since.elapsed()).unwrap_or_default()
    }

    /// Sets the clock and stops it.
    pub fn stop_at(time: Timestamp) {
        STOPPED_AT.set(Some(time));
        RESUMED.set(None);
    }

    /// Lets the clock advance with the current Tokio runtime.
    pub fn resume() {
        RESUMED.set(Some(Instant::now()));
    }
}

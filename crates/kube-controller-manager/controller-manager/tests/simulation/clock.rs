//! The simulated wall clock. It stands still while tasks are runnable, and then jumps to the next timer.

use std::cell::Cell;

use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

thread_local! {
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
    /// How far the clock is from the true time.
    static ERROR: Cell<SignedDuration> = const { Cell::new(SignedDuration::ZERO) };
}

/// Starts the clock. Every simulation starts at the same time of day.
pub fn start() {
    START.set(Some(Instant::now()));
}

pub fn now() -> Timestamp {
    let start = START.get().expect("a world has begun on this thread");
    let since = SignedDuration::try_from(start.elapsed()).expect("less than an age");
    Timestamp::constant(1_767_225_600, 0) + since + ERROR.get()
}

pub fn set_error(hours: i64) {
    ERROR.set(SignedDuration::from_hours(hours));
}

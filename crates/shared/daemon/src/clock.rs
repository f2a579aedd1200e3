//! Keeps waits right when the wall clock is set, for example by NTP after a boot with a wrong time.

use std::sync::LazyLock;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

/// Smaller corrections are too small to matter to any wait.
const MIN_STEP: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A clock that starts at a time of day, and then follows the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct SteadyClock {
    start: Timestamp,
    started: Instant,
}

impl SteadyClock {
    pub fn starting_at(start: Timestamp) -> Self {
        Self { start, started: Instant::now() }
    }

    pub fn now(&self) -> Timestamp {
        self.start + self.started.elapsed()
    }

    /// Whether the wall clock, which shows `wall`, has been set since the start. A suspended host looks the same.
    pub fn has_stepped(&self, wall: Timestamp) -> bool {
        wall.duration_since(self.now()).unsigned_abs() > MIN_STEP
    }

    /// Completes within a few seconds after `wall` has been set.
    pub async fn stepped(self, wall: fn() -> Timestamp) {
        while !self.has_stepped(wall()) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns a time that never steps. Compare it only with other results of this function.
pub fn steady_now() -> Timestamp {
    static CLOCK: LazyLock<SteadyClock> = LazyLock::new(|| SteadyClock::starting_at(Timestamp::now()));
    CLOCK.now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_large_difference_from_the_elapsed_time_is_a_step() {
        let at = |seconds| Timestamp::UNIX_EPOCH + Duration::from_secs(seconds);
        let clock = SteadyClock::starting_at(at(1000));
        tokio::time::sleep(Duration::from_secs(500)).await;
        assert_eq!([1000, 1495, 1505, 9000].map(|wall| clock.has_stepped(at(wall))), [true, false, false, true]);
    }
}

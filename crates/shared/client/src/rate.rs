//! A token bucket: `clientConnection.qps` and `burst`.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

#[derive(Debug, clap::Args)]
#[group(id = "rate")]
pub struct Args {
    /// Maximum API write requests per second, for the scheduler or for each controller. Unlimited if unset
    #[arg(long)]
    kube_api_qps: Option<f64>,
    /// Maximum burst of API write requests when --kube-api-qps is set. Defaults to --kube-api-qps
    #[arg(long)]
    kube_api_burst: Option<usize>,
}

impl Args {
    pub fn rate(&self) -> Option<RateLimiter> {
        let qps = self.kube_api_qps.filter(|qps| *qps > 0.0)?;
        Some(RateLimiter::new(qps, self.kube_api_burst.unwrap_or(qps.ceil() as usize)))
    }
}

/// A rate limiter that admits one request every `1/qps` seconds, with bursts of up to `burst` requests.
#[derive(Debug)]
pub struct RateLimiter {
    interval: Duration,
    burst_credit: Duration,
    next: Mutex<Instant>,
}

impl RateLimiter {
    pub fn new(qps: f64, burst: usize) -> Self {
        let interval = Duration::from_secs_f64((1.0 / qps).min(86_400.0));
        let burst_credit = interval.saturating_mul(u32::try_from(burst.saturating_sub(1)).unwrap_or(u32::MAX));
        let next = Instant::now().checked_sub(burst_credit).unwrap_or_else(Instant::now);
        RateLimiter { interval, burst_credit, next: Mutex::new(next) }
    }

    /// Waits until the next request is allowed.
    pub async fn acquire(&self) {
        let at = {
            let mut next = self.next.lock();
            let earliest = Instant::now().checked_sub(self.burst_credit).unwrap_or(*next);
            let at = (*next).max(earliest);
            *next = at + self.interval;
            at
        };
        sleep_until(at).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_then_the_rate() {
        tokio::time::advance(Duration::from_secs(60)).await;
        let rate = RateLimiter::new(10.0, 5);
        let start = Instant::now();
        let mut times = Vec::new();
        for _ in 0..8 {
            rate.acquire().await;
            times.push(start.elapsed().as_millis() / 100);
        }
        assert_eq!(times, [0, 0, 0, 0, 0, 1, 2, 3]);
    }
}

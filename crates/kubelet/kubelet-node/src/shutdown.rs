//! Graceful node shutdown: holds a logind inhibitor lock, and terminates pods by priority before releasing it.

mod logind;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use kubelet_common::dependencies;
use kubelet_common::deps::{HasNode, HasSettings, HasShutdown};
use kubelet_config::settings::Settings;
use kubelet_devices::dra;
use kubelet_pods::manager::Pods;
use kubelet_volumes::csi;
use podsync::pod as spec;
use podsync::shutdown::{self, Period};

dependencies! {
    /// Dependencies of graceful node shutdown.
    pub trait ShutdownDeps: HasNode + HasSettings + HasShutdown {}
}

const MIN_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(30);
/// The time for the pods' final statuses to reach the API server.
const STATUS_REPORT_TIME: Duration = Duration::from_secs(1);
const DELAY_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles shutdowns until it is dropped. On a host without logind, it warns once and keeps retrying.
pub async fn run(deps: Arc<dyn ShutdownDeps>, pods: Arc<Pods>) {
    let (mut last_error, mut delay) = (String::new(), MIN_RETRY);
    loop {
        let Err(error) = Box::pin(watch_shutdown_signals(&*deps, &pods)).await;
        let error = format!("{error:#}");
        if error != last_error {
            tracing::warn!(error, "graceful node shutdown is unavailable; it needs D-Bus and systemd-logind");
            (last_error, delay) = (error, MIN_RETRY);
        }
        tokio::time::sleep(delay).await;
        delay = MAX_RETRY.min(2 * delay);
    }
}

/// Follows logind's shutdown signals until the connection fails.
async fn watch_shutdown_signals(deps: &dyn ShutdownDeps, pods: &Pods) -> anyhow::Result<Infallible> {
    let logind = logind::connect().await?;
    let mut signals = logind.receive_prepare_for_shutdown().await.context("failed to watch logind")?;
    // A shutdown may have begun or been cancelled while the kubelet was not connected.
    let mut is_shutting_down = logind.preparing_for_shutdown().await.unwrap_or(false);
    let mut lock = None;
    loop {
        if deps.is_shutting_down().swap(is_shutting_down, Ordering::Relaxed) != is_shutting_down {
            deps.node().request_status_sync();
        }
        if is_shutting_down {
            let delay = tokio::time::timeout(DELAY_QUERY_TIMEOUT, Box::pin(logind::delay_seconds(&logind))).await;
            let periods = fit_to_delay(&deps.settings().shutdown, delay.ok().and_then(Result::ok).unwrap_or(u64::MAX));
            terminate_pods(deps.settings(), &periods, pods).await;
            lock = None;
        } else if lock.is_none() {
            lock = Some(logind::take_inhibitor_lock(&logind).await?);
            let seconds = deps.settings().shutdown.iter().map(|it| u64::from(it.shutdown_grace_period_seconds)).sum();
            if let Err(error) = logind::raise_inhibit_delay(&logind, seconds).await {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "logind will not wait for the whole shutdown grace period, so pods will get less time"
                );
            }
        }
        is_shutting_down = *signals.next().await.context("lost connection to the system D-Bus")?.args()?.start();
    }
}

/// Shortens the periods to end before logind stops waiting, after `delay` seconds.
///
/// Higher priorities get their time first, but each leaves half of the remaining time to lower ones that need it.
fn fit_to_delay(periods: &[Period], delay: u64) -> Vec<Period> {
    let mut fitted = periods.to_vec();
    let mut wanted: u64 = periods.iter().map(|period| u64::from(period.shutdown_grace_period_seconds)).sum();
    if wanted <= delay {
        return fitted;
    }
    let mut left = delay.saturating_sub(STATUS_REPORT_TIME.as_secs());
    for period in fitted.iter_mut().rev() {
        let seconds = &mut period.shutdown_grace_period_seconds;
        wanted -= u64::from(*seconds);
        *seconds = (*seconds).min(u32::try_from(left - wanted.min(left / 2)).unwrap_or(u32::MAX));
        left -= u64::from(*seconds);
    }
    fitted
}

/// Terminates the pods of each period in turn. Static pods are in the last, because they may proxy the API server.
async fn terminate_pods(settings: &Settings, periods: &[Period], pods: &Pods) {
    for (index, period) in periods.iter().enumerate() {
        let (seconds, mut due) = (period.shutdown_grace_period_seconds, pods.active_except(""));
        due.retain(|pod| {
            index == if spec::is_static(pod) { periods.len() - 1 } else { shutdown::period_index(periods, pod) }
        });
        tracing::info!(pods = due.len(), priority = period.priority, seconds, "terminating pods for node shutdown");
        let entries: Vec<_> =
            due.iter().filter_map(|pod| Some((pods.get(spec::uid(pod))?, spec::grace_period(pod)))).collect();
        entries
            .iter()
            .for_each(|(entry, own)| entry.evict(shutdown::termination_reason(), i64::from(seconds).min(*own)));
        let ended = async {
            // The period also waits for volumes and claims to be released, because their drivers' pods may be
            // terminated next.
            let has_resources = |uid| csi::has_checkpoints(settings, uid) || dra::has_checkpoints(settings, uid);
            while entries.iter().any(|(entry, _)| entry.view().runtime.any_running() || has_resources(&entry.uid)) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_secs(seconds.into()), ended).await;
    }
    tokio::time::sleep(STATUS_REPORT_TIME).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_pods_stop_before_logind_gives_up() {
        for (configured, delay, expected) in [
            (&[45, 15][..], 60, &[45, 15][..]),
            (&[45, 15], 30, &[14, 15]),
            (&[45, 15], 5, &[2, 2]),
            (&[45, 15], 0, &[0, 0]),
            (&[2, 60], 30, &[2, 27]),
            (&[60, 0], 30, &[29, 0]),
            (&[60, 60, 10], 31, &[10, 10, 10]),
        ] {
            let period = |seconds: &u32| Period { priority: 0, shutdown_grace_period_seconds: *seconds };
            let periods = |all: &[u32]| Vec::from_iter(all.iter().map(period));
            assert_eq!(fit_to_delay(&periods(configured), delay), periods(expected), "{configured:?} in {delay} s");
        }
    }
}

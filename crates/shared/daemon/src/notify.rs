//! Readiness for systemd's `Type=notify`; without a notify socket these do nothing.

use sd_notify::NotifyState;

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "failed to send notification to systemd");
    }
}

/// Reports that the daemon is ready. With `WatchdogSec=`, also starts a task that pings the watchdog.
pub fn ready() {
    send(&[NotifyState::Ready]);
    if let (Some(limit), Ok(runtime)) = (sd_notify::watchdog_enabled(), tokio::runtime::Handle::try_current()) {
        runtime.spawn(async move {
            loop {
                send(&[NotifyState::Watchdog]);
                tokio::time::sleep(limit / 3).await;
            }
        });
    }
}

/// Reports that the daemon is shutting down.
pub fn stopping() {
    send(&[NotifyState::Stopping]);
}

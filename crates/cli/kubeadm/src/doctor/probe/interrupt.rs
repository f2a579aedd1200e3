//! Delays the exit on a signal until the probe pods are deleted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use host_setup::system::RUNTIME;
use tokio::signal::unix::{SignalKind, signal};

static POD_CLEANUP_LOCK: Mutex<()> = Mutex::new(());
static EXIT_REQUESTED: AtomicBool = AtomicBool::new(false);

/// While the guard exists, SIGINT, SIGTERM and SIGHUP only set [`is_exit_requested`]. Afterwards they end the process.
pub fn defer_exit() -> std::io::Result<MutexGuard<'static, ()>> {
    let guard = POD_CLEANUP_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let _within = RUNTIME.enter();
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let mut signals = signal(kind)?;
        std::thread::spawn(move || {
            RUNTIME.block_on(signals.recv());
            EXIT_REQUESTED.store(true, Ordering::Relaxed);
            let _deleted = POD_CLEANUP_LOCK.lock();
            std::process::exit(128 + kind.as_raw_value());
        });
    }
    Ok(guard)
}

pub fn is_exit_requested() -> bool {
    EXIT_REQUESTED.load(Ordering::Relaxed)
}

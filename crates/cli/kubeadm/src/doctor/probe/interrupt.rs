//! Delays the exit on a signal until the probe pods are deleted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use host_setup::system::RUNTIME;
use tokio::signal::unix::{SignalKind, signal};

static PODS_EXIST: Mutex<()> = Mutex::new(());
static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// While the guard exists, SIGINT, SIGTERM and SIGHUP only set [`is_exit_requested`]. Afterwards they end the process.
pub fn defer() -> std::io::Result<MutexGuard<'static, ()>> {
    let guard = PODS_EXIST.lock().unwrap_or_else(PoisonError::into_inner);
    let _within = RUNTIME.enter();
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let mut signals = signal(kind)?;
        std::thread::spawn(move || {
            RUNTIME.block_on(signals.recv());
            IS_REQUESTED.store(true, Ordering::Relaxed);
            let _deleted = PODS_EXIST.lock();
            std::process::exit(128 + kind.as_raw_value());
        });
    }
    Ok(guard)
}

pub fn is_requested() -> bool {
    IS_REQUESTED.load(Ordering::Relaxed)
}

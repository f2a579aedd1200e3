//! Turns the first SIGINT or SIGTERM into an error, so that a command can undo its work. A second one kills it.

use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

static INTERRUPTED: AtomicBool = AtomicBool::new(false);
static HANDLERS_INSTALLED: AtomicBool = AtomicBool::new(false);

extern "C" fn handle(_: nix::libc::c_int) {
    INTERRUPTED.store(true, Ordering::Relaxed);
}

#[allow(unsafe_code)]
fn install_handler(signal: Signal, action: &SigAction) -> Option<(Signal, SigAction)> {
    // SAFETY: the action is either `handle`, which only stores to an atomic, or the action that it replaced.
    Some((signal, unsafe { sigaction(signal, action) }.ok()?))
}

/// Runs `work`, during which a signal makes [`fail_if_interrupted`] fail. Calls can be nested.
pub fn with_signal_handlers<T>(work: impl FnOnce() -> T) -> T {
    if HANDLERS_INSTALLED.swap(true, Ordering::Relaxed) {
        return work();
    }
    let action =
        SigAction::new(SigHandler::Handler(handle), SaFlags::SA_RESTART | SaFlags::SA_RESETHAND, SigSet::empty());
    let previous = [Signal::SIGINT, Signal::SIGTERM].map(|signal| install_handler(signal, &action));
    let result = work();
    for (signal, action) in previous.into_iter().flatten() {
        install_handler(signal, &action);
    }
    INTERRUPTED.store(false, Ordering::Relaxed);
    HANDLERS_INSTALLED.store(false, Ordering::Relaxed);
    result
}

pub fn fail_if_interrupted() -> anyhow::Result<()> {
    anyhow::ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted");
    Ok(())
}

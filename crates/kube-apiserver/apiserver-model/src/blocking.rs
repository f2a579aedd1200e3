//! Runs work of unbounded duration, such as user-written expressions, without stalling other requests.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work` on this thread, after handing the thread's other tasks to another worker.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

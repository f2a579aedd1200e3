//! Runs blocking file system work for pod workers.

use std::cell::Cell;

use tokio::task::JoinHandle;

thread_local! {
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

/// Like [`tokio::task::spawn_blocking`], unless this thread has called [`use_simulated_threads`].
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if IS_SIMULATED.get() { tokio::spawn(async move { work() }) } else { tokio::task::spawn_blocking(work) }
}

/// Makes this thread run blocking work as ordinary tasks. With a thread pool, the kernel's scheduler would decide the
/// order of tasks, and a simulation could not replay a seed.
pub fn use_simulated_threads() {
    IS_SIMULATED.set(true);
}

#[cfg(test)]
mod tests {
    use std::thread;

    #[tokio::test]
    async fn only_a_simulation_blocks_its_own_thread() {
        let thread_id = || thread::current().id();
        assert_ne!(super::spawn(thread_id).await.expect("no panic"), thread_id());
        super::use_simulated_threads();
        assert_eq!(super::spawn(thread_id).await.expect("no panic"), thread_id());
    }
}

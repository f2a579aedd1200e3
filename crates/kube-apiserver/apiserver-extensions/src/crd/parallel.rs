//! Spreads the work on many CRDs over the CPUs, because the server is not ready before it has decoded all of them.

use std::num::NonZero;

use apiserver_model::blocking;
use parking_lot::Mutex;
use schema::cel::STACK_BYTES;

/// Fewer items are not worth a thread.
const MIN_ITEMS_PER_THREAD: usize = 8;
const MAX_THREADS: usize = 8;

/// Returns the results in the order of the items.
pub(super) fn map<T: Send, R: Send>(items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let useful = MAX_THREADS.min(items.len() / MIN_ITEMS_PER_THREAD);
    if useful < 2 {
        return items.into_iter().map(work).collect();
    }
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(useful);
    let (queue, results) = (Mutex::new(items.into_iter().enumerate()), Mutex::new(Vec::new()));
    let drain = || {
        for (index, item) in std::iter::from_fn(|| queue.lock().next()) {
            let result = work(item);
            results.lock().push((index, result));
        }
    };
    blocking::run_blocking(|| {
        std::thread::scope(|scope| {
            for _ in 1..threads {
                // This thread does the work of one that cannot be started.
                let _ = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, drain);
            }
            drain();
        });
    });
    let mut results = results.into_inner();
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn results_keep_their_order() {
        for count in [0, 3, 1000] {
            assert!(super::map((0..count).collect(), |item| item * 2).into_iter().eq((0..count).map(|item| item * 2)));
        }
    }
}

//! Runs each seed in its own process, forked after the shared data has been initialized. No state leaks between seeds,
//! and a panic or hang is attributed to its seed.

use std::io::{PipeReader, PipeWriter, Read as _, Write as _};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Once, OnceLock};
use std::thread;
use std::time::Duration;

use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, Pid, alarm, fork};
use parking_lot::Mutex;

use crate::world::Counters;

/// The time limit per seed. It allows for competition with other tests for CPU.
const LONGEST: Duration = Duration::from_secs(600);

/// A child's first panic, even in a task whose panic the daemons survive.
static PANIC: OnceLock<String> = OnceLock::new();

/// The result of one seed.
pub type Outcome = Result<Counters, String>;

/// Runs the seeds, one per CPU at a time. The error is the first seed that failed.
pub fn run_all(
    seeds: Range<u64>,
    run: impl Fn(u64) -> Outcome + Copy + Send + Sync + 'static,
) -> Result<Counters, (u64, String)> {
    // No thread may be initializing shared data during a fork.
    crate::verbs::prepare();
    record_child_panics();
    let next = AtomicU64::new(seeds.start);
    let failed: Mutex<Option<(u64, String)>> = Mutex::new(None);
    let all = Mutex::new(Counters::new());
    let work = || {
        while failed.lock().is_none() {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            match run_one(seed, run) {
                Ok(counters) => counters.into_iter().for_each(|(what, n)| *all.lock().entry(what).or_default() += n),
                Err(what) => drop(failed.lock().get_or_insert((seed, what))),
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    failed.into_inner().map_or(Ok(all.into_inner()), Err)
}

/// Sets the panic hook in the parent. A child cannot, because a panicking test may have held the hook's lock during the
/// fork.
fn record_child_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let (parent, tell) = (std::process::id(), std::panic::take_hook());
        std::panic::set_hook(Box::new(move |panic| {
            if std::process::id() == parent { tell(panic) } else { drop(PANIC.set(panic.to_string())) }
        }));
    });
}

fn run_one(seed: u64, run: impl Fn(u64) -> Outcome + Send + 'static) -> Outcome {
    let (child, mut reader) = start(seed, run);
    let mut text = String::new();
    reader.read_to_string(&mut text).expect("the child has closed its end");
    waitpid(child, None).expect("the child is there");
    serde_json::from_str(&text).unwrap_or_else(|_| Err("ended without a word, or hung".to_owned()))
}

fn start(seed: u64, run: impl Fn(u64) -> Outcome + Send + 'static) -> (Pid, PipeReader) {
    /// Keeps a child from inheriting the write end of another child's pipe.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();
    let (reader, tell) = std::io::pipe().expect("a pipe");
    // SAFETY: the threads of this process wait for children or for their turn, so nothing is locked that the child needs.
    match unsafe { fork() }.expect("a process") {
        ForkResult::Parent { child } => (child, reader),
        ForkResult::Child => {
            drop(reader);
            run_child(seed, run, tell)
        }
    }
}

fn run_child(seed: u64, run: impl Fn(u64) -> Outcome + Send + 'static, mut tell: PipeWriter) -> ! {
    alarm::set(LONGEST.as_secs().try_into().expect("minutes"));
    crate::os_random::seed(seed);
    // A new thread does not inherit the parent's thread-local random state.
    let outcome = thread::spawn(move || run(seed)).join();
    let outcome = PANIC.get().cloned().map_or_else(|| outcome.expect("nothing has panicked"), Err);
    let text = serde_json::to_string(&outcome).expect("plain data");
    let written = tell.write_all(text.as_bytes());
    std::process::exit(i32::from(written.is_err()));
}

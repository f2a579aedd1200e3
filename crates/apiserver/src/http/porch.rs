//! What anybody can make the server do is kept apart from its users' requests: handshakes have threads of their own, and who
//! fails to authenticate is told so in turn.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// Between two refusals to one address. Whoever waits for an answer asks no faster, and fills the audit log no faster.
const PACE: Duration = Duration::from_millis(1);
/// After this a refusal is sent out of turn.
const LONGEST: Duration = Duration::from_secs(10);
/// Addresses share so many queues, by chance.
const QUEUES: usize = 64;

pub struct Porch {
    /// Taken when this is dropped.
    threads: Option<Runtime>,
    turns: [Mutex<()>; QUEUES],
    chance: RandomState,
}

impl Porch {
    pub fn new() -> std::io::Result<Self> {
        let half = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
        let threads = Builder::new_multi_thread().worker_threads(half).thread_name("handshakes").build()?;
        Ok(Self {
            threads: Some(threads),
            turns: std::array::from_fn(|_| Mutex::default()),
            chance: RandomState::new(),
        })
    }

    /// The work ends when nobody waits for it any more. Its sockets and timers must have been made outside.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
        AbortOnDropHandle::new(self.threads.as_ref()?.spawn(work)).await.ok()
    }

    pub async fn before_refusing(&self, address: IpAddr) {
        let turn = &self.turns[self.chance.hash_one(address) as usize % QUEUES];
        if let Ok(_turn) = tokio::time::timeout(LONGEST, turn.lock()).await {
            tokio::time::sleep(PACE).await;
        }
    }
}

impl Drop for Porch {
    fn drop(&mut self) {
        self.threads.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_take_turns_but_not_for_ever() {
        let porch = Porch::new().expect("a thread");
        for (count, takes) in [(100, 100 * PACE), (20_000, LONGEST)] {
            let begun = Instant::now();
            futures::future::join_all((0..count).map(|_| porch.before_refusing([10, 0, 0, 1].into()))).await;
            assert!((takes..=2 * takes).contains(&begun.elapsed()), "{:?}", begun.elapsed());
        }
    }
}

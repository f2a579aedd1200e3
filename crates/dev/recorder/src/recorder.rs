//! Sends requests and records their outcomes.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ::history::{Operation, Outcome, Request};
use etcd_client::{Client, Error};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::wire::execute;

/// Ticks are microseconds.
pub const TICKS_PER_SECOND: u64 = 1_000_000;
/// The gRPC codes that guarantee that a request was not applied: invalid argument, not found, failed precondition and
/// out of range.
const NOT_APPLIED_CODES: [i32; 4] = [3, 5, 9, 11];

#[derive(Debug)]
pub struct Recorder {
    begun: Instant,
    /// How long to wait for a response.
    max_wait: Duration,
    operations: Mutex<Vec<Operation>>,
    answered: AtomicUsize,
    pub progress: Notify,
}

impl Recorder {
    pub fn new(max_wait: Duration) -> Recorder {
        Recorder {
            begun: Instant::now(),
            max_wait,
            operations: Mutex::new(Vec::new()),
            answered: AtomicUsize::new(0),
            progress: Notify::new(),
        }
    }

    pub fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_micros()).expect("a short test")
    }

    pub fn answered_count(&self) -> usize {
        self.answered.load(Ordering::Relaxed)
    }

    pub fn take_operations(&self) -> Vec<Operation> {
        std::mem::take(&mut *self.operations.lock().expect("no writer panics"))
    }

    /// Sends a request, and returns its recorded outcome.
    pub async fn run(&self, number: u32, client: &mut Client, request: Request) -> Outcome {
        let call = self.now();
        let outcome = match timeout(self.max_wait, execute(client, &request)).await {
            Ok(Ok((revision, answer))) => Outcome::Answered { revision, answer },
            Ok(Err(Error::GRpcStatus(status))) if NOT_APPLIED_CODES.contains(&i32::from(status.code())) => {
                Outcome::Refused(status.message().to_owned())
            }
            Ok(Err(_)) | Err(_) => Outcome::Unknown,
        };
        let recorded = Operation { client: number, call, ret: self.now(), request, outcome: outcome.clone() };
        self.operations.lock().expect("no writer panics").push(recorded);
        if outcome != Outcome::Unknown {
            self.answered.fetch_add(1, Ordering::Relaxed);
            self.progress.notify_one();
        }
        outcome
    }
}

//! Passes the changes of Leases or Events from the main store's watch to their own feed.
//!
//! A second watch would make the store send these changes twice, or make consistent reads wait for progress
//! notifications. The sender never waits: a receiver that falls too far behind relists.

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::feed::Feed;
use crate::store::{Change, WatchEnd};

const MAX_BYTES: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Relay {
    queue: Mutex<Queue>,
    changed: Notify,
}

#[derive(Default)]
struct Queue {
    receiver: ReceiverState,
    changes: Vec<Change>,
    bytes: usize,
    /// The revision that the receiver reaches by applying `changes`.
    reached: Option<u64>,
}

/// `reset` and an overflow lead to `Detached`, and `attach` to `Busy`. `next` and `send` alternate `Idle` and `Busy`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ReceiverState {
    /// The sender has not chosen the start of its watch yet.
    #[default]
    Unstarted,
    /// The receiver has missed changes.
    Detached,
    Busy,
    /// The receiver has applied everything.
    Idle,
}

impl Relay {
    /// Reports that the watch will start over, from a revision that the store has already reached.
    pub fn reset(&self) {
        *self.queue.lock() = Queue { receiver: ReceiverState::Detached, ..Queue::default() };
        self.changed.notify_one();
    }

    /// Starts to queue changes. The queue gets every change after any revision that is read from the store later.
    pub async fn attach(&self) {
        while self.queue.lock().receiver == ReceiverState::Unstarted {
            self.changed.notified().await;
        }
        *self.queue.lock() = Queue { receiver: ReceiverState::Busy, ..Queue::default() };
    }

    /// Hands over the receiver's part of a watch response, which may be empty.
    pub fn send(&self, changes: Vec<Change>, reached: u64, feed: &Feed) {
        let mut queue = self.queue.lock();
        match queue.receiver {
            ReceiverState::Unstarted | ReceiverState::Detached => return,
            // Only other resources changed, so advance the revision here instead of waking the receiver.
            ReceiverState::Idle if changes.is_empty() => return feed.advance(reached),
            _ if queue.bytes > MAX_BYTES => *queue = Queue { receiver: ReceiverState::Detached, ..Queue::default() },
            _ => {
                queue.bytes += changes.iter().map(size).sum::<usize>();
                queue.changes.extend(changes);
                queue.reached = queue.reached.max(Some(reached));
                queue.receiver = ReceiverState::Busy;
            }
        }
        drop(queue);
        self.changed.notify_one();
    }

    /// Returns the next changes and the revision that they reach. The previous ones must have been applied.
    /// Cancelling this loses nothing.
    pub async fn next(&self) -> Result<(Vec<Change>, u64), WatchEnd> {
        loop {
            {
                let mut queue = self.queue.lock();
                if matches!(queue.receiver, ReceiverState::Unstarted | ReceiverState::Detached) {
                    return Err(WatchEnd::Behind);
                }
                if let Some(reached) = queue.reached.take() {
                    queue.bytes = 0;
                    return Ok((std::mem::take(&mut queue.changes), reached));
                }
                queue.receiver = ReceiverState::Idle;
            }
            self.changed.notified().await;
        }
    }
}

fn size(change: &Change) -> usize {
    let value = if let Change::Put(stored) = change { stored.value.len() } else { 0 };
    size_of::<Change>() + change.key().len() + value
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::store::StoredValue;

    fn attached() -> (Relay, Feed) {
        let relay = Relay::default();
        assert!(relay.attach().now_or_never().is_none(), "a list could be older than the start of the watch");
        relay.reset();
        relay.attach().now_or_never().expect("the watch has a start");
        (relay, Feed::new(tokio::sync::mpsc::channel(1).0))
    }

    fn put(revision: u64, bytes: usize) -> Vec<Change> {
        vec![Change::Put(StoredValue { key: "a".into(), value: vec![0; bytes], revision, is_stale: false })]
    }

    #[test]
    fn progress_never_overtakes_a_change() {
        let (relay, feed) = attached();
        let next = || relay.next().now_or_never().map(|next| next.expect("attached")).map(|(all, at)| (all.len(), at));
        relay.send(Vec::new(), 1, &feed);
        assert_eq!((feed.revision(), next(), next()), (0, Some((0, 1)), None));
        relay.send(Vec::new(), 2, &feed);
        assert_eq!((feed.revision(), next()), (2, None));
        relay.send(put(3, 1), 3, &feed);
        relay.send(Vec::new(), 4, &feed);
        assert_eq!(next(), Some((1, 4)));
        relay.send(Vec::new(), 5, &feed);
        assert_eq!((feed.revision(), next()), (2, Some((0, 5))));
    }

    #[test]
    fn an_overflow_or_a_reset_forces_a_relist() {
        let overflow: fn(&Relay, &Feed) = |relay, feed| relay.send(put(1, MAX_BYTES), 1, feed);
        for interrupt in [overflow, |relay, _| relay.reset()] {
            let (relay, feed) = attached();
            assert!(relay.next().now_or_never().is_none());
            interrupt(&relay, &feed);
            relay.send(Vec::new(), 2, &feed);
            assert!(matches!(relay.next().now_or_never(), Some(Err(WatchEnd::Behind))));
            assert_eq!(feed.revision(), 0);
        }
    }
}

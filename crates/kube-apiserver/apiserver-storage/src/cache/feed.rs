//! The progress and readiness of a group of caches that share one revision order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::ApiError;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::store::{self, Store};

/// How long a request waits for the caches to load or to reach a revision.
pub(super) const FRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a reader waits for events before it requests a progress notification.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// The most requests that may wait for one read of the store's revision.
pub(super) const MAX_WAITERS: usize = 10_000;

pub(super) type RevisionRequest = oneshot::Sender<Result<u64, Arc<store::Error>>>;

/// A feed starts as `Loading`, and returns to it for each relist. `Refused` lasts until a load succeeds. The core feed
/// never leaves `Following`: it serves its old contents during a relist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Loading,
    Following,
    /// The store does not hold the resource, for this reason.
    Refused(&'static str),
}

/// Tracks how far some caches have followed their store. Core objects, Leases and Events each have a feed, and
/// revisions of different feeds must not be compared.
pub struct Feed {
    progress: watch::Sender<u64>,
    phase: watch::Sender<Phase>,
    /// The feed whose store watch also delivers this one's changes.
    source: Option<Arc<Feed>>,
    pub(super) progress_wanted: Notify,
    /// The time since which the caches have been behind the store without making progress.
    stalled: watch::Sender<Option<Instant>>,
    revisions: mpsc::Sender<RevisionRequest>,
    /// The revision of this server's last write that may have revoked a permission or a token.
    pub(super) last_revocation: AtomicU64,
    /// The revision of the Lease location marker at the last load.
    fence: AtomicU64,
}

impl Feed {
    pub(super) fn new(revisions: mpsc::Sender<RevisionRequest>) -> Self {
        Self {
            progress: watch::Sender::new(0),
            phase: watch::Sender::new(Phase::Loading),
            source: None,
            progress_wanted: Notify::new(),
            stalled: watch::Sender::new(None),
            revisions,
            last_revocation: AtomicU64::new(0),
            fence: AtomicU64::new(0),
        }
    }

    pub(super) fn sharing_watch_of(source: &Arc<Self>) -> Self {
        Self { source: Some(source.clone()), ..Self::new(source.revisions.clone()) }
    }

    pub(super) fn shares_watch(&self) -> bool {
        self.source.is_some()
    }

    /// Returns the revision up to which every change has been applied, or 0 before the first load.
    pub fn revision(&self) -> u64 {
        *self.progress.borrow()
    }

    pub(super) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Waits until the feed is not loading, and returns its phase.
    pub(super) async fn wait_until_not_loading(&self) -> Phase {
        self.phase.subscribe().wait_for(|phase| *phase != Phase::Loading).await.map_or(Phase::Loading, |phase| *phase)
    }

    pub(super) fn lease_marker_revision(&self) -> u64 {
        self.fence.load(Ordering::Acquire)
    }

    /// Reports a finished load. The revision is lower than before if the store was reset.
    pub(super) fn restart_at(&self, revision: u64, fence: u64) {
        self.fence.store(fence, Ordering::Release);
        self.progress.send_replace(revision);
        self.clear_stall();
        self.set_phase(Phase::Following);
    }

    pub(super) fn advance(&self, revision: u64) {
        let grows = self.progress.send_if_modified(|current| {
            let grows = revision > *current;
            *current = (*current).max(revision);
            grows
        });
        if grows {
            self.clear_stall();
        }
    }

    pub(super) fn clear_stall(&self) {
        self.stalled.send_if_modified(|since| since.take().is_some());
    }

    pub(super) fn stalled_since(&self) -> Option<Instant> {
        *self.stalled.borrow()
    }

    /// Records a stall if the feed is still at `before`, and that is less than `wanted`.
    fn record_stall(&self, before: u64, wanted: u64) {
        // `advance` takes this lock after it has changed the revision.
        self.stalled.send_if_modified(|since| {
            let begins = since.is_none() && (1..wanted).contains(&before) && self.revision() == before;
            *since = since.or(begins.then(Instant::now));
            begins
        });
    }

    /// Returns once the feed has been stalled for `idle_timeout`.
    pub(super) async fn wait_for_stall(&self, idle_timeout: Duration) {
        let mut stalled = self.stalled.subscribe();
        loop {
            // The sender lives as long as this future.
            drop(stalled.wait_for(Option::is_some).await);
            self.progress_wanted.notify_one();
            if tokio::time::timeout(idle_timeout, stalled.wait_for(Option::is_none)).await.is_err() {
                return;
            }
        }
    }

    fn watch_owner(&self) -> &Self {
        self.source.as_deref().unwrap_or(self)
    }

    /// Waits until everything committed before this call is in the caches, and returns the store's revision.
    pub async fn wait_until_fresh(&self) -> Result<u64, ApiError> {
        let revision = self.latest().await?;
        self.wait_for_committed(revision).await.map(|()| revision)
    }

    /// Reads the store's revision. Concurrent callers share one read.
    pub async fn latest(&self) -> Result<u64, ApiError> {
        let (tx, rx) = oneshot::channel();
        self.revisions
            .try_send(tx)
            .map_err(|_| ApiError::too_many_requests("too many requests, please try again later", 1))?;
        let revision = rx.await.map_err(|_| ApiError::service_unavailable("the server is shutting down"))?;
        revision.map_err(|error| ApiError::from(&*error))
    }

    /// Like [`Feed::wait_for`], for a revision that the store is known to have. A timeout marks the feed as stalled.
    pub async fn wait_for_committed(&self, revision: u64) -> Result<(), ApiError> {
        let before = self.revision();
        if before >= revision {
            return Ok(());
        }
        let watched = self.watch_owner().revision();
        self.wait_for(revision).await.inspect_err(|_| {
            self.record_stall(before, revision);
            self.watch_owner().record_stall(watched, revision);
        })
    }

    /// Like [`Feed::wait_for_committed`], but fails at once if the feed is stalled. The caller can then read the store.
    pub async fn reach_soon(&self, revision: u64) -> Result<(), ApiError> {
        if self.revision() < revision && self.stalled_since().is_some() {
            return Err(ApiError::too_large_resource_version(revision, self.revision()));
        }
        self.wait_for_committed(revision).await
    }

    /// Waits until the caches have reached a revision. Fails with 504 after three seconds.
    pub async fn wait_for(&self, revision: u64) -> Result<(), ApiError> {
        let mut progress = self.progress.subscribe();
        let deadline = Instant::now() + FRESH_TIMEOUT;
        loop {
            if *progress.borrow_and_update() >= revision {
                return Ok(());
            }
            tokio::select! {
                changed = progress.changed() => {
                    changed.map_err(|_| ApiError::service_unavailable("the server is shutting down"))?;
                }
                () = tokio::time::sleep(PROGRESS_INTERVAL) => self.watch_owner().progress_wanted.notify_one(),
                () = tokio::time::sleep_until(deadline) => {
                    return Err(ApiError::too_large_resource_version(revision, self.revision()));
                }
            }
        }
    }

    pub async fn wait_loaded(&self) {
        // The sender lives as long as `self`.
        drop(self.progress.subscribe().wait_for(|revision| *revision > 0).await);
    }
}

/// Answers all requests that arrived before a read of the store began with that one read.
pub(super) async fn serve_revision_requests(store: Store, mut requests: mpsc::Receiver<RevisionRequest>) {
    let mut waiting = Vec::new();
    while requests.recv_many(&mut waiting, MAX_WAITERS).await > 0 {
        let answer = store.revision().await.map_err(Arc::new);
        for waiter in waiting.drain(..) {
            // The request may have been cancelled.
            let _ = waiter.send(answer.clone());
        }
    }
}

//! Limits the number of connections. At the limit, a new connection replaces the oldest one that has not authenticated,
//! so that unauthenticated clients cannot lock users out.

use std::cell::Cell;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use daemon::CancellationToken;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The time allowed between connecting and the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// The time allowed for a displaced connection to close.
const DISPLACE_TIMEOUT: Duration = Duration::from_millis(100);

thread_local! {
    static IS_IDLE_WATCH: Cell<bool> = const { Cell::new(false) };
}

/// Reports that the response being polled is a watch that has sent its initial state and waits for events.
pub fn report_idle_watch() {
    IS_IDLE_WATCH.set(true);
}

/// Runs `poll`, and also returns whether it called [`report_idle_watch`].
pub fn detect_idle_watch<T>(poll: impl FnOnce() -> T) -> (T, bool) {
    IS_IDLE_WATCH.set(false);
    (poll(), IS_IDLE_WATCH.get())
}

pub struct ConnectionLimiter {
    max_connections: usize,
    permits: Arc<Semaphore>,
    /// Unauthenticated connections, oldest first. Some may have closed or authenticated since.
    unauthenticated_callers: VecDeque<Weak<ClientConnection>>,
}

pub struct ClientConnection {
    pub address: IpAddr,
    has_request: AtomicBool,
    is_authenticated: AtomicBool,
    displaced: Notify,
    stop: OnceLock<CancellationToken>,
}

impl ConnectionLimiter {
    pub fn new(max_connections: usize) -> Self {
        Self {
            max_connections,
            permits: Arc::new(Semaphore::new(max_connections)),
            unauthenticated_callers: VecDeque::new(),
        }
    }

    /// Admits a connection. Drop the permit after [`ClientConnection::wait_for_close`]. Returns `None` if the
    /// limit is reached and all connections have authenticated.
    pub async fn admit(&mut self, address: IpAddr) -> Option<(Arc<ClientConnection>, OwnedSemaphorePermit)> {
        let if_unauthenticated = |of: &Weak<ClientConnection>| of.upgrade().filter(|caller| !caller.is_authenticated());
        if self.unauthenticated_callers.len() > 2 * self.max_connections {
            self.unauthenticated_callers.retain(|caller| if_unauthenticated(caller).is_some());
        }
        if self.permits.available_permits() == 0 {
            std::iter::from_fn(|| self.unauthenticated_callers.pop_front())
                .find_map(|of| if_unauthenticated(&of))?
                .displaced
                .notify_one();
        }
        // The displaced connection may have closed already, and another may have taken its permit.
        let permit = tokio::time::timeout(DISPLACE_TIMEOUT, self.permits.clone().acquire_owned()).await.ok()?.ok()?;
        let caller = Arc::new(ClientConnection {
            address,
            has_request: false.into(),
            is_authenticated: false.into(),
            displaced: Notify::new(),
            stop: OnceLock::new(),
        });
        self.unauthenticated_callers.push_back(Arc::downgrade(&caller));
        Some((caller, permit))
    }
}

impl ClientConnection {
    pub fn record_request(&self) {
        self.has_request.store(true, Ordering::Relaxed);
    }

    pub fn has_request(&self) -> bool {
        self.has_request.load(Ordering::Relaxed)
    }

    pub fn record_authenticated(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    /// Returns whether any request on the connection has authenticated.
    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// Returns this connection's child of the server's stop token. Polling a token locks it, so all watches must not
    /// share one.
    pub fn stop_token(&self, server: &CancellationToken) -> CancellationToken {
        self.stop.get_or_init(|| server.child_token()).clone()
    }

    /// Waits until the connection must be closed.
    pub async fn wait_for_close(&self) {
        let is_displaced = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, self.displaced.notified()).await.is_ok();
        if !is_displaced && self.has_request() {
            self.displaced.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn connect(
        callers: &mut ConnectionLimiter,
        note: &[fn(&ClientConnection)],
    ) -> Option<tokio::task::JoinHandle<()>> {
        let (caller, permit) = callers.admit([10, 0, 0, 1].into()).await?;
        note.iter().for_each(|note| note(&caller));
        Some(tokio::spawn(async move {
            caller.wait_for_close().await;
            drop(permit);
        }))
    }

    #[tokio::test(start_paused = true)]
    async fn idle_and_unauthenticated_connections_are_closed() {
        let (mut callers, user) =
            (ConnectionLimiter::new(2), [ClientConnection::record_request, ClientConnection::record_authenticated]);
        let first = connect(&mut callers, &user).await.expect("room");
        connect(&mut callers, &[]).await.expect("room").await.expect("it is silent");
        let if_unauthenticated = connect(&mut callers, &[ClientConnection::record_request]).await.expect("room");
        connect(&mut callers, &user).await.expect("the stranger's place");
        assert!(connect(&mut callers, &user).await.is_none());
        assert_eq!((first.is_finished(), if_unauthenticated.is_finished()), (false, true));
    }
}

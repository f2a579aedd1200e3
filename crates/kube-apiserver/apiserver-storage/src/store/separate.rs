//! Clients of the stores that `--etcd-servers-overrides` adds, and their health.

use std::sync::Arc;
use std::time::Duration;

use apiserver_model::egress::Dialer;
use tokio::sync::watch;

use super::lease::Leases;
use super::retry::with_retries;
use super::{Config, Error, Store, connection};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_RETRY: Duration = Duration::from_millis(100);

impl Store {
    /// Creates a client of another store, with this one's prefix and encryption. Only the servers and the TLS files of
    /// `config` are used. The store need not be up yet.
    pub async fn connect_separate(&self, config: &Config, dialer: Dialer) -> anyhow::Result<Self> {
        Ok(Self {
            client: connection::open(config, dialer).await?,
            leases: Leases::default(),
            pressure: Arc::default(),
            healthy: Arc::new(watch::Sender::new(true)),
            ..self.clone_for_feed()
        })
    }

    /// Returns a client that shares the connection, but retries only the undecryptable keys that it has read itself.
    pub(crate) fn clone_for_feed(&self) -> Self {
        Self { undecryptable: Arc::default(), ..self.clone() }
    }

    /// Makes the next write with a TTL request a new etcd lease. A store that was reset lacks the current one.
    pub(crate) async fn forget_ttl_lease(&self) {
        self.leases.forget_shared_lease().await;
    }

    /// Gives a key that holds no object a new revision.
    pub(crate) async fn touch(&self, key: &str) -> Result<(), Error> {
        with_retries(Error::Write, |_| async move { self.kv().put(key, "", None).await }).await.map(drop)
    }

    /// Probes the store until the future is dropped. `name` identifies it in the log.
    pub async fn monitor(self, name: String, timeout: Duration) {
        loop {
            let error = match tokio::time::timeout(timeout, self.revision()).await {
                Ok(result) => result.err(),
                Err(_) => Some(Error::Timeout),
            };
            let is_healthy = error.is_none();
            if self.healthy.send_if_modified(|healthy| std::mem::replace(healthy, is_healthy) != is_healthy) {
                match error {
                    Some(error) => tracing::warn!(servers = name, %error, "etcd override is unavailable"),
                    None => tracing::info!(servers = name, "etcd override is available again"),
                }
            }
            tokio::time::sleep(if is_healthy { PROBE_INTERVAL } else { PROBE_RETRY }).await;
        }
    }

    /// Returns false if the last probe of [`Store::monitor`] failed.
    pub fn is_healthy(&self) -> bool {
        *self.healthy.borrow()
    }

    pub(crate) async fn wait_unhealthy(&self) {
        // The sender lives as long as `self`.
        drop(self.healthy.subscribe().wait_for(|healthy| !healthy).await);
    }
}

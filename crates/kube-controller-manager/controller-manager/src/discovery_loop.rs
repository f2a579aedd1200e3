//! Repeats API discovery, and passes the result to the informers, the quota object counts and the garbage collector.

use std::sync::Arc;
use std::time::Duration;

use client::kube::Client;
use controllers::metrics::DISCOVERY_ERRORS;
use daemon::CancellationToken;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::discovery::{Discovery, discover};
use crate::garbage::Collector;
use crate::informers::PendingInformers;
use crate::object_counts::ObjectCounts;
use crate::samples::SampleRecorder;

/// The initial discovery interval, which doubles while nothing changes. A CRD change triggers discovery at once.
const INITIAL_INTERVAL: Duration = Duration::from_secs(10);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(300);

pub struct DiscoveryLoop {
    pub client: Client,
    pub samples: SampleRecorder,
    pub pending: PendingInformers,
    pub counted: Arc<ObjectCounts>,
    pub collector: Option<Arc<Collector>>,
    pub rediscover: Arc<Notify>,
    pub watching: CancellationToken,
}

impl DiscoveryLoop {
    /// Returns once the first watches have started, and continues in the background.
    pub async fn start(mut self) {
        let known = self.initial_discovery().await;
        self.apply_discovery(&known);
        tracing::info!(not_served = ?self.pending.kinds(), "informers started");
        tokio::spawn(self.watching.clone().run_until_cancelled_owned(self.run(known)));
    }

    /// Retries discovery until it succeeds for all groups with an informer. An informer that does not start has an
    /// empty cache, and controllers would treat its objects as deleted.
    async fn initial_discovery(&self) -> Discovery {
        let (required_groups, mut wait) = (self.pending.groups(), Duration::from_millis(100));
        loop {
            match discover(&self.client).await {
                Ok(discovered) if !required_groups.iter().any(|group| discovered.failed_groups.contains(group)) => {
                    return discovered;
                }
                Ok(discovered) => {
                    tracing::warn!(errors = ?discovered.errors, "API discovery failed for some groups; will retry");
                }
                Err(error) => tracing::warn!(%error, "API discovery failed; will retry"),
            }
            sleep(wait).await;
            wait = (wait * 2).min(INITIAL_INTERVAL);
        }
    }

    fn apply_discovery(&mut self, discovered: &Discovery) {
        self.pending.start_served(|kind| discovered.serves(kind), &self.client, &self.watching);
        self.counted.apply_discovery(discovered);
        if let Some(collector) = &self.collector {
            collector.apply_discovery(discovered.clone(), &self.watching);
        }
    }

    async fn run(mut self, mut known: Discovery) {
        let mut wait = INITIAL_INTERVAL;
        loop {
            tokio::select! {
                () = self.rediscover.notified() => wait = INITIAL_INTERVAL,
                () = sleep(wait) => wait = (wait * 2).min(MAX_INTERVAL),
            }
            let outcome = discover(&self.client).await;
            self.samples.record(&DISCOVERY_ERRORS.of(!outcome.as_ref().is_ok_and(|found| found.errors.is_empty())));
            let discovered = match outcome {
                Ok(discovered) => discovered.keeping_failed_groups(&known),
                Err(error) => {
                    tracing::debug!(%error, "API discovery failed");
                    continue;
                }
            };
            if discovered.kinds.len() != known.kinds.len() {
                wait = INITIAL_INTERVAL;
            }
            known = discovered;
            self.apply_discovery(&known);
            sleep(MIN_INTERVAL).await;
        }
    }
}

//! Repeats API discovery, and passes the result to the informers, the quota object counts and the garbage collector.

use std::sync::Arc;
use std::time::Duration;

use client::kube::Client;
use controllers::metrics::DISCOVERY_ERRORS;
use daemon::CancellationToken;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::discovery::{Discovered, discover};
use crate::garbage::Collector;
use crate::informers::Pending;
use crate::object_counts::ObjectCounts;
use crate::samples::Samples;

/// The initial discovery interval, which doubles while nothing changes. A CRD change triggers discovery at once.
const FIRST_RECHECK: Duration = Duration::from_secs(10);
const SHORTEST_RECHECK: Duration = Duration::from_secs(1);
const LONGEST_RECHECK: Duration = Duration::from_secs(300);

pub struct DiscoveryLoop {
    pub client: Client,
    pub samples: Samples,
    pub pending: Pending,
    pub counted: Arc<ObjectCounts>,
    pub collector: Option<Arc<Collector>>,
    pub rediscover: Arc<Notify>,
    pub watching: CancellationToken,
}

impl DiscoveryLoop {
    /// Returns once the first watches have started, and continues in the background.
    pub async fn start(mut self) {
        let known = self.first().await;
        self.follow(&known);
        tracing::info!(not_served = ?self.pending.kinds(), "informers started");
        tokio::spawn(self.watching.clone().run_until_cancelled_owned(self.recheck(known)));
    }

    /// Retries discovery until it succeeds for all groups with an informer. An empty cache would make controllers treat
    /// all its objects as deleted.
    async fn first(&self) -> Discovered {
        let (ours, mut wait) = (self.pending.groups(), Duration::from_millis(100));
        loop {
            match discover(&self.client).await {
                Ok(discovered) if !ours.iter().any(|group| discovered.unknown.contains(group)) => return discovered,
                Ok(discovered) => {
                    tracing::warn!(errors = ?discovered.errors, "API discovery failed for some groups; will retry");
                }
                Err(error) => tracing::warn!(%error, "API discovery failed; will retry"),
            }
            sleep(wait).await;
            wait = (wait * 2).min(FIRST_RECHECK);
        }
    }

    fn follow(&mut self, discovered: &Discovered) {
        self.pending.start_served(|kind| discovered.serves(kind), &self.client, &self.watching);
        self.counted.follow(discovered);
        if let Some(collector) = &self.collector {
            collector.follow(discovered.clone(), &self.watching);
        }
    }

    async fn recheck(mut self, mut known: Discovered) {
        let mut wait = FIRST_RECHECK;
        loop {
            tokio::select! {
                () = self.rediscover.notified() => wait = FIRST_RECHECK,
                () = sleep(wait) => wait = (wait * 2).min(LONGEST_RECHECK),
            }
            let outcome = discover(&self.client).await;
            self.samples.take(&DISCOVERY_ERRORS.of(!outcome.as_ref().is_ok_and(|found| found.errors.is_empty())));
            let discovered = match outcome {
                Ok(discovered) => discovered.keeping_failed_groups(&known),
                Err(error) => {
                    tracing::debug!(%error, "API discovery failed");
                    continue;
                }
            };
            if discovered.kinds.len() != known.kinds.len() {
                wait = FIRST_RECHECK;
            }
            known = discovered;
            self.follow(&known);
            sleep(SHORTEST_RECHECK).await;
        }
    }
}

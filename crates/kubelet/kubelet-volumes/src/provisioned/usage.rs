//! Reports directory volumes that outgrow their request, which nothing enforces.
//!
//! Measuring means walking a directory. That is done rarely, unless its file system has lost enough free space for the
//! volume to have crossed its request.

use std::collections::BTreeMap;
use std::time::Duration;

use client::recorder::Type;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::api::Api;
use kubelet_common::events::Events;
use kubelet_common::metrics;
use kubelet_config::settings::Settings;
use local_volumes::{Record, format_bytes};
use tokio::time::{Instant, sleep, timeout};

use super::records::Records;
use crate::directory::apart;
use crate::disk::{self, Disk};
use crate::{layout, usage_cache};

const TICK: Duration = Duration::from_secs(5);
/// A volume is measured at least this often, unless that is slow.
const PERIOD: Duration = Duration::from_secs(5 * 60);
/// The same for one above its request, so that an expansion or a clean-up is noticed soon.
const PERIOD_ABOVE: Duration = Duration::from_secs(30);
/// Walks take at most this fraction of the time.
const DUTY: u32 = 20;
/// The Event is repeated before `why` would take it for outdated.
const REMINDER: Duration = Duration::from_secs(10 * 60);
const PATIENCE: Duration = Duration::from_secs(15);
const WALK_PATIENCE: Duration = Duration::from_secs(10 * 60);

/// The last measurement of a volume.
#[derive(Debug)]
struct Usage {
    claim: String,
    used: u64,
    requested: u64,
    /// The most free space that its file system has had since.
    peak_free: u64,
    at: Instant,
    took: Duration,
    warned: Option<Instant>,
}

impl Usage {
    fn is_due(&self, free: u64, now: Instant) -> bool {
        let (age, is_above) = (now - self.at, self.used > self.requested);
        let may_have_crossed = self.peak_free.saturating_sub(free) > self.requested.saturating_sub(self.used);
        age >= self.took * DUTY && if is_above { age >= PERIOD_ABOVE } else { age >= PERIOD || may_have_crossed }
    }
}

pub struct Monitor<'a> {
    pub settings: &'a Settings,
    pub client: &'a kube::Client,
    pub events: &'a Events,
}

impl Monitor<'_> {
    /// Runs until it is dropped.
    pub async fn run(&self) {
        let (mut known, locks) = (BTreeMap::<String, Usage>::new(), Default::default());
        loop {
            sleep(TICK).await;
            let mut records = Records(self.settings.root_dir.clone()).all();
            records.retain(|record| !record.is_limited);
            if !records.is_empty() {
                let used = layout::paths_in_use(&self.settings.pods_dir());
                records.retain(|record| used.contains(&record.path));
            }
            for (_, gone) in known.extract_if(.., |name, _| records.iter().all(|record| record.name() != name)) {
                metrics::local_volume_usage(&gone.claim, None);
            }
            for record in records {
                let path = record.path.clone();
                let Ok(Some(disk)) = apart(&locks, &record.path, move || Ok(Disk::at(&path))).await else { continue };
                let (free, last) = (disk.available_bytes, known.get_mut(record.name()));
                let warned = match last {
                    Some(last) if !last.is_due(free, Instant::now()) => {
                        last.peak_free = last.peak_free.max(free);
                        continue;
                    }
                    last => last.and_then(|last| last.warned),
                };
                if let Some(usage) = Box::pin(self.measure(&record, free, warned)).await {
                    metrics::local_volume_usage(&usage.claim, Some([usage.used, usage.requested]));
                    known.insert(record.name().to_owned(), usage);
                }
            }
        }
    }

    /// Measures a volume, and records an Event on its PVC if it is above its request or has returned below it.
    async fn measure(&self, record: &Record, free: u64, mut warned: Option<Instant>) -> Option<Usage> {
        // The record has the capacity from before any expansion.
        let volumes = Api::<PersistentVolume>::all(self.client.clone());
        let volume = timeout(PATIENCE, volumes.get(record.name())).await.ok()?.ok()?;
        let (requested, claim) = (local_volumes::capacity(&volume)?, api::volumes::claim_ref(&volume)?);
        let (began, path) = (Instant::now(), record.path.clone());
        let walk = usage_cache::apart(move || Some(Disk::default().with(disk::walk(&path))));
        let used = timeout(WALK_PATIENCE, walk).await.ok().flatten().map_or(0, |disk| disk.used_bytes);
        let [shown_used, shown_request, shown_free] = [used, requested, free].map(format_bytes);
        if used > requested && warned.is_none_or(|last| last.elapsed() >= REMINDER) {
            let message = format!(
                "The volume uses {shown_used}, more than its request of {shown_request}. Its StorageClass does not \
                 enforce sizes, and the disk of node {} has {shown_free} left.",
                record.node
            );
            self.events.node(claim, Type::Warning, "VolumeOverRequest", &message);
            warned = Some(Instant::now());
        } else if used <= requested && warned.take().is_some() {
            let message = format!("The volume uses {shown_used} of its request of {shown_request}.");
            self.events.node(claim, Type::Normal, "VolumeWithinRequest", &message);
        }
        let (claim, at) = (record.claim.clone(), Instant::now());
        Some(Usage { claim, used, requested, peak_free: free, at, took: at - began, warned })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_measured_as_soon_as_it_could_have_crossed_its_request() {
        let (at, seconds) = (Instant::now(), Duration::from_secs);
        for (used, took, free, age, expected) in [
            (40, 0, 940, 5, false),
            (40, 0, 939, 5, true),
            (40, 0, 1000, 300, true),
            (40, 1, 0, 19, false),
            (40, 60, 1000, 300, false),
            (101, 0, 0, 29, false),
            (101, 0, 1000, 30, true),
        ] {
            let claim = String::new();
            let last = Usage { claim, used, requested: 100, peak_free: 1000, at, took: seconds(took), warned: None };
            assert_eq!(last.is_due(free, at + seconds(age)), expected, "{last:?} {free} {age}");
        }
    }
}

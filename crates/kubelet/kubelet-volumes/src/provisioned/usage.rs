//! Reports directory volumes that outgrow their request, and stops the pods of one that fills its disk.
//!
//! Measuring means walking a directory. That is done rarely, unless its file system has lost enough free space for the
//! volume to have crossed its request, or is low on space. [`podsync::volume_pressure`] decides what to stop.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::recorder::Type;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, Pod};
use kube::api::Api;
use kubelet_common::events::Events;
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_common::metrics;
use kubelet_config::settings::Settings;
use local_volumes::{Record, format_bytes};
use podsync::volume_pressure::{BytesAndInodes, Filesystem, Measurement, is_evictable_writer, max_amounts};
use podsync::{Reason, pod as spec};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::disk_guard::{self, Reserve};
use super::records::Records;
use crate::directory::run_with_timeout;
use crate::{layout, volume};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The free space of a disk that has less than [`NEARLY_LOW_BYTES`] to spare is also read this often.
const FAST_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const NEARLY_LOW_BYTES: u64 = 2 << 30;
/// A volume is measured at least this often, unless that is slow.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The interval for a volume above its request, so that an expansion or a clean-up is noticed soon.
const OVER_REQUEST_MEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// The time spent on directory walks is at most the elapsed time divided by this, unless the disk is low on space.
const WALK_TIME_DIVISOR: u32 = 20;
/// The Event is repeated this often, so that `coxswain why` does not treat it as outdated.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(10 * 60);
const API_TIMEOUT: Duration = Duration::from_secs(3);
const WALK_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Notified when a pod has set up a volume, so that space is reserved before its containers start.
pub(crate) static VOLUME_MOUNTED: Notify = Notify::const_new();

/// Stops pods for the [`Monitor`].
pub trait Evictor {
    /// Returns the node's pods that have not terminated.
    fn pods(&self) -> Vec<Arc<Pod>>;
    /// Evicts the pods, and waits for a limited time until their containers have stopped.
    fn evict(&self, pods: &[Arc<Pod>], reason: &Reason) -> impl Future<Output = ()> + Send;
}

/// A volume's last measurement, and when it was last reported in an Event.
#[derive(Debug)]
struct Usage {
    claim: String,
    last: Measurement,
    at: Instant,
    duration: Duration,
    warned: Option<Instant>,
}

impl Usage {
    fn is_due(&self, free: u64, is_nearing_low: bool, now: Instant) -> bool {
        let Measurement { requested, used: [used, _], peak_free: [peak_free, _], .. } = self.last;
        let (age, is_above) = (now - self.at, used > requested);
        let may_have_crossed = peak_free.saturating_sub(free) > requested.saturating_sub(used);
        let is_old =
            if is_above { age >= OVER_REQUEST_MEASURE_INTERVAL } else { age >= MEASURE_INTERVAL || may_have_crossed };
        age >= self.duration * WALK_TIME_DIVISOR && (is_old || is_nearing_low)
    }
}

/// A file system with volumes that are in use.
struct WatchedDisk {
    /// The paths of its volumes. There is at least one.
    paths: Vec<PathBuf>,
    state: Filesystem,
    reserve: Option<Reserve>,
    /// Set while resizing the reserve fails, so that this is logged once.
    has_failed: bool,
}

pub struct Monitor<'a> {
    settings: &'a Settings,
    client: &'a kube::Client,
    events: &'a Events,
    locks: KeyedMutex,
    /// The last measurement of each volume, by PV name.
    usages: BTreeMap<String, Usage>,
}

impl<'a> Monitor<'a> {
    pub fn new(settings: &'a Settings, client: &'a kube::Client, events: &'a Events) -> Self {
        Self { settings, client, events, locks: KeyedMutex::default(), usages: BTreeMap::new() }
    }

    /// Runs until it is dropped.
    pub async fn run(mut self, evictor: &impl Evictor) {
        let mut disks = BTreeMap::<u64, WatchedDisk>::new();
        if self.volumes_in_use().is_empty() {
            let _ = Reserve::in_dir(&self.settings.root_dir, &self.settings.node_name).remove();
        }
        loop {
            self.wait_for_next_check(&disks).await;
            let records = self.volumes_in_use();
            for (_, gone) in self.usages.extract_if(.., |name, _| records.iter().all(|record| record.name() != name)) {
                metrics::set_local_volume_usage(&gone.claim, None);
            }
            let unused =
                Vec::from_iter(disks.extract_if(.., |_, disk| !records.iter().any(|it| disk.paths.contains(&it.path))));
            for reserve in unused.into_iter().filter_map(|(_, disk)| disk.reserve) {
                let _ = run_with_timeout(&self.locks, &reserve.0.clone(), move || Ok(reserve.remove().is_ok())).await;
            }
            let mut found = BTreeMap::<u64, (Filesystem, Vec<Record>)>::new();
            for record in records {
                if let Some((device, state)) = disk_guard::filesystem(self.settings, &self.locks, &record.path).await {
                    found.entry(device).or_insert((state, Vec::new())).1.push(record);
                }
            }
            for (device, (state, records)) in found {
                let new = WatchedDisk { paths: Vec::new(), state, reserve: None, has_failed: false };
                let disk = disks.entry(device).or_insert(new);
                let free_before = max_amounts(disk.state.free(), state.free());
                (disk.paths, disk.state) = (records.iter().map(|it| it.path.clone()).collect(), state);
                if disk.reserve.is_none() {
                    disk.reserve = self.find_reserve(&disk.paths[0], device).await;
                }
                Box::pin(self.check_disk(disk, &records, free_before, evictor)).await;
            }
        }
    }

    fn volumes_in_use(&self) -> Vec<Record> {
        let mut records = Records(self.settings.root_dir.clone()).all();
        records.retain(|record| !record.is_limited);
        if !records.is_empty() {
            let used = layout::paths_in_use(&self.settings.pods_dir());
            records.retain(|record| used.contains(&record.path));
        }
        records
    }

    /// Returns after [`CHECK_INTERVAL`], or sooner if a volume was set up or a nearly full disk is filling further.
    async fn wait_for_next_check(&self, disks: &BTreeMap<u64, WatchedDisk>) {
        let near = Vec::from_iter(disks.values().filter(|disk| disk.state.is_low_after(NEARLY_LOW_BYTES)));
        let (end, pause) =
            (Instant::now() + CHECK_INTERVAL, if near.is_empty() { CHECK_INTERVAL } else { FAST_CHECK_INTERVAL });
        while timeout(pause, VOLUME_MOUNTED.notified()).await.is_err() && Instant::now() < end {
            for disk in &near {
                if self.read_filesystem(&disk.paths[0]).await.is_some_and(|now| now.is_filling(disk.state.free())) {
                    return;
                }
            }
        }
    }

    async fn read_filesystem(&self, path: &Path) -> Option<Filesystem> {
        Some(disk_guard::filesystem(self.settings, &self.locks, path).await?.1)
    }

    async fn find_reserve(&self, volume: &Path, device: u64) -> Option<Reserve> {
        let (root, node, path) = (self.settings.root_dir.clone(), self.settings.node_name.clone(), volume.to_owned());
        run_with_timeout(&self.locks, volume, move || Ok(Reserve::of_volume(&root, &node, &path, device))).await.ok()?
    }

    /// Measures the volumes of one disk that are due, and evicts the pods of at most one.
    async fn check_disk(
        &mut self,
        disk: &mut WatchedDisk,
        records: &[Record],
        free_before: BytesAndInodes,
        evictor: &impl Evictor,
    ) {
        let state = disk.state;
        if !state.is_low() {
            self.resize_reserve(disk, state, false).await;
        }
        for record in records {
            if let Some(usage) = self.usages.get_mut(record.name()) {
                usage.last.peak_free = max_amounts(usage.last.peak_free, state.free());
                let is_nearing_low = state.is_nearing_low(usage.last.peak_free);
                if !usage.is_due(state.free()[0], is_nearing_low, Instant::now()) && !state.needs_measuring(&usage.last)
                {
                    continue;
                }
            }
            self.measure(record, free_before).await;
        }
        if !state.is_low() {
            return;
        }
        let stopped = self.evict_for_one_volume(&state, records, evictor).await;
        let has_stopped = stopped.is_some();
        // If the disk is still filling and no pod was evicted, the reserve is kept, because the writer would fill that
        // too.
        let now = self.read_filesystem(&disk.paths[0]).await.filter(|now| has_stopped || !now.is_filling(state.free()));
        let Some(now) = now else { return };
        let released = self.resize_reserve(disk, now, has_stopped).await;
        if let Some(Err(error)) = stopped.map(|record| self.mark_stopped(record)) {
            tracing::warn!(%error, "failed to record that a volume's pods were evicted");
        }
        if released > 0 {
            tracing::warn!(bytes = released, "disk with volumes is nearly full; released part of its reserve");
            // The released space counts as free now, because a pod can fill it before the next measurement.
            let free = [now.free()[0] + released, now.free()[1]];
            self.measurements(records).for_each(|last| last.peak_free = max_amounts(last.peak_free, free));
        }
    }

    fn measurements(&mut self, records: &[Record]) -> impl Iterator<Item = &mut Measurement> {
        let usages = self.usages.iter_mut().filter(|(name, _)| records.iter().any(|it| it.name() == *name));
        usages.map(|(_, usage)| &mut usage.last)
    }

    /// Returns the bytes that were released.
    async fn resize_reserve(&self, disk: &mut WatchedDisk, state: Filesystem, has_stopped: bool) -> u64 {
        let Some(reserve) = disk.reserve.clone() else { return 0 };
        let path = reserve.0.clone();
        let resize = move || reserve.resize(|held| state.reserve(held, has_stopped)).map_err(|error| error.to_string());
        let resized = run_with_timeout(&self.locks, &path, resize).await;
        if !std::mem::replace(&mut disk.has_failed, resized.is_err())
            && let Err(error) = &resized
        {
            tracing::warn!(error, path = %path.display(), "failed to reserve disk space");
        }
        resized.unwrap_or(0)
    }

    /// Evicts the writers of the volume that [`Filesystem::select_volume_to_stop`] selects. Returns that volume.
    async fn evict_for_one_volume<'r>(
        &mut self,
        state: &Filesystem,
        records: &'r [Record],
        evictor: &impl Evictor,
    ) -> Option<&'r Record> {
        let mut changed = Vec::from_iter(records.iter().filter_map(|record| {
            let last = Some(self.usages.get(record.name())?.last).filter(|last| last.used != last.baseline)?;
            let writers = Vec::from_iter(evictor.pods().into_iter().filter(|pod| self.writes(pod, &record.path)));
            (!writers.is_empty()).then_some((record, last, writers))
        }));
        let evictable = Vec::from_iter(changed.iter().map(|(_, last, _)| *last));
        let Some(chosen) = state.select_volume_to_stop(&evictable) else {
            self.measurements(records).for_each(|last| state.reset_baseline_unless_cause(last, &evictable));
            return None;
        };
        let (record, last, writers) = changed.swap_remove(chosen);
        // This can fail on a full disk, so the caller repeats it after releasing the reserve.
        let _ = self.mark_stopped(record);
        tracing::warn!(pv = record.name(), pvc = record.claim, "volume is filling its disk; evicting its pods");
        evictor.evict(&writers, &state.eviction_reason(&record.claim, &last)).await;
        // The pods of the other volumes are evicted only if those volumes keep growing after this eviction.
        self.measurements(records).for_each(Measurement::reset_baseline);
        Some(record)
    }

    fn mark_stopped(&self, record: &Record) -> std::io::Result<()> {
        let root = &self.settings.root_dir;
        let requested = self.usages.get(record.name()).map_or(0, |usage| usage.last.requested);
        disk_guard::mark_stopped(root, record.name(), requested, |name| Records(root.clone()).has_record(name.as_ref()))
    }

    fn writes(&self, pod: &Pod, path: &Path) -> bool {
        let pod_dir = self.settings.pod_dir(spec::uid(pod));
        let mut mounted =
            volume::list(pod).iter().filter(|it| layout::linked_host_path(&pod_dir, it).as_deref() == Some(path));
        mounted.any(|it| is_evictable_writer(pod, &it.name))
    }

    async fn measure(&mut self, record: &Record, free_before: BytesAndInodes) -> Option<()> {
        let volumes = Api::<PersistentVolume>::all(self.client.clone());
        let volume = timeout(API_TIMEOUT, Box::pin(volumes.get(record.name()))).await.ok().and_then(Result::ok);
        let known = self.usages.get(record.name());
        let (before, mut warned) = (known.map(|it| &it.last), known.and_then(|it| it.warned));
        // A full disk may have stopped the API server. The record has the capacity from before any expansion.
        let requested = volume.as_ref().and_then(local_volumes::capacity).or(before.map(|it| it.requested));
        let (requested, began) = (requested.or_else(|| local_volumes::bytes(&record.capacity))?, Instant::now());
        let used = timeout(WALK_TIMEOUT, disk_guard::measure_volume(&record.path)).await.ok().flatten();
        let used = used.or(before.map(|it| it.used)).unwrap_or_default();
        let last = self.read_filesystem(&record.path).await?.record_measurement(requested, used, before, free_before);
        if let Some(claim) = volume.as_ref().and_then(api::volumes::claim_ref) {
            self.report(record, claim, &last, &mut warned);
        }
        metrics::set_local_volume_usage(&record.claim, Some([used[0], requested]));
        let (claim, at) = (record.claim.clone(), Instant::now());
        self.usages.insert(record.name().to_owned(), Usage { claim, last, at, duration: at - began, warned });
        Some(())
    }

    /// Records an Event on the PVC if the volume is above its request or has returned below it.
    fn report(&self, record: &Record, claim: &ObjectReference, last: &Measurement, warned: &mut Option<Instant>) {
        let Measurement { requested, used: [used, _], peak_free: [free, _], .. } = *last;
        let [shown_used, shown_request, shown_free] = [used, requested, free].map(format_bytes);
        if used > requested && warned.is_none_or(|last| last.elapsed() >= EVENT_REPEAT_INTERVAL) {
            let message = format!(
                "The volume uses {shown_used}, more than its request of {shown_request}. Its StorageClass does not \
                 enforce sizes, and the disk of node {} has {shown_free} left.",
                record.node
            );
            self.events.record_for_object(claim, Type::Warning, "VolumeOverRequest", &message);
            *warned = Some(Instant::now());
        } else if used <= requested && warned.take().is_some() {
            let message = format!("The volume uses {shown_used} of its request of {shown_request}.");
            self.events.record_for_object(claim, Type::Normal, "VolumeWithinRequest", &message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_measured_as_soon_as_it_could_have_crossed_its_request() {
        let (at, seconds) = (Instant::now(), Duration::from_secs);
        for (used, duration, free, age, expected) in [
            (40, 0, 940, 5, false),
            (40, 0, 939, 5, true),
            (40, 0, 1000, 300, true),
            (40, 1, 0, 19, false),
            (40, 60, 1000, 300, false),
            (101, 0, 0, 29, false),
            (101, 0, 1000, 30, true),
        ] {
            let last = Measurement { requested: 100, used: [used, 0], peak_free: [1000, 0], ..Measurement::default() };
            let usages = Usage { claim: String::new(), last, at, duration: seconds(duration), warned: None };
            assert_eq!(usages.is_due(free, false, at + seconds(age)), expected, "{usages:?} {free} {age}");
            assert_eq!(usages.is_due(free, true, at + seconds(age)), duration == 0, "{usages:?} {free} {age}");
        }
    }
}

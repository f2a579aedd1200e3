//! Protects a disk from directory volumes, whose requests are not enforced and may be larger than the disk.
//!
//! Stopping a pod frees nothing in its volume, so it helps only if the volume is still growing. The kubelet stops it
//! slightly above the eviction threshold, so that other pods are not evicted for it. A fast writer can fill the disk
//! before that. For this case the kubelet reserves space, and releases it after the writer has stopped.

use k8s_openapi::api::core::v1::Pod;

use crate::eviction::{Signal, SignalLevel, Thresholds};
use crate::pod;
use crate::reason::Reason;
use crate::victim::{EVICTED, LOW_RESOURCE_MESSAGE, format_bytes, is_evictable};

pub type BytesAndInodes = [u64; 2];
const BYTES: usize = 0;
const INODES: usize = 1;
/// The safety margin above the eviction threshold is a sixteenth of the file system's capacity, but at most this.
const MAX_MARGIN: BytesAndInodes = [256 << 20, 16 << 10];
/// The signals of nodefs and imagefs, for bytes and for inodes.
const SIGNALS: [[Signal; 2]; 2] =
    [[Signal::NodefsAvailable, Signal::ImagefsAvailable], [Signal::NodefsInodesFree, Signal::ImagefsInodesFree]];

/// The state of a file system's bytes or inodes.
#[derive(Debug, Clone, Copy)]
struct ResourceState {
    level: SignalLevel,
    threshold: u64,
    margin: u64,
}

impl ResourceState {
    fn new(kind: usize, level: SignalLevel, threshold: u64) -> Self {
        Self { level, threshold, margin: (level.capacity / 16).min(MAX_MARGIN[kind]) }
    }

    /// The file system is low on space if less than this is available. The pods of growing volumes are then evicted.
    fn low_watermark(self) -> u64 {
        self.threshold + self.margin / 2
    }

    /// Once this much is available, the volumes of evicted pods may be mounted again.
    fn high_watermark(self) -> u64 {
        self.low_watermark() + 2 * self.margin
    }

    /// Returns the smallest growth of a volume that justifies evicting its pods.
    fn min_growth(self) -> u64 {
        (self.margin / 8).max(1)
    }
}

/// A file system that holds directory volumes.
#[derive(Debug, Clone, Copy)]
pub struct Filesystem([ResourceState; 2]);

/// The last measurement of a volume.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measurement {
    pub requested: u64,
    pub used: BytesAndInodes,
    /// The usage from which growth is counted. It is the usage before the file system ran low on space, or when pods
    /// were last evicted for another volume.
    pub baseline: BytesAndInodes,
    /// The highest free space of the volume's file system since the baseline.
    pub baseline_free: BytesAndInodes,
    /// The highest free space of the volume's file system since the measurement.
    pub peak_free: BytesAndInodes,
}

impl Measurement {
    /// Counts only the growth that follows this measurement.
    pub fn reset_baseline(&mut self) {
        (self.baseline, self.baseline_free) = (self.used, self.peak_free);
    }

    fn growth(&self, kind: usize) -> u64 {
        self.used[kind].saturating_sub(self.baseline[kind])
    }
}

impl Filesystem {
    pub fn new(levels: [SignalLevel; 2], thresholds: &Thresholds) -> Self {
        Self([BYTES, INODES].map(|kind| {
            let level = levels[kind];
            let [node, images] = SIGNALS[kind].map(|signal| thresholds.hard_threshold(signal, level.capacity));
            ResourceState::new(kind, level, node.max(images))
        }))
    }

    pub fn free(&self) -> BytesAndInodes {
        self.0.map(|resource| resource.level.available)
    }

    /// Returns the first of bytes and inodes that is below `level`. Bytes come first, because XFS reports fewer inodes
    /// as it runs out of bytes.
    fn first_resource_below(&self, level: impl Fn(ResourceState) -> u64) -> Option<usize> {
        self.0.iter().position(|resource| resource.level.available < level(*resource))
    }

    pub fn is_low(&self) -> bool {
        self.first_resource_below(ResourceState::low_watermark).is_some()
    }

    pub fn has_recovered(&self) -> bool {
        self.first_resource_below(ResourceState::high_watermark).is_none()
    }

    pub fn is_nearly_full(&self) -> bool {
        self.free()[BYTES] < self.0[BYTES].margin / 4
    }

    /// Whether writing this many bytes would leave the file system low on space.
    pub fn is_low_after(&self, written: u64) -> bool {
        self.free()[BYTES].saturating_sub(written) < self.0[BYTES].low_watermark()
    }

    /// Whether the file system is low on space, and free space has fallen enough from `before` to look for the cause.
    pub fn is_filling(&self, before: BytesAndInodes) -> bool {
        self.first_resource_below(ResourceState::low_watermark)
            .is_some_and(|kind| before[kind].saturating_sub(self.free()[kind]) > self.0[kind].min_growth() / 4)
    }

    /// Whether free space has fallen halfway from `before` to the low watermark. Measuring then keeps baselines recent.
    pub fn is_nearing_low(&self, before: BytesAndInodes) -> bool {
        let spare = |resource: ResourceState| {
            resource.level.available.saturating_sub(resource.low_watermark()).max(resource.min_growth())
        };
        !self.is_low()
            && [BYTES, INODES].into_iter().any(|kind| self.free_space_drop(kind, before) > spare(self.0[kind]))
    }

    /// Returns the usage beyond a volume's request. The request allows the same share of the inodes as of the bytes.
    fn usage_over_request(&self, kind: usize, requested: u64, used: BytesAndInodes) -> u64 {
        let [all, all_bytes] = [kind, BYTES].map(|kind| u128::from(self.0[kind].level.capacity));
        let allowed = (u128::from(requested) * all).checked_div(all_bytes).and_then(|it| u64::try_from(it).ok());
        used[kind].saturating_sub(allowed.unwrap_or(u64::MAX))
    }

    /// Returns how far a volume is over its request, if the file system is low on space and evicting its pods would
    /// help. A volume within its request is exempt while it uses less than the file system has available.
    fn evictable_excess(&self, volume: &Measurement) -> Option<u64> {
        let kind = self.first_resource_below(ResourceState::low_watermark)?;
        let excess = self.usage_over_request(kind, volume.requested, volume.used);
        let is_large = excess > 0 || volume.used[kind] >= self.free()[kind];
        (is_large && volume.growth(kind) >= self.0[kind].min_growth()).then_some(excess)
    }

    /// Whether the `evictable` volumes account for at least half of the fall in free space since a volume's baseline.
    fn is_filled_by(&self, kind: usize, evictable: &[Measurement], since: &Measurement) -> bool {
        evictable.iter().map(|volume| volume.growth(kind)).sum::<u64>()
            >= self.free_space_drop(kind, since.baseline_free) / 2
    }

    /// Returns the index of the volume to stop: the growing one that is furthest over its request, unless the one that
    /// grows fastest is within its request and volumes cause the shortage.
    pub fn select_volume_to_stop(&self, evictable: &[Measurement]) -> Option<usize> {
        let kind = self.first_resource_below(ResourceState::low_watermark)?;
        let volumes = evictable.iter().enumerate();
        let (fastest, volume) = volumes.clone().max_by_key(|(_, volume)| volume.growth(kind))?;
        if self.evictable_excess(volume) == Some(0) && self.is_filled_by(kind, evictable, volume) {
            return Some(fastest);
        }
        let over = volumes.filter_map(|(index, volume)| Some((self.evictable_excess(volume)?, index)));
        over.filter(|(excess, _)| *excess > 0).max().map(|(_, index)| index)
    }

    /// Resets the baseline of a volume within its request if something else used most of the space. That use would
    /// otherwise keep the volume from being selected for its later growth.
    pub fn reset_baseline_unless_cause(&self, volume: &mut Measurement, evictable: &[Measurement]) {
        if let Some(kind) = self.first_resource_below(ResourceState::low_watermark)
            && self.usage_over_request(kind, volume.requested, volume.used) == 0
            && self.free_space_drop(kind, volume.baseline_free) >= self.0[kind].min_growth()
            && !self.is_filled_by(kind, evictable, volume)
        {
            volume.reset_baseline();
        }
    }

    /// Whether the volume would qualify for eviction if it had caused the whole fall in free space since it was
    /// measured.
    pub fn needs_measuring(&self, volume: &Measurement) -> bool {
        let used = [BYTES, INODES].map(|kind| volume.used[kind] + self.free_space_drop(kind, volume.peak_free));
        self.is_filling(volume.peak_free) && self.evictable_excess(&Measurement { used, ..*volume }).is_some()
    }

    fn free_space_drop(&self, kind: usize, before: BytesAndInodes) -> u64 {
        before[kind].saturating_sub(self.free()[kind])
    }

    /// Records a measurement that has just ended. A volume that is over its request and has no `last` one may have
    /// taken whatever the file system has lost since it had `free_before`.
    pub fn record_measurement(
        &self,
        requested: u64,
        used: BytesAndInodes,
        last: Option<&Measurement>,
        free_before: BytesAndInodes,
    ) -> Measurement {
        let (baseline, baseline_free) = match (self.first_resource_below(ResourceState::low_watermark), last) {
            (Some(_), Some(last)) => (last.baseline, max_amounts(last.baseline_free, last.peak_free)),
            (Some(kind), None) if self.usage_over_request(kind, requested, used) > 0 => (
                [BYTES, INODES].map(|kind| used[kind].saturating_sub(self.free_space_drop(kind, free_before))),
                free_before,
            ),
            _ => (used, self.free()),
        };
        Measurement { requested, used, baseline, baseline_free, peak_free: self.free() }
    }

    /// Returns the size that the reserve should have. Half is kept at each release, in case there is another writer.
    pub fn reserve(&self, held: u64, has_stopped: bool) -> u64 {
        let resource = self.0[BYTES];
        let missing = resource.threshold.saturating_sub(resource.level.available);
        if has_stopped && missing > 0 {
            // More than half of the reserve is released only if that ends the disk pressure.
            return held.checked_sub(missing + resource.min_growth()).unwrap_or(held).min(held / 2);
        }
        if self.is_nearly_full() {
            return held / 2;
        }
        let spare = resource.level.available.saturating_sub(resource.low_watermark() + resource.margin / 2);
        (held + spare).min(resource.margin).max(held)
    }

    /// Returns why a volume may not be mounted yet. `stopped_at` is the request that it had when it was stopped.
    pub fn mount_refusal(&self, requested: u64, used: BytesAndInodes, stopped_at: Option<u64>) -> Option<String> {
        let kind = self.first_resource_below(ResourceState::high_watermark)?;
        let advice = if self.usage_over_request(kind, requested, used) > 0 {
            "raise the PVC's request, move the volume,"
        } else if stopped_at >= Some(requested) && used[kind] >= self.free()[kind] {
            "move the volume,"
        } else {
            return None;
        };
        Some(format!(
            "the volume {}, and its disk is nearly full: {advice} or make {} available on that disk",
            self.describe_usage(kind, requested, used),
            format_amount(kind, self.0[kind].high_watermark())
        ))
    }

    fn describe_usage(&self, kind: usize, requested: u64, used: BytesAndInodes) -> String {
        let shown = format_amount(kind, used[kind]);
        match self.usage_over_request(kind, requested, used) {
            0 => format!("uses {shown} and kept growing"),
            _ => format!("uses {shown}, too much for its request of {}", format_bytes(requested)),
        }
    }

    /// Returns the reason for evicting the pods that write to a PVC.
    pub fn eviction_reason(&self, claim: &str, volume: &Measurement) -> Reason {
        let kind = self.first_resource_below(ResourceState::low_watermark).unwrap_or(BYTES);
        let (resource, available) = (["storage", "inodes"][kind], format_amount(kind, self.free()[kind]));
        let usage = self.describe_usage(kind, volume.requested, volume.used);
        Reason::new(
            EVICTED,
            format!(
                "{LOW_RESOURCE_MESSAGE}: {resource}. Available: {available}. PVC {claim} {usage}. Its data is kept. "
            ),
        )
    }
}

/// Which of the node's own data shares a file system with volumes.
#[derive(Debug, Clone, Copy)]
pub struct DiskRoles {
    pub is_nodefs: bool,
    pub is_imagefs: bool,
}

/// Returns the free space below which deleted volumes are purged from a file system of this capacity. It is above every
/// level at which the kubelet evicts pods, reports pressure, removes images or refuses to mount a volume.
pub fn purge_watermarks(
    capacity: BytesAndInodes,
    roles: DiskRoles,
    thresholds: &Thresholds,
    image_gc_percent: u8,
) -> BytesAndInodes {
    [BYTES, INODES].map(|kind| {
        let capacity = capacity[kind];
        let [node, images] = SIGNALS[kind].map(|signal| thresholds.highest_threshold(signal, capacity));
        let collects_images = kind == BYTES && roles.is_imagefs && image_gc_percent < 100;
        let levels = [
            roles.is_nodefs.then_some(node),
            // `Filesystem` applies both signals to nodefs.
            (roles.is_nodefs || roles.is_imagefs).then_some(images),
            collects_images.then(|| capacity - capacity / 100 * u64::from(image_gc_percent)),
        ];
        let threshold = levels.into_iter().flatten().max().unwrap_or(0);
        // A file system without a fixed number of inodes reports none.
        ResourceState::new(kind, SignalLevel { available: 0, capacity }, threshold).high_watermark().min(capacity)
    })
}

/// Formats bytes or inodes for a message. Bytes are rounded up to whole MiB, which are easier to read.
fn format_amount(kind: usize, amount: u64) -> String {
    match kind {
        BYTES if amount >> 20 > 0 => format_bytes(amount.next_multiple_of(1 << 20)),
        BYTES => format_bytes(amount),
        _ => format!("{amount} inodes"),
    }
}

pub fn max_amounts(one: BytesAndInodes, other: BytesAndInodes) -> BytesAndInodes {
    [one[BYTES].max(other[BYTES]), one[INODES].max(other[INODES])]
}

/// Whether the pod can write to its volume of this name, and may be evicted for that.
pub fn is_evictable_writer(pod: &Pod, name: &str) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let claim = volumes.find(|it| it.name == name).and_then(|it| it.persistent_volume_claim.as_ref());
    let containers = pod::init_and_regular_containers(pod);
    let mut mounts = containers.flat_map(|it| it.volume_mounts.iter().flatten());
    is_evictable(pod)
        && claim.is_none_or(|claim| claim.read_only != Some(true))
        && mounts.any(|it| it.name == name && it.read_only != Some(true))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::eviction::{Config, defaults};
    use crate::testing::pod_of;

    const MI: u64 = 1 << 20;

    /// Has 1600Mi and 100,000 inodes: a threshold of 240Mi and a margin of 100Mi.
    fn disk(free_mi: u64, inodes: u64) -> Filesystem {
        let thresholds = Thresholds::parse(&Config { hard: Some(&defaults()), ..Config::default() }).expect("valid");
        let levels = [(free_mi * MI, 1600 * MI), (inodes, 100_000)];
        Filesystem::new(levels.map(|(available, capacity)| SignalLevel { available, capacity }), &thresholds)
    }

    fn volume(baseline_mi: u64, used_mi: u64) -> Measurement {
        let (used, baseline) = ([used_mi * MI, 1], [baseline_mi * MI, 1]);
        Measurement { requested: 100 * MI, used, baseline, ..Measurement::default() }
    }

    /// Requests more than the disk has. At its baseline, the disk had 400Mi available.
    fn oversized(baseline_mi: u64, used_mi: u64) -> Measurement {
        Measurement { requested: 100 << 30, baseline_free: [400 * MI, 90_000], ..volume(baseline_mi, used_mi) }
    }

    #[test]
    fn deleted_volumes_are_purged_before_anything_else_reacts() {
        let soft = [("nodefs.available".to_owned(), "25%".to_owned())].into();
        let soft_grace = [("nodefs.available".to_owned(), std::time::Duration::ZERO)].into();
        let config = Config { hard: Some(&defaults()), soft: Some(&soft), soft_grace, ..Config::default() };
        let thresholds = Thresholds::parse(&config).expect("valid");
        for (is_nodefs, is_imagefs, image_gc_percent, expected_mi) in
            [(false, false, 50, 250), (true, false, 50, 650), (false, true, 100, 490), (true, true, 50, 1050)]
        {
            let roles = DiskRoles { is_nodefs, is_imagefs };
            let found = purge_watermarks([1600 * MI, 0], roles, &thresholds, image_gc_percent);
            assert_eq!(found, [expected_mi * MI, 0], "{roles:?}");
        }
        assert!(disk(490, 90_000).has_recovered());
    }

    #[test]
    fn only_a_growing_volume_on_a_low_disk_is_stopped() {
        for (free, baseline, used, expected) in [
            (290, 0, 900, None),
            (289, 0, 900, Some(800)),
            (101, 0, 100, None),
            (100, 0, 100, Some(0)),
            (0, 900, 912, None),
            (0, 900, 913, Some(813)),
        ] {
            assert_eq!(
                disk(free, 90_000).evictable_excess(&volume(baseline, used)),
                expected.map(|mi| mi * MI),
                "{free} {used}"
            );
        }
    }

    #[test]
    fn a_volume_within_its_request_is_stopped_only_if_that_helps() {
        for (why, free, volumes, expected) in [
            ("the disk is not short", 290, vec![oversized(500, 610)], None),
            ("it took the space", 280, vec![oversized(700, 700), oversized(500, 620)], Some(1)),
            ("something else took most", 280, vec![oversized(500, 550)], None),
            (
                "volumes took it together",
                280,
                vec![oversized(300, 340), oversized(300, 345), oversized(0, 35)],
                Some(1),
            ),
            ("the disk has room for it to double", 280, vec![oversized(500, 520), oversized(0, 100)], None),
            ("the one over its request grows less", 280, vec![volume(200, 220), oversized(500, 600)], Some(1)),
            ("the one over its request grows more", 280, vec![volume(200, 270), oversized(500, 550)], Some(0)),
            ("it is furthest over", 280, vec![volume(200, 300), volume(400, 420), oversized(500, 500)], Some(1)),
        ] {
            assert_eq!(disk(free, 90_000).select_volume_to_stop(&volumes), expected, "{why}");
        }
        let files = Measurement { used: [MI, 87_000], ..oversized(1, 1) };
        assert_eq!(disk(900, 3_000).select_volume_to_stop(&[files]), Some(0));
    }

    #[test]
    fn space_that_went_elsewhere_does_not_excuse_later_growth() {
        let mut last = disk(1000, 90_000).record_measurement(100 << 30, [300 * MI, 1], None, [0; 2]);
        for (free, used, expected) in [(200, 320, None), (195, 325, None), (190, 330, None), (185, 335, Some(0))] {
            let disk = disk(free, 90_000);
            last = disk.record_measurement(last.requested, [used * MI, 1], Some(&last), [0; 2]);
            let evictable = [last];
            assert_eq!(disk.select_volume_to_stop(&evictable), expected, "{free}");
            disk.reset_baseline_unless_cause(&mut last, &evictable);
        }
    }

    #[test]
    fn baselines_are_renewed_on_the_way_to_a_shortage() {
        let is_due = |(before, free): (u64, u64)| disk(free, 90_000).is_nearing_low([before * MI, 90_000]);
        assert_eq!([(890, 590), (890, 589), (300, 291), (890, 289)].map(is_due), [false, true, false, false]);
    }

    #[test]
    fn a_request_also_covers_a_share_of_the_inodes() {
        let files = |count| Measurement { used: [MI, count], ..volume(1, 1) };
        assert_eq!([6_250, 90_000].map(|count| disk(900, 10).evictable_excess(&files(count))), [Some(0), Some(83_750)]);
        assert_eq!(disk(0, 10).evictable_excess(&files(90_000)), None, "it is not what the disk lacks most");
    }

    #[test]
    fn growth_counts_from_before_the_shortage() {
        let baseline = |free, last: Option<&Measurement>, before: u64| {
            disk(free, 90_000).record_measurement(MI, [900 * MI, 1], last, [before * MI, 90_000]).baseline[BYTES] / MI
        };
        assert_eq!([300, 0].map(|free| baseline(free, Some(&volume(5, 6)), 1000)), [900, 5]);
        assert_eq!(baseline(0, None, 1000), 0, "it filled the disk before its first measurement");
        assert_eq!(baseline(0, None, 0), 900, "the disk was full when it was mounted");
        let within = disk(0, 90_000).record_measurement(900 * MI, [900 * MI, 1], None, [1000 * MI, 90_000]);
        assert_eq!(within.baseline, within.used, "one within its request must be seen to grow");
    }

    #[test]
    fn a_low_disk_is_measured_only_while_it_fills() {
        let needs_measuring = |used, peak: u64| {
            disk(200, 90_000).needs_measuring(&Measurement { peak_free: [peak * MI, 0], ..volume(used, used) })
        };
        assert_eq!(
            [needs_measuring(500, 200), needs_measuring(500, 220), needs_measuring(10, 220), needs_measuring(10, 300)],
            [false, true, false, true]
        );
    }

    #[test]
    fn the_reserve_never_causes_a_shortage_and_is_released_in_parts() {
        for (free, held, has_stopped, expected) in [
            (1000, 0, false, 100),
            (370, 0, false, 30),
            (100, 100, false, 100),
            (280, 100, true, 100),
            (230, 100, true, 50),
            (180, 100, true, 27),
            (0, 100, true, 50),
            (0, 50, false, 25),
        ] {
            assert_eq!(disk(free, 90_000).reserve(held * MI, has_stopped) / MI, expected, "{free} {held}");
        }
    }

    #[test]
    fn a_stopped_volume_waits_for_more_space_than_the_reserve_frees() {
        let mount_refusal =
            |free, requested: u64| disk(free, 90_000).mount_refusal(requested * MI, [900 * MI, 1], Some(16 * MI));
        assert!(
            mount_refusal(489, 16)
                .is_some_and(|why| why.contains("uses 900Mi") && why.contains("make 490Mi available"))
        );
        assert_eq!([mount_refusal(490, 16), mount_refusal(0, 900)], [None, None]);
        let within =
            |free, used: u64, stopped_at| disk(free, 90_000).mount_refusal(100 << 30, [used * MI, 1], stopped_at);
        let stopped = Some(100 << 30);
        assert!(within(489, 900, stopped).is_some_and(|why| why.contains("kept growing") && !why.contains("raise")));
        assert_eq!([within(490, 900, stopped), within(400, 300, stopped), within(0, 900, None)], [None, None, None]);
    }

    #[test]
    fn readers_and_critical_pods_are_not_stopped() {
        let check = |claim: bool, mount: bool, priority: i32| {
            let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": claim}});
            let container = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v", "readOnly": mount}]});
            is_evictable_writer(
                &pod_of(json!({"volumes": [volume], "containers": [container], "priority": priority})),
                "v",
            )
        };
        assert!(check(false, false, 0));
        assert!(!check(true, false, 0) && !check(false, true, 0) && !check(false, false, 2_000_000_000));
    }
}

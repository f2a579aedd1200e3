//! Protects a disk from directory volumes that outgrow their requests, which nothing enforces.
//!
//! Stopping a pod frees nothing in its volume, so it helps only if the volume is still growing. The kubelet stops it
//! slightly above the eviction threshold, so that other pods are not evicted for it. A fast writer can fill the disk
//! before that. For this case the kubelet reserves space, and releases it after the writer has stopped.

use k8s_openapi::api::core::v1::Pod;

use crate::eviction::{Level, Signal, Thresholds};
use crate::pod;
use crate::reason::Reason;
use crate::victim::{EVICTED, LOW, bytes, may_end};

/// Bytes and inodes, in this order.
pub type Amounts = [u64; 2];
const BYTES: usize = 0;
const INODES: usize = 1;
/// A file system's margin is a sixteenth of its capacity, up to this.
const MAX_MARGIN: Amounts = [256 << 20, 16 << 10];

/// The state of a file system's bytes or inodes.
#[derive(Debug, Clone, Copy)]
struct Gauge {
    level: Level,
    threshold: u64,
    margin: u64,
}

impl Gauge {
    /// With less than this available, growing volumes are stopped.
    fn short_below(self) -> u64 {
        self.threshold + self.margin / 2
    }

    /// With this much available, they may be mounted again.
    fn recovered_at(self) -> u64 {
        self.short_below() + 2 * self.margin
    }

    /// Less growth than this does not justify stopping a pod.
    fn step(self) -> u64 {
        (self.margin / 8).max(1)
    }
}

/// A file system that holds directory volumes.
#[derive(Debug, Clone, Copy)]
pub struct Filesystem([Gauge; 2]);

/// The last measurement of a volume.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measurement {
    pub requested: u64,
    pub used: Amounts,
    /// Its usage before its file system ran low on space, or when another volume was last stopped.
    pub baseline: Amounts,
    /// The most that its file system has had available since the measurement.
    pub peak_free: Amounts,
}

impl Filesystem {
    pub fn new(levels: [Level; 2], thresholds: &Thresholds) -> Self {
        use Signal::{ImagefsAvailable, ImagefsInodesFree, NodefsAvailable, NodefsInodesFree};
        let signals = [[NodefsAvailable, ImagefsAvailable], [NodefsInodesFree, ImagefsInodesFree]];
        Self([BYTES, INODES].map(|kind| {
            let level = levels[kind];
            let [node, images] = signals[kind].map(|signal| thresholds.kept(signal, level.capacity));
            Gauge { level, threshold: node.max(images), margin: (level.capacity / 16).min(MAX_MARGIN[kind]) }
        }))
    }

    pub fn free(&self) -> Amounts {
        self.0.map(|gauge| gauge.level.available)
    }

    /// Bytes come first, because XFS reports fewer inodes as it runs out of bytes.
    fn lacks(&self, level: impl Fn(Gauge) -> u64) -> Option<usize> {
        self.0.iter().position(|gauge| gauge.level.available < level(*gauge))
    }

    pub fn is_short(&self) -> bool {
        self.lacks(Gauge::short_below).is_some()
    }

    pub fn has_recovered(&self) -> bool {
        self.lacks(Gauge::recovered_at).is_none()
    }

    pub fn is_nearly_full(&self) -> bool {
        self.free()[BYTES] < self.0[BYTES].margin / 4
    }

    /// Whether writing this many bytes would make it short.
    pub fn is_short_after(&self, written: u64) -> bool {
        self.free()[BYTES].saturating_sub(written) < self.0[BYTES].short_below()
    }

    /// Whether it is short, and has lost enough since it had `before` to look for the cause.
    pub fn is_draining(&self, before: Amounts) -> bool {
        self.lacks(Gauge::short_below)
            .is_some_and(|kind| before[kind].saturating_sub(self.free()[kind]) > self.0[kind].step() / 4)
    }

    /// A request covers the same share of the inodes as of the bytes.
    fn excess(&self, kind: usize, requested: u64, used: Amounts) -> u64 {
        let [all, all_bytes] = [kind, BYTES].map(|kind| u128::from(self.0[kind].level.capacity));
        let allowed = (u128::from(requested) * all).checked_div(all_bytes).and_then(|it| u64::try_from(it).ok());
        used[kind].saturating_sub(allowed.unwrap_or(u64::MAX))
    }

    /// Returns how far a volume is over its request, if the file system is short and stopping the volume would help.
    pub fn overrun(&self, volume: &Measurement) -> Option<u64> {
        let kind = self.lacks(Gauge::short_below)?;
        let has_grown = volume.used[kind].saturating_sub(volume.baseline[kind]) >= self.0[kind].step();
        Some(self.excess(kind, volume.requested, volume.used)).filter(|excess| *excess > 0 && has_grown)
    }

    /// Whether the volume would have to be stopped if it had taken all that the file system has lost.
    pub fn suspects(&self, volume: &Measurement) -> bool {
        let used = [BYTES, INODES].map(|kind| volume.used[kind] + self.lost(kind, volume.peak_free));
        self.is_draining(volume.peak_free) && self.overrun(&Measurement { used, ..*volume }).is_some()
    }

    fn lost(&self, kind: usize, before: Amounts) -> u64 {
        before[kind].saturating_sub(self.free()[kind])
    }

    /// Records a measurement that has just ended. A volume without a `last` one may have taken whatever the file
    /// system has lost since it had `free_before`.
    pub fn measured(
        &self,
        requested: u64,
        used: Amounts,
        last: Option<&Measurement>,
        free_before: Amounts,
    ) -> Measurement {
        let baseline = match last {
            _ if !self.is_short() => used,
            Some(last) => last.baseline,
            None => [BYTES, INODES].map(|kind| used[kind].saturating_sub(self.lost(kind, free_before))),
        };
        Measurement { requested, used, baseline, peak_free: self.free() }
    }

    /// Returns the size that the reserve should have. Half is kept at each release, in case there is another writer.
    pub fn reserve(&self, held: u64, has_stopped: bool) -> u64 {
        let gauge = self.0[BYTES];
        let missing = gauge.threshold.saturating_sub(gauge.level.available);
        if has_stopped && missing > 0 {
            // More is released only if that ends the disk pressure.
            return held.checked_sub(missing + gauge.step()).unwrap_or(held).min(held / 2);
        }
        if self.is_nearly_full() {
            return held / 2;
        }
        let spare = gauge.level.available.saturating_sub(gauge.short_below() + gauge.margin / 2);
        (held + spare).min(gauge.margin).max(held)
    }

    /// Returns why a stopped volume may not be mounted yet.
    pub fn refusal(&self, requested: u64, used: Amounts) -> Option<String> {
        let kind = self.lacks(Gauge::recovered_at).filter(|kind| self.excess(*kind, requested, used) > 0)?;
        Some(format!(
            "the volume {}, and its disk is nearly full: raise the PVC's request, move the volume, or make {} \
             available on that disk",
            describe(kind, requested, used),
            amount(kind, self.0[kind].recovered_at())
        ))
    }

    /// Returns the reason for evicting the pods that write to a PVC.
    pub fn reason(&self, claim: &str, volume: &Measurement) -> Reason {
        let kind = self.lacks(Gauge::short_below).unwrap_or(BYTES);
        let (resource, available) = (["storage", "inodes"][kind], amount(kind, self.free()[kind]));
        let usage = describe(kind, volume.requested, volume.used);
        Reason::new(
            EVICTED,
            format!("{LOW}: {resource}. Available: {available}. PVC {claim} {usage}. Its data is kept. "),
        )
    }
}

/// Whole MiB are easier to read.
fn amount(kind: usize, amount: u64) -> String {
    match kind {
        BYTES if amount >> 20 > 0 => bytes(amount.next_multiple_of(1 << 20)),
        BYTES => bytes(amount),
        _ => format!("{amount} inodes"),
    }
}

fn describe(kind: usize, requested: u64, used: Amounts) -> String {
    format!("uses {}, too much for its request of {}", amount(kind, used[kind]), bytes(requested))
}

/// Whether the pod can write to its volume of this name, and may be evicted for that.
pub fn is_stoppable_writer(pod: &Pod, name: &str) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let claim = volumes.find(|it| it.name == name).and_then(|it| it.persistent_volume_claim.as_ref());
    let containers = pod::init_containers(pod).iter().chain(pod::containers(pod));
    let mut mounts = containers.flat_map(|it| it.volume_mounts.iter().flatten());
    may_end(pod)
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
        Filesystem::new(levels.map(|(available, capacity)| Level { available, capacity }), &thresholds)
    }

    fn volume(baseline_mi: u64, used_mi: u64) -> Measurement {
        Measurement { requested: 100 * MI, used: [used_mi * MI, 1], baseline: [baseline_mi * MI, 1], peak_free: [0; 2] }
    }

    #[test]
    fn only_a_growing_volume_over_its_request_on_a_short_disk_is_stopped() {
        for (free, baseline, used, expected) in [
            (290, 0, 900, None),
            (289, 0, 900, Some(800)),
            (0, 0, 100, None),
            (0, 900, 912, None),
            (0, 900, 913, Some(813)),
        ] {
            assert_eq!(
                disk(free, 90_000).overrun(&volume(baseline, used)),
                expected.map(|mi| mi * MI),
                "{free} {used}"
            );
        }
    }

    #[test]
    fn a_request_also_covers_a_share_of_the_inodes() {
        let files = |count| Measurement { used: [MI, count], ..volume(1, 1) };
        assert_eq!([6_250, 90_000].map(|count| disk(900, 10).overrun(&files(count))), [None, Some(83_750)]);
        assert_eq!(disk(0, 10).overrun(&files(90_000)), None, "it is not what the disk lacks most");
    }

    #[test]
    fn growth_counts_from_before_the_shortage() {
        let baseline = |free, last: Option<&Measurement>, before: u64| {
            disk(free, 90_000).measured(MI, [900 * MI, 1], last, [before * MI, 90_000]).baseline[BYTES] / MI
        };
        assert_eq!([300, 0].map(|free| baseline(free, Some(&volume(5, 6)), 1000)), [900, 5]);
        assert_eq!(baseline(0, None, 1000), 0, "it filled the disk before its first measurement");
        assert_eq!(baseline(0, None, 0), 900, "the disk was full when it was mounted");
    }

    #[test]
    fn a_short_disk_is_searched_only_when_it_loses_space() {
        let suspects = |used, peak: u64| {
            disk(200, 90_000).suspects(&Measurement { peak_free: [peak * MI, 0], ..volume(used, used) })
        };
        assert_eq!(
            [suspects(500, 200), suspects(500, 220), suspects(10, 220), suspects(10, 300)],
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
        let refusal = |free, requested: u64| disk(free, 90_000).refusal(requested * MI, [900 * MI, 1]);
        assert!(refusal(489, 16).is_some_and(|why| why.contains("uses 900Mi") && why.contains("make 490Mi available")));
        assert_eq!([refusal(490, 16), refusal(0, 900)], [None, None]);
    }

    #[test]
    fn readers_and_critical_pods_are_not_stopped() {
        let check = |claim: bool, mount: bool, priority: i32| {
            let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": claim}});
            let container = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v", "readOnly": mount}]});
            is_stoppable_writer(
                &pod_of(json!({"volumes": [volume], "containers": [container], "priority": priority})),
                "v",
            )
        };
        assert!(check(false, false, 0));
        assert!(!check(true, false, 0) && !check(false, true, 0) && !check(false, false, 2_000_000_000));
    }
}

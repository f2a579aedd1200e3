//! VolumeBinding with the StorageCapacityScoring gate (KEP-4049): scores nodes by how much of their storage a pod would use.
//!
//! If existing PVs match on a node, only those count. Otherwise the CSIStorageCapacity objects for new volumes do.

use std::collections::BTreeMap;

use api::volumes::class_of;
use serde_json::Value;

use super::{Args, NAME, PodVolumes, UnboundClaim, VolumeBinding, requested_bytes};
use crate::event::Event;
use crate::extension_point::Point;
use crate::framework::{Cycle, Plugin, PreFilter, Score};
use crate::node::NodeInfo;
use crate::plugins::node_resources_fit::{MAX_SHAPE_SCORE, ShapePoint, interpolate, validate_shape};
use crate::plugins::{ArgsError, Row, parse_args};
use crate::pod::PodInfo;
use crate::quantity;
use crate::selector::Selector;
use crate::snapshot::Snapshot;

/// Replaces the plugin's row in the table.
pub(crate) const PLUGIN_ROW: Row =
    Row { name: NAME, points: &[Point::Filter, Point::Score, Point::Reserve, Point::PreBind], weight: 1, build };

/// Prefers the node with the most free storage.
const DEFAULT_SHAPE: [ShapePoint; 2] =
    [ShapePoint { utilization: 0, score: MAX_SHAPE_SCORE }, ShapePoint { utilization: 100, score: 0 }];

struct ScoringVolumeBinding {
    shape: Vec<ShapePoint>,
}

fn build(args: &Value) -> Result<Box<dyn Plugin>, ArgsError> {
    let shape =
        parse_args::<Args>(args)?.shape.filter(|shape| !shape.is_empty()).unwrap_or_else(|| DEFAULT_SHAPE.into());
    validate_shape("shape", &shape)?;
    Ok(Box::new(ScoringVolumeBinding { shape }))
}

impl Plugin for ScoringVolumeBinding {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        VolumeBinding.pre_filter(cycle)
    }

    fn pre_score<'a>(&'a self, cycle: Cycle<'a>, _feasible: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        let volumes =
            PodVolumes::new(&cycle.snapshot.storage, cycle.pod).ok().filter(|volumes| !volumes.waiting.is_empty())?;
        let pools = volumes.waiting.iter().map(|waiting| pools(cycle.snapshot, waiting)).collect();
        Some(Box::new(UtilizationScorer { shape: &self.shape, volumes, pools }))
    }

    fn queueing_hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
        VolumeBinding.queueing_hint(pod, event)
    }
}

/// The nodes that a CSIStorageCapacity applies to, and its available bytes.
type CapacityPool<'a> = (&'a Selector, i64);

/// Returns the pools in which a PVC can be provisioned.
fn pools<'a>(snapshot: &'a Snapshot, waiting: &UnboundClaim<'_>) -> Vec<CapacityPool<'a>> {
    let requested = requested_bytes(waiting.claim);
    let reported = snapshot.storage.capacities.iter().filter(|_| waiting.room.is_some());
    let fitting = reported.filter(|(_, it)| *it.class == *class_of(waiting.claim) && it.largest >= requested);
    fitting
        .filter_map(|(key, it)| Some((&it.nodes, snapshot.csi.available.get(key).copied().or(it.largest)?)))
        .collect()
}

struct UtilizationScorer<'a> {
    shape: &'a [ShapePoint],
    volumes: PodVolumes<'a>,
    /// One list for each PVC in `volumes.waiting`.
    pools: Vec<Vec<CapacityPool<'a>>>,
}

impl Score for UtilizationScorer<'_> {
    fn score(&self, node: &NodeInfo) -> i64 {
        let matches = self.volumes.match_pvs(node).unwrap_or_default();
        // The requested and the available bytes of each StorageClass.
        let mut classes = BTreeMap::<&str, (i128, i128)>::new();
        for (claim, volume) in &matches {
            let size = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage"));
            let (requested, available) = classes.entry(class_of(claim)).or_default();
            *requested += i128::from(requested_bytes(claim).unwrap_or(0));
            *available += i128::from(size.map_or(0, quantity::value));
        }
        for (waiting, pools) in self.volumes.waiting.iter().zip(&self.pools).filter(|_| matches.is_empty()) {
            let near = pools.iter().filter(|(nodes, _)| nodes.matches(&node.labels));
            let Some(largest) = near.map(|(_, bytes)| *bytes).max() else { continue };
            let (requested, available) = classes.entry(class_of(waiting.claim)).or_default();
            *requested += i128::from(requested_bytes(waiting.claim).unwrap_or(0));
            *available = i128::from(largest).max(*available);
        }
        let percent = |&(requested, available): &(i128, i128)| {
            (requested * 100).checked_div(available).and_then(|it| i64::try_from(it).ok()).unwrap_or(100)
        };
        let (sum, count) =
            classes.values().fold((0, 0), |(sum, n), it| (sum + interpolate(self.shape, percent(it)), n + 1));
        // The mean, rounded to the nearest integer.
        (sum + count / 2) / i64::max(count, 1)
    }
}

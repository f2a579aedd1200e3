//! VolumeBinding with the StorageCapacityScoring gate.

use std::sync::Arc;

use features::{Features, Version};
use serde_json::{Value, from_value, json};

use crate::framework::Cycle;
use crate::plugins::testing::cluster;
use crate::plugins::volume_binding::NAME;
use crate::profile::{Profile, ProfileConfig};
use crate::snapshot::Snapshot;
use crate::storage::Capacity;
use crate::testing::{labelled, pod};

/// Node `a` has 40Gi and node `b` 100Gi. Each of the PVCs `x` and `y` requests 10Gi.
fn snapshot() -> Snapshot {
    let mut snapshot = cluster(["a", "b"].map(|name| labelled(name, json!({"zone": name}))), []);
    let class = json!({"provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer"});
    snapshot.storage.classes.insert("c".into(), Arc::new(from_value(class).expect("a StorageClass")));
    snapshot.storage.measured.insert("p".into());
    for (zone, size, name) in [("a", "40Gi", "x"), ("b", "100Gi", "y")] {
        let key = ("default".into(), name.into());
        let claim = json!({"spec": {"storageClassName": "c", "resources": {"requests": {"storage": "10Gi"}}}});
        snapshot.storage.claims.insert(key.clone(), Arc::new(from_value(claim).expect("a PVC")));
        let object = json!({"storageClassName": "c", "capacity": size, "maximumVolumeSize": "10Gi",
            "nodeTopology": {"matchLabels": {"zone": zone}}});
        let object = from_value(object).expect("a CSIStorageCapacity");
        snapshot.storage.capacities.insert(key.clone(), Capacity::new(&object));
        snapshot.csi.set_capacity(key, Some(&object));
    }
    snapshot
}

fn profile(version: Version, args: Value) -> Option<Profile> {
    let config = ProfileConfig { args: [(NAME.to_owned(), args)].into(), ..ProfileConfig::default() };
    Profile::with_features(&config, Features::of(version)).ok()
}

fn scores(snapshot: &Snapshot, args: Value, claims: &[&str]) -> Vec<i64> {
    let volume = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    let pod = &pod("p", json!({"spec": {"volumes": Vec::from_iter(claims.iter().map(volume))}}));
    let profile = profile(Version::V1_37, args).expect("a valid profile");
    let (plugin, _) = profile.scores().find(|(plugin, _)| plugin.name == NAME).expect("a scoring plugin");
    let score = plugin.pre_score(Cycle { snapshot, pod }, &[]);
    score.iter().flat_map(|score| snapshot.nodes().iter().map(|node| score.score(node))).collect()
}

#[test]
fn the_shape_maps_utilization_to_a_score() {
    assert_eq!(scores(&snapshot(), Value::Null, &[]), [0; 0]);
    assert_eq!(scores(&snapshot(), Value::Null, &["x"]), [75, 90]);
    assert_eq!(scores(&snapshot(), Value::Null, &["x", "y"]), [50, 80]);
    let packing = json!({"shape": [{"utilization": 0, "score": 0}, {"utilization": 100, "score": 10}]});
    assert_eq!(scores(&snapshot(), packing.clone(), &["x"]), [25, 10]);
    assert!(profile(Version::V1_36, packing).is_none());
    assert!(profile(Version::V1_37, json!({"shape": [{"utilization": 101, "score": 0}]})).is_none());
}

#[test]
fn a_matching_pv_counts_instead_of_the_reported_capacity() {
    let mut snapshot = snapshot();
    let terms = json!([{"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a"]}]}]);
    let volume = json!({"spec": {"capacity": {"storage": "20Gi"}, "storageClassName": "c",
        "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
    snapshot.storage.volumes.insert("v".into(), Arc::new(from_value(volume).expect("a PV")));
    assert_eq!(scores(&snapshot, Value::Null, &["x"]), [50, 90]);
}

//! Builds the objects that bring an orphaned directory back into a cluster.

use api::volumes::{LOCAL, PROVISIONED_BY};
use serde_json::{Value, json};

use crate::record::Record;
use crate::volume::{CREATED, LIMITED, affinity};

/// Returns a List of a PV and a PVC that are reserved for each other, or `None` if the record names no PVC.
///
/// `hostname` is the node's `kubernetes.io/hostname` label. The policy is `Retain`, so a mistake can be undone.
pub fn adoption_manifest(record: &Record, hostname: Option<&str>) -> Option<Value> {
    let (namespace, name) = record.claim.split_once('/')?;
    let or = |value: &str, default: &str| json!(if value.is_empty() { default } else { value });
    let (provisioner, class) = if record.is_limited { (LIMITED, "local-limited") } else { (LOCAL, "local") };
    let (class, size) = (or(&record.storage_class, class), json!({"storage": or(&record.capacity, "1Gi")}));
    let modes = if record.access_modes.is_empty() { json!(["ReadWriteOnce"]) } else { json!(record.access_modes) };
    // The type decides whether fsGroup changes the files' permissions, so it stays as it was.
    let (kind, source) = match record.is_local || record.is_limited {
        true => ("local", json!({"path": record.path})),
        false => ("hostPath", json!({"path": record.path, "type": "Directory"})),
    };
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": record.name(), "annotations": {PROVISIONED_BY: provisioner, CREATED: "true"}},
        "spec": {
            kind: source, "nodeAffinity": affinity(&record.node, hostname), "persistentVolumeReclaimPolicy": "Retain",
            "accessModes": modes, "capacity": size, "storageClassName": class,
            "claimRef": {"namespace": namespace, "name": name},
        },
    });
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": namespace, "name": name},
        "spec": {"volumeName": record.name(), "accessModes": modes, "resources": {"requests": size}, "storageClassName": class},
    });
    Some(json!({"apiVersion": "v1", "kind": "List", "items": [volume, claim]}))
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn the_pv_and_pvc_of_an_adoption_bind() {
        assert_eq!(adoption_manifest(&Record::from_path("/data/v"), None), None);
        for (is_local, is_limited) in [(true, false), (false, false), (false, true)] {
            let record = Record { claim: "db/data".into(), node: "n".into(), is_local, ..Record::from_path("/data/v") };
            let record = Record { is_limited, ..record };
            let items = adoption_manifest(&record, Some("host")).expect("a manifest")["items"].take();
            let (volume, claim) = from_value(items).expect("a PV and a PVC");
            assert!(api::volumes::is_promised(&volume, &claim));
            assert_eq!(crate::limited::is_size_limited(&volume), is_limited);
            assert_eq!(api::volumes::mismatch_reason(&volume, &claim), None);
            assert_eq!(
                (crate::volume::directory(&volume), crate::volume::node_name(&volume)),
                (Some(&*record.path), Some("n"))
            );
        }
    }
}

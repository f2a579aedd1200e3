//! Decides whether a node may delete a volume's directory.

use k8s_openapi::api::core::v1::PersistentVolume;

use crate::record::Record;
use crate::volume::directory;

/// The action for a recorded directory that no pod uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// A PV refers to the directory and does not order its deletion.
    Keep,
    /// No PV refers to the directory. Keep it and report it.
    Orphaned,
    /// The recorded PV was released by the recorded PVC, and its policy is `Delete`.
    Delete,
    /// The recorded PV was released by another PVC than the one that last used the data, or does not know that the data
    /// was moved, as after a restore. Keep the directory, and stop holding the PV.
    Disown,
}

/// Decides from the PV of the record's name, which must come from a consistent read.
pub fn decide(record: &Record, volume: Option<&PersistentVolume>) -> Decision {
    let Some(volume) = volume.filter(|volume| refers_to(volume, record)) else { return Decision::Orphaned };
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let Some(live) = Record::of(volume, &record.node) else { return Decision::Keep };
    // The phase lags when an administrator clears the claim's UID in order to bind the PV again.
    let is_released = phase(volume) == Some("Released") && !live.claim_uid.is_empty();
    match is_released && policy == Some("Delete") && !record.uid.is_empty() && live.uid == record.uid {
        false => Decision::Keep,
        true if live.claim_uid == record.claim_uid && (record.moved_to.is_none() || live.moved_to.is_some()) => {
            Decision::Delete
        }
        true => Decision::Disown,
    }
}

/// Whether a migrated record, which has no UID, belongs to this PV. One that is newer than the directory was restored
/// from a manifest, and owns the data only once it is bound.
pub fn owns_legacy_directory(record: &Record, volume: &PersistentVolume) -> bool {
    let Some(created) = record.legacy_created else { return false };
    let is_original = volume.metadata.creation_timestamp.as_ref().is_some_and(|time| time.0.as_second() <= created);
    directory(volume) == Some(&record.path) && (is_original || phase(volume) == Some("Bound"))
}

fn refers_to(volume: &PersistentVolume, record: &Record) -> bool {
    let paths = volume.spec.iter().flat_map(|spec| {
        spec.local.iter().map(|local| &local.path).chain(spec.host_path.iter().map(|source| &source.path))
    });
    paths.map(std::path::Path::new).any(|path| path == record.path)
}

fn phase(volume: &PersistentVolume) -> Option<&str> {
    volume.status.as_ref()?.phase.as_deref()
}

#[cfg(test)]
mod tests {
    use api::volumes::{LOCAL, PROVISIONED_BY};
    use serde_json::{Value, json};

    use super::*;

    fn released_with(pointer: &str, value: Value) -> PersistentVolume {
        let mut volume = json!({
            "metadata": {"name": "v", "uid": "u", "annotations": {PROVISIONED_BY: LOCAL}, "creationTimestamp": "1970-01-01T00:01:00Z"},
            "spec": {"local": {"path": "/data/v"}, "claimRef": {"uid": "c"}, "persistentVolumeReclaimPolicy": "Delete"},
            "status": {"phase": "Released"}});
        *volume.pointer_mut(pointer).expect("a field") = value;
        serde_json::from_value(volume).expect("a PV")
    }

    #[test]
    fn only_the_recorded_pv_orders_a_deletion() {
        let record = Record::of(&released_with("/status/phase", json!("Bound")), "n").expect("provisioned");
        assert_eq!(decide(&record, None), Decision::Orphaned);
        let stale = Record { moved_to: Some(crate::record::MoveDestination::default()), ..record.clone() };
        assert_eq!(decide(&stale, Some(&released_with("/status/phase", json!("Released")))), Decision::Disown);
        for (pointer, value, expected) in [
            ("/status/phase", json!("Released"), Decision::Delete),
            ("/status/phase", json!("Bound"), Decision::Keep),
            ("/status/phase", json!("Available"), Decision::Keep),
            ("/status/phase", json!("Failed"), Decision::Keep),
            ("/spec/persistentVolumeReclaimPolicy", json!("Retain"), Decision::Keep),
            ("/spec/persistentVolumeReclaimPolicy", json!("Recycle"), Decision::Keep),
            ("/metadata/uid", json!("restored"), Decision::Keep),
            ("/metadata/annotations", json!({}), Decision::Keep),
            ("/spec/claimRef", Value::Null, Decision::Keep),
            ("/spec/claimRef/uid", json!("earlier"), Decision::Disown),
            ("/spec/local/path", json!("/other/v"), Decision::Orphaned),
        ] {
            assert_eq!(decide(&record, Some(&released_with(pointer, value.clone()))), expected, "{pointer}={value}");
        }
    }

    #[test]
    fn a_migrated_record_does_not_trust_a_restored_pv_until_it_is_bound() {
        for (created, phase, expected) in [(60, "Released", true), (59, "Released", false), (59, "Bound", true)] {
            let record = Record { legacy_created: Some(created), ..Record::from_path("/data/v") };
            let volume = released_with("/status/phase", json!(phase));
            assert_eq!(owns_legacy_directory(&record, &volume), expected, "{created} {phase}");
            assert_eq!(decide(&record, Some(&volume)), Decision::Keep);
        }
    }
}

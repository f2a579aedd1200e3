//! Decides which volumes are backed up, which of them together, and where. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use local_volumes::backups::{ENABLED_ANNOTATION, STATUS_ANNOTATION, Status};
use local_volumes::{Record, moves};

use crate::objects::is_ephemeral;

/// A volume that should have backups.
#[derive(Clone, Debug)]
pub struct Protected {
    pub record: Record,
    pub status: Status,
    /// Whether its node has ever created it.
    pub was_created: bool,
}

fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Returns the bound built-in volumes, except ephemeral and excluded ones. A PVC's annotation overrides its namespace's.
pub fn protected(
    volumes: &[PersistentVolume],
    claims: &[PersistentVolumeClaim],
    namespaces: &[Namespace],
) -> Vec<Protected> {
    let claims = BTreeMap::from_iter(claims.iter().map(|claim| (claim.metadata.uid.as_deref(), claim)));
    let defaults = namespaces.iter().map(|it| (&it.metadata.name, annotation(&it.metadata, ENABLED_ANNOTATION)));
    let defaults = BTreeMap::from_iter(defaults);
    let describe = |volume: &PersistentVolume| {
        let record = Record::of(volume, local_volumes::node_name(volume)?)?;
        let claim = claims.get(&Some(&record.claim_uid)).filter(|it| api::volumes::volume_name(it) == record.name())?;
        let enabled =
            annotation(&claim.metadata, ENABLED_ANNOTATION).or_else(|| *defaults.get(&claim.metadata.namespace)?);
        let is_wanted = enabled != Some("false") && !is_ephemeral(claim) && moves::blocking_reason(volume).is_none();
        is_wanted.then(|| Protected {
            record,
            status: Status::parse(annotation(&volume.metadata, STATUS_ANNOTATION)),
            was_created: annotation(&volume.metadata, local_volumes::CREATED).is_some(),
        })
    };
    volumes.iter().filter_map(describe).collect()
}

/// Splits `items` into groups whose PVCs share pods, directly or through others. `pods` has the PVCs of each pod.
pub fn group_by_pods<T>(items: Vec<T>, claim: impl Fn(&T) -> &str, pods: &[Vec<String>]) -> Vec<Vec<T>> {
    let mut group_of = BTreeMap::from_iter(items.iter().map(|item| claim(item).to_owned()).zip(0..));
    for pod in pods.iter().filter(|pod| pod.len() > 1) {
        let joined: BTreeSet<usize> = pod.iter().filter_map(|key| group_of.get(key).copied()).collect();
        if let Some(first) = joined.first().filter(|_| joined.len() > 1) {
            group_of.values_mut().filter(|group| joined.contains(group)).for_each(|group| *group = *first);
        }
    }
    let mut groups = BTreeMap::<usize, Vec<T>>::new();
    items.into_iter().for_each(|item| groups.entry(group_of[claim(&item)]).or_default().push(item));
    groups.into_values().collect()
}

/// A node that could store a backup.
pub struct Candidate {
    pub free_bytes: u64,
    /// Whether it has earlier backups of the same data, so that only changes need room.
    pub has_earlier: bool,
    /// Whether it has the last of them.
    pub has_last: bool,
}

/// Returns the index of the best node for a backup of `bytes`. The one with the earlier backups is kept until it gets
/// short of room and another has enough.
pub fn choose_store(candidates: &[Candidate], bytes: u64) -> Option<usize> {
    let rank = |it: &Candidate| match it.has_earlier {
        true if it.free_bytes > bytes / 4 => Some(0),
        false if it.free_bytes > bytes => Some(1),
        true if it.free_bytes > 0 => Some(2),
        _ => None,
    };
    let ranked =
        candidates.iter().enumerate().filter_map(|(i, it)| Some((rank(it)?, !it.has_last, Reverse(it.free_bytes), i)));
    ranked.min().map(|(.., index)| index)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_pvc_or_its_namespace_can_opt_out() {
        let pv = json!({"metadata": {"name": "v", "uid": "p", "annotations": {api::volumes::PROVISIONED_BY: api::volumes::LOCAL}},
            "spec": {"local": {"path": "/d/v"}, "nodeAffinity": local_volumes::affinity("n", None), "claimRef": {"uid": "u"}}});
        let volumes = [from_value(pv).expect("a PV")];
        for (own, default, uid, expected) in [
            ("", "", "u", 1),
            ("false", "", "u", 0),
            ("", "false", "u", 0),
            ("true", "false", "u", 1),
            ("", "", "other", 0),
        ] {
            let annotations =
                |value: &str| if value.is_empty() { json!({}) } else { json!({ENABLED_ANNOTATION: value}) };
            let claim = json!({"metadata": {"namespace": "a", "uid": uid, "annotations": annotations(own)}, "spec": {"volumeName": "v"}});
            let namespace = json!({"metadata": {"name": "a", "annotations": annotations(default)}});
            let found =
                protected(&volumes, &[from_value(claim).expect("a PVC")], &[from_value(namespace).expect("valid")]);
            assert_eq!(found.len(), expected, "{own} {default} {uid}");
        }
    }

    #[test]
    fn volumes_that_share_pods_are_captured_together() {
        let pods = [["a", "b"], ["c", "d"], ["d", "b"], ["e", "other"]].map(|pod| pod.map(str::to_owned).to_vec());
        assert_eq!(group_by_pods(vec!["a", "e", "b", "c", "d"], |it| it, &pods), [&["a", "b", "c", "d"][..], &["e"]]);
    }

    #[test]
    fn backups_stay_on_their_node_while_it_has_room() {
        for (nodes, expected) in [
            (vec![(900, false), (30, true)], Some(1)),
            (vec![(200, false), (900, false), (10, true)], Some(1)),
            (vec![(90, false), (10, true)], Some(1)),
            (vec![(90, false), (0, true)], None),
        ] {
            let candidate = |&(free_bytes, has_earlier)| Candidate { free_bytes, has_earlier, has_last: has_earlier };
            assert_eq!(choose_store(&Vec::from_iter(nodes.iter().map(candidate)), 100), expected, "{nodes:?}");
        }
    }
}

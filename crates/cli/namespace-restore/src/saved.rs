//! Chooses the version of each object, from a backup and the object history.

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use jiff::Timestamp;
use serde_json::Value;

use crate::object::{Id, NAMESPACE, SECRET, revision, type_of};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The objects of one namespace in a backup.
#[derive(Debug, Default)]
pub struct Backup {
    pub path: String,
    pub time: Timestamp,
    /// The store's revision.
    pub revision: u64,
    /// The Namespace, if it existed, and the objects in it.
    pub objects: Vec<Value>,
    /// The error of each object that is stored in an unsupported format or version.
    pub unreadable: Vec<String>,
}

/// The deletion of a namespace or a PVC, as recorded in the object history.
#[derive(Debug, Default)]
pub struct Deletion {
    pub time: Timestamp,
    /// The objects that it removed, as they were before, with their UIDs and resource versions. Secrets have no values.
    pub objects: Vec<Value>,
    /// The UIDs of objects that had been deleted before.
    pub earlier: BTreeSet<String>,
}

/// Where a saved object comes from, and what is known about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Backup,
    History,
    /// A PVC that is known only from the record of its deleted volume.
    Volume,
    /// A Secret from the backup that was changed or recreated later.
    OutdatedSecret,
    /// A Secret that only the history has, without its values.
    RedactedSecret,
    /// An object from the backup that was gone by the time its namespace was deleted.
    DeletedEarlier,
}

#[derive(Clone, Debug)]
pub struct Saved {
    pub object: Value,
    pub origin: Origin,
}

/// Returns each object once, preferring its version in the history.
pub fn merge(backup: Backup, deletion: Deletion) -> Vec<Saved> {
    let namespace_uid =
        |objects: &[Value]| Some(meta::uid(objects.iter().find(|it| type_of(it) == NAMESPACE)?).to_owned());
    let was_recreated =
        namespace_uid(&backup.objects).zip(namespace_uid(&deletion.objects)).is_some_and(|(a, b)| a != b);
    let mut older = BTreeMap::from_iter(backup.objects.into_iter().map(|object| (Id::of(&object), object)));
    let mut all = Vec::from_iter(deletion.objects.into_iter().map(|mut object| {
        let old = older.remove(&Id::of(&object));
        let is_same = old.as_ref().is_some_and(|old| meta::uid(old) == meta::uid(&object));
        let is_unchanged = is_same && revision(&object["metadata"]["resourceVersion"]) <= backup.revision;
        match old {
            Some(old) if is_unchanged => Saved { object: old, origin: Origin::Backup },
            Some(old) if type_of(&old) == SECRET => Saved { object: old, origin: Origin::OutdatedSecret },
            None if type_of(&object) == SECRET => Saved { object, origin: Origin::RedactedSecret },
            old => {
                if let Some(old) = old.filter(|_| is_same) {
                    add_unrecorded_fields(&mut object, &old);
                }
                Saved { object, origin: Origin::History }
            }
        }
    }));
    // The history can drop changes, so an object that it does not mention may well have existed.
    all.extend(older.into_values().map(|object| {
        let is_gone = was_recreated || deletion.earlier.contains(meta::uid(&object));
        Saved { object, origin: if is_gone { Origin::DeletedEarlier } else { Origin::Backup } }
    }));
    all
}

/// Adds the fields that the history leaves out, from an older version of the object.
fn add_unrecorded_fields(object: &mut Value, old: &Value) {
    if object["status"].is_null() {
        meta::copy_field(object, old, "status");
    }
    meta::copy_field(&mut object["metadata"], &old["metadata"], "managedFields");
    if let Some(applied) = meta::annotation(old, LAST_APPLIED) {
        object["metadata"]["annotations"][LAST_APPLIED] = applied.into();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(kind: &str, uid: &str, revision: u64) -> Value {
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a", "uid": uid, "resourceVersion": revision.to_string()}})
    }

    #[test]
    fn the_history_is_preferred_except_for_secrets() {
        // The kind, its UID in the backup of revision 10, its UID and revision in the history, and the result.
        for (kind, old, new, namespace_uid, expected) in [
            ("ConfigMap", Some("a"), Some(("a", 11)), "ns", Origin::History),
            ("ConfigMap", Some("a"), Some(("a", 10)), "ns", Origin::Backup),
            ("ConfigMap", Some("earlier"), Some(("b", 11)), "ns", Origin::History),
            ("ConfigMap", None, Some(("a", 11)), "ns", Origin::History),
            ("ConfigMap", Some("a"), None, "ns", Origin::Backup),
            ("ConfigMap", Some("earlier"), None, "ns", Origin::DeletedEarlier),
            ("ConfigMap", Some("a"), None, "recreated", Origin::DeletedEarlier),
            ("Secret", Some("a"), Some(("a", 10)), "ns", Origin::Backup),
            ("Secret", Some("a"), Some(("a", 11)), "ns", Origin::OutdatedSecret),
            ("Secret", Some("a"), Some(("b", 11)), "recreated", Origin::OutdatedSecret),
            ("Secret", None, Some(("a", 11)), "ns", Origin::RedactedSecret),
        ] {
            let mut backup = Backup { revision: 10, objects: vec![object("Namespace", "ns", 1)], ..Backup::default() };
            backup.objects.extend(old.map(|uid| object(kind, uid, 0)));
            let mut objects = vec![object("Namespace", namespace_uid, 1)];
            objects.extend(new.map(|(uid, revision)| object(kind, uid, revision)));
            let deletion = Deletion { objects, earlier: ["earlier".to_owned()].into(), ..Deletion::default() };
            let [_, saved] = &merge(backup, deletion)[..] else { panic!("expected two objects") };
            let is_from_history = matches!(expected, Origin::History | Origin::RedactedSecret);
            let found = (saved.origin, meta::resource_version(&saved.object) != "0");
            assert_eq!(found, (expected, is_from_history), "{kind} {old:?} {new:?}");
        }
    }
}

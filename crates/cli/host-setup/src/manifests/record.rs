//! The stored state of one manifest file, and conflict resolution between the hosts' versions. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The URL paths of objects by their UIDs.
pub type Inventory = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Record {
    pub file: String,
    /// The digest of the version that is applied.
    pub digest: String,
    /// The digest that each host with this file last read. It is empty if the host has never been able to.
    pub copies: BTreeMap<String, String>,
    pub objects: Inventory,
    /// Objects that the file no longer has, and that still exist.
    pub removed: Inventory,
    /// The errors of each host's last sync.
    pub errors: BTreeMap<String, Vec<String>>,
}

impl Record {
    /// Records a host's version of the file, and returns whether to apply it. `hosts` are the cluster's current ones.
    ///
    /// The latest edit wins. A host's first version is no edit, because a new host may come with outdated files.
    pub fn observe(&mut self, host: &str, digest: &str, hosts: &[String]) -> bool {
        let last = self.copies.insert(host.to_owned(), digest.to_owned());
        let is_alone = !hosts.iter().any(|other| other != host && self.copies.contains_key(other));
        if self.digest.is_empty() || last.map_or(is_alone, |last| last != digest) {
            digest.clone_into(&mut self.digest);
        }
        self.digest == digest
    }

    /// Records that a host does not have the file. Its objects are removed once the last host that had it deletes it.
    pub fn observe_absence(&mut self, host: &str, hosts: &[String]) {
        self.errors.remove(host);
        if self.copies.remove(host).is_some() && !hosts.iter().any(|other| self.copies.contains_key(other)) {
            *self = Self { file: std::mem::take(&mut self.file), removed: self.all_objects(), ..Self::default() };
        }
    }

    /// Records the applied objects. If the whole file was applied, its earlier objects are marked as removed.
    pub fn set_applied(&mut self, applied: Inventory, is_whole: bool) {
        if is_whole {
            self.removed.append(&mut self.objects);
        }
        self.removed.retain(|uid, _| !applied.contains_key(uid));
        self.objects.extend(applied);
    }

    /// Whether other hosts, but not this one, have the file.
    pub fn is_only_on_others(&self, host: &str, hosts: &[String]) -> bool {
        !self.copies.contains_key(host) && hosts.iter().any(|other| self.copies.contains_key(other))
    }

    pub fn is_obsolete(&self) -> bool {
        self.copies.is_empty() && self.removed.is_empty() && self.errors.is_empty()
    }

    fn all_objects(&self) -> Inventory {
        self.removed.clone().into_iter().chain(self.objects.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inventory(uids: &str) -> Inventory {
        uids.chars().map(|uid| (uid.to_string(), String::new())).collect()
    }

    #[test]
    fn the_latest_edit_wins_and_stays() {
        let (mut record, hosts) = (Record::default(), ["a", "b", "c"].map(str::to_owned));
        for (host, digest, applies) in [
            ("a", "1", true),
            ("b", "1", true),
            ("b", "2", true),
            ("a", "1", false),
            ("c", "0", false),
            ("c", "0", false),
            ("b", "2", true),
            ("a", "2", true),
            ("c", "3", true),
            ("a", "2", false),
        ] {
            assert_eq!(record.observe(host, digest, &hosts), applies, "{host} {digest}");
        }
        assert!(record.observe("new", "4", &["new".to_owned()]), "all other hosts were replaced");
    }

    #[test]
    fn objects_are_removed_when_the_last_host_deletes_its_file() {
        let (mut record, hosts) = (Record::default(), ["a", "b", "c"].map(str::to_owned));
        for host in ["a", "b", "gone"] {
            record.observe(host, "1", &hosts);
        }
        record.set_applied(inventory("xy"), true);
        record.observe_absence("new", &["new".to_owned()]);
        record.observe_absence("c", &hosts);
        record.observe_absence("a", &hosts);
        assert_eq!(record.removed, inventory(""));
        record.observe_absence("b", &hosts);
        assert_eq!((record.objects, record.removed), (inventory(""), inventory("xy")));
    }

    #[test]
    fn a_file_that_failed_in_part_removes_nothing() {
        let mut record = Record::default();
        record.set_applied(inventory("xy"), true);
        record.set_applied(inventory("z"), false);
        assert_eq!((&record.objects, &record.removed), (&inventory("xyz"), &inventory("")));
        record.set_applied(inventory("x"), true);
        assert_eq!((&record.objects, &record.removed), (&inventory("x"), &inventory("yz")));
        record.set_applied(inventory("y"), false);
        assert_eq!(record.removed, inventory("z"));
    }

    #[test]
    fn the_stored_format_is_read() -> serde_json::Result<()> {
        let text =
            r#"{"file":"a.yaml","digest":"1","copies":{"h":"1"},"objects":{"x":""},"removed":{"y":""},"errors":{}}"#;
        let record: Record = serde_json::from_str(text)?;
        assert_eq!((&record.objects, serde_json::to_string(&record)?), (&inventory("x"), text.to_owned()));
        Ok(())
    }
}

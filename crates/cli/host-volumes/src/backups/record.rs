//! The description of one backup of one volume, and the choice among several. Pure.
//!
//! A node has the password of its volumes' repositories, so nothing in them is trusted. Records are kept beside them,
//! under the cluster's key, and are written only after verification. A snapshot without a record is never restored.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Stored as JSON.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupRecord {
    /// The name of the PV.
    pub volume: String,
    /// Counts the backups in a repository. It orders them, whatever the clock did.
    pub number: u64,
    /// The PVC, as `NAMESPACE/NAME`.
    pub claim: String,
    /// The node that had the volume.
    pub node: String,
    /// Whether the PV had the type `local` instead of `hostPath`.
    pub is_local: bool,
    /// The backup has everything that was written before this time.
    pub time: Timestamp,
    /// Identifies the run, in which all volumes of a pod are captured together.
    pub run: String,
    /// The ID of restic's snapshot, which is that of the previous backup if the volume has not changed.
    pub snapshot: String,
    /// The disk usage of the volume's files.
    pub bytes: u64,
    /// The size of the holes in its sparse files.
    pub hole_bytes: u64,
    /// The number of files and directories.
    pub files: u64,
    /// The state of the volume's files, unless they could have changed unnoticed.
    pub fingerprint: Option<u64>,
    /// Why the snapshot is not one point in time, if it is not.
    pub inconsistency: Option<String>,
}

impl BackupRecord {
    /// Returns the name that users see, `PV_NAME@NUMBER`.
    pub fn name(&self) -> String {
        format!("{}@{}", self.volume, self.number)
    }

    pub fn is_consistent(&self) -> bool {
        self.inconsistency.is_none()
    }
}

/// Splits the records of a repository, oldest first, into those to keep and those to delete. The last `retention`
/// consistent ones stay. An inconsistent one stays only while it is the newest.
pub fn split_expired(records: &[BackupRecord], retention: usize) -> (Vec<&BackupRecord>, Vec<&BackupRecord>) {
    let consistent = records.iter().rev().filter(|record| record.is_consistent()).take(retention);
    let kept = BTreeSet::from_iter(consistent.chain(records.last()).map(|record| record.number));
    records.iter().partition(|record| kept.contains(&record.number))
}

/// Chooses a copy for each volume of a pod. `copies` lists those of each volume, newest first.
///
/// They are from the newest run that has all volumes, so that they fit together. If there is no such run, each is the
/// newest, and the second result is false.
pub fn newest_of_one_run<'a, T>(copies: &'a [Vec<T>], run: impl Fn(&T) -> &str) -> (Vec<Option<&'a T>>, bool) {
    let present = || copies.iter().filter(|own| !own.is_empty());
    let is_common = |wanted: &&str| present().all(|own| own.iter().any(|copy| run(copy) == *wanted));
    let common = present().next().and_then(|own| own.iter().map(&run).find(is_common));
    let choose = |own: &'a Vec<T>| own.iter().find(|copy| common.is_none_or(|wanted| run(copy) == wanted));
    (copies.iter().map(choose).collect(), common.is_some() || present().next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_record_is_read() {
        let text = r#"{"volume":"pvc-1","number":2,"claim":"a/b","node":"n","isLocal":true,"time":"2027-01-09T00:00:00Z",
            "run":"r","snapshot":"ab","bytes":3,"holeBytes":6,"files":4,"fingerprint":5,"inconsistency":"why"}"#;
        let record: BackupRecord = serde_json::from_str(text).expect("a record");
        assert_eq!(serde_json::json!(record), text.parse::<serde_json::Value>().expect("JSON"));
    }

    #[test]
    fn inconsistent_backups_never_replace_consistent_ones() {
        for (states, retention, expected) in
            [("ccc", 2, "12"), ("ciii", 1, "03"), ("cic", 5, "02"), ("ii", 1, "1"), ("ccic", usize::MAX, "013")]
        {
            let record = |(state, number): (char, u64)| BackupRecord {
                number,
                inconsistency: (state == 'i').then(String::new),
                ..BackupRecord::default()
            };
            let records = Vec::from_iter(states.chars().zip(0..).map(record));
            let kept = String::from_iter(split_expired(&records, retention).0.iter().map(|it| it.number.to_string()));
            assert_eq!(kept, expected, "{states}");
        }
    }

    #[test]
    fn the_volumes_of_a_pod_come_from_one_run() {
        let choose = |copies: &[Vec<&'static str>]| {
            let (chosen, is_one_run) = newest_of_one_run(copies, |run| run);
            (String::from_iter(chosen.into_iter().map(|run| *run.unwrap_or(&"-"))), is_one_run)
        };
        assert_eq!(choose(&[vec!["3", "2", "1"], vec![], vec!["2", "1"]]), ("2-2".to_owned(), true));
        assert_eq!(choose(&[vec!["3"], vec!["2", "1"]]), ("32".to_owned(), false));
    }
}

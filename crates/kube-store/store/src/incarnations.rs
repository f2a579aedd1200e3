//! Detects a member that lost its WAL and came back with the same ID.
//!
//! IDs are derived from URLs, so such a member keeps its ID but has forgotten its votes and acknowledgements. Together
//! with a member that was down, it could form a quorum that lacks committed entries. So every WAL has a random
//! incarnation number, which is created at the first start and stored beside it. A member sends its number with every
//! peer request, and remembers the first number that it saw from each peer.
//!
//! Invariant: a number is on disk before it is sent, and before any request that carried it is processed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::fileutil::{remove, sync_dir};

const FILE: &str = "incarnations";

/// The incarnation numbers of this member and its peers. The default value has no file, and neither sends nor remembers
/// numbers.
#[derive(Debug, Default)]
pub struct WalIncarnations {
    path: PathBuf,
    record: Mutex<StoredIncarnations>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct StoredIncarnations {
    own: u64,
    /// Numbers by member ID, including those of removed members.
    peers: BTreeMap<u64, u64>,
}

/// Loads the numbers, and creates this member's if the WAL is new.
pub fn open(wal_dir: &Path) -> Result<WalIncarnations> {
    let path = wal_dir.join(FILE);
    let record: StoredIncarnations = match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).with_context(|| {
            let path = path.display();
            format!(
                "{path} is corrupt: remove the member and add it again; in a single-member cluster, delete the file"
            )
        })?,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let record = StoredIncarnations { own: rand::random::<u64>().max(1), ..StoredIncarnations::default() };
            write(&path, &record)?;
            record
        }
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    Ok(WalIncarnations { path, record: Mutex::new(record) })
}

/// Deletes the numbers of an earlier WAL before a new one is created. The deletion is durable once the directory is
/// synced.
pub fn delete(wal_dir: &Path) -> Result<()> {
    remove(&wal_dir.join(FILE))
}

impl WalIncarnations {
    /// Returns this member's number, or `None` without a data directory.
    pub fn own_number(&self) -> Option<u64> {
        Some(self.record.lock().own).filter(|own| *own != 0)
    }

    pub fn peer_number(&self, peer: u64) -> Option<u64> {
        self.record.lock().peers.get(&peer).copied()
    }

    /// Returns whether `number` is the one that the peer first sent. A peer's first number is stored, which costs one
    /// sync per peer.
    pub fn matches_or_record(&self, peer: u64, number: u64) -> Result<bool> {
        let mut record = self.record.lock();
        if let Some(known) = record.peers.get(&peer) {
            return Ok(*known == number);
        }
        let mut more = record.clone();
        more.peers.insert(peer, number);
        write(&self.path, &more)?;
        *record = more;
        Ok(true)
    }
}

/// Replaces the file atomically.
fn write(path: &Path, record: &StoredIncarnations) -> Result<()> {
    let new = path.with_extension("new");
    let bytes = serde_json::to_vec(record).expect("it holds numbers only");
    let written = File::create(&new).and_then(|mut file| {
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&new, path)
    });
    written.with_context(|| format!("cannot write {}", path.display()))?;
    sync_dir(path.parent().expect("it lies in the data directory"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_number_of_a_peer_is_remembered() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let known = open(dir.path()).expect("writable");
        let check = |known: &WalIncarnations, peer: u64, number: u64, expected: bool| {
            assert_eq!(known.matches_or_record(peer, number).expect("writable"), expected, "{peer} {number}");
        };
        check(&known, 7, 70, true);
        check(&known, 7, 71, false);
        check(&known, 8, u64::MAX, true);
        let again = open(dir.path()).expect("readable");
        assert!(again.own_number().is_some() && again.own_number() == known.own_number());
        assert_eq!(
            [again.peer_number(7), again.peer_number(8), again.peer_number(9)],
            [Some(70), Some(u64::MAX), None]
        );
        check(&again, 7, 71, false);
        check(&again, 7, 70, true);
    }

    #[test]
    fn a_recreated_directory_gets_a_new_incarnation() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let first = open(dir.path()).expect("writable");
        first.matches_or_record(7, 70).expect("writable");
        delete(dir.path()).expect("removable");
        delete(dir.path()).expect("nothing is there to remove");
        let second = open(dir.path()).expect("writable");
        assert!(second.own_number() != first.own_number() && second.peer_number(7).is_none());
    }

    #[test]
    fn an_incarnation_that_cannot_be_stored_stays_unknown() {
        let nowhere = WalIncarnations::default();
        assert!(
            nowhere.own_number().is_none()
                && nowhere.matches_or_record(7, 70).is_err()
                && nowhere.peer_number(7).is_none()
        );
    }
}

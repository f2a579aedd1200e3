//! How long a node keeps a deleted volume, and which ones it purges when their disk needs the room.
//!
//! The kubelet serves their records at `GET /localVolumes`, and brings one back at `POST /localVolumes/PV_NAME/undelete`.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Node annotation with the time for which the node keeps the volumes that it deletes from now on, such as `72h` or `0`.
pub const RETENTION_ANNOTATION: &str = "local.coxswain.io/keep-deleted";
pub const DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
/// How often an [`Age`] is saved.
const SAVE_INTERVAL_SECONDS: u64 = 5 * 60;
/// No kubelet was running during a longer gap between two saves, so the rest of it does not count.
const MAX_STEP_SECONDS: u64 = 2 * SAVE_INTERVAL_SECONDS;

/// The facts of a volume's deletion.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Deletion {
    /// The time on the node's wall clock. The volume's expiry does not depend on it.
    pub time: Timestamp,
    /// The disk space that purging the volume frees.
    pub bytes: u64,
    /// The inodes that purging the volume frees.
    pub inodes: u64,
    /// The [`Age`] at which the volume is purged.
    pub retention_seconds: u64,
}

impl Default for Deletion {
    fn default() -> Self {
        Self { time: Timestamp::UNIX_EPOCH, bytes: 0, inodes: 0, retention_seconds: DEFAULT_RETENTION.as_secs() }
    }
}

/// For how long a node has been running since it deleted a volume. It is counted with the host's uptime, so setting the
/// wall clock does not change it. It never exceeds the real time: what it gains across a reboot is at most the new uptime.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Age {
    pub seconds: u64,
    /// The host's uptime in seconds when `seconds` was counted.
    pub uptime: u64,
}

impl Age {
    /// Returns the age in seconds at a later reading of the host's uptime.
    pub fn at(self, uptime: u64) -> u64 {
        self.seconds.saturating_add(uptime.saturating_sub(self.uptime).min(MAX_STEP_SECONDS))
    }

    /// Whether the age has to be saved again, because it is old or the host has rebooted.
    pub fn is_outdated(self, uptime: u64) -> bool {
        uptime.checked_sub(self.uptime).is_none_or(|step| step >= SAVE_INTERVAL_SECONDS)
    }
}

/// Returns how many of the deleted volumes must be purged, from the first on, to free these bytes and inodes.
pub fn count_to_purge(oldest_first: impl IntoIterator<Item = Deletion>, [mut bytes, mut inodes]: [u64; 2]) -> usize {
    let is_needed = |volume: &Deletion| {
        let is_short = bytes > 0 || inodes > 0;
        (bytes, inodes) = (bytes.saturating_sub(volume.bytes), inodes.saturating_sub(volume.inodes));
        is_short
    };
    oldest_first.into_iter().take_while(is_needed).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_time_counts() {
        let saved = Age { seconds: 1000, uptime: 5000 };
        for (uptime, seconds, is_outdated) in
            [(5000, 1000, false), (5299, 1299, false), (5300, 1300, true), (900_000, 1600, true), (20, 1000, true)]
        {
            assert_eq!((saved.at(uptime), saved.is_outdated(uptime)), (seconds, is_outdated), "{uptime}");
        }
    }

    #[test]
    fn no_more_is_purged_than_is_needed() {
        let volumes =
            [(10, 1), (50, 1), (10, 90)].map(|(bytes, inodes)| Deletion { bytes, inodes, ..Deletion::default() });
        for (shortage, expected) in [([0, 0], 0), ([10, 0], 1), ([11, 0], 2), ([1, 3], 3), ([999, 0], 3)] {
            assert_eq!(count_to_purge(volumes, shortage), expected, "{shortage:?}");
        }
    }

    #[test]
    fn the_stored_format_is_read() {
        let text = r#"{"time":"1970-01-01T00:01:00Z","bytes":2,"inodes":3,"retentionSeconds":4,"addedLater":1}"#;
        let time = Timestamp::from_second(60).expect("in range");
        assert_eq!(serde_json::from_str(text).ok(), Some(Deletion { time, bytes: 2, inodes: 3, retention_seconds: 4 }));
        assert_eq!(serde_json::from_str(r#"{"seconds":1,"uptime":2}"#).ok(), Some(Age { seconds: 1, uptime: 2 }));
    }
}

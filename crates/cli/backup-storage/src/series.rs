//! The names of automatic backups, and which of them to prune. Pure.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// Backups that replace each other, named `PREFIX-TIME.EXTENSION`.
pub struct BackupSeries {
    prefix: String,
    extension: &'static str,
}

impl BackupSeries {
    /// A series of tar files.
    pub fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), extension: "tar" }
    }

    /// The scheduled backups of one node. The epoch differs between clusters and changes with a restore, so neither a new
    /// cluster nor one restored to an earlier state prunes the backups of its predecessor.
    pub fn scheduled(node: &str, epoch: &str) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, format!("{node}/{epoch}").as_bytes());
        Self::new(&format!("scheduled-{node:.63}-{}", hex::encode(&digest.as_ref()[..4])))
    }

    /// The encrypted copies of this series.
    pub fn encrypted(&self) -> Self {
        Self { prefix: self.prefix.clone(), extension: "tar.age" }
    }

    /// Returns what all names of the series begin with.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the name of a backup that is taken at `time`.
    pub fn name(&self, time: Timestamp) -> String {
        format!("{}-{}.{}", self.prefix, time.strftime(TIME_FORMAT), self.extension)
    }

    /// Returns when a backup was taken, if `name` is exactly a name of this series.
    pub fn time(&self, name: &str) -> Option<Timestamp> {
        let (text, _) = name.strip_prefix(&self.prefix)?.strip_prefix('-')?.split_once('.')?;
        let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, text).ok()?).ok()?;
        (self.name(time) == name).then_some(time)
    }

    /// Returns the names to delete so that `retention` remain. `verified`, which was just taken, stays.
    ///
    /// Backups with a later time go first. The clock was ahead then, and they would displace every later backup.
    pub fn names_to_prune(&self, mut names: Vec<String>, verified: &str, retention: usize) -> Vec<String> {
        names.retain(|name| name != verified && self.time(name).is_some());
        names.sort_by_cached_key(|name| (name.as_str() < verified, name.clone()));
        names.truncate(names.len().saturating_sub(retention.saturating_sub(1)));
        names
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn only_the_oldest_of_the_same_series_expire() {
        let (series, mut rng) = (BackupSeries::scheduled("a.b", "1"), StdRng::seed_from_u64(1));
        for retention in (1..10).cycle().take(100) {
            let times = [(); 7].map(|()| Timestamp::from_second(rng.random_range(0..1_i64 << 33)).expect("in range"));
            let own = times.map(|time| series.name(time));
            let mut names = own.to_vec();
            for (time, name) in times.into_iter().zip(&own) {
                assert_eq!(series.time(name), Some(time));
                let mut edited = name.clone();
                edited.insert(rng.random_range(0..=name.len()), rng.random_range(' '..='ÿ'));
                names.extend([edited, format!("{name}.keep")]);
                names.extend(
                    [("a.b", "2"), ("a", "1")].map(|(node, epoch)| BackupSeries::scheduled(node, epoch).name(time)),
                );
            }
            let mut others = own[1..].to_vec();
            others.sort();
            let earlier = others.partition_point(|name| *name < own[0]);
            others.rotate_left(earlier);
            assert_eq!(series.names_to_prune(names, &own[0], retention), others[..7_usize.saturating_sub(retention)]);
        }
    }
}

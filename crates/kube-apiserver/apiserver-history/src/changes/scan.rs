//! Reads the records of many objects from the store, within fixed bounds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use apiserver_model::blocking;
use apiserver_model::catalog::Kind;
use apiserver_storage::store::{Error, HistoryStore};

use super::entry::StoredChange;
use crate::key::{self, SegmentId};
use crate::segment;

/// No further segment is read after this many segments, or once the changes take this much memory.
const MAX_SEGMENTS: usize = 2000;
const MAX_BYTES: usize = 32 << 20;
/// The approximate memory of a record apart from its body.
const RECORD_OVERHEAD: usize = 512;

/// The segments of one resource by namespace and `is_noisy`, oldest first.
pub type Segments = BTreeMap<(String, bool), Vec<SegmentId>>;

/// A resource that the user may read.
pub struct ReadableResource {
    pub kind: Arc<Kind>,
    pub segments: Segments,
    pub revisions: RangeInclusive<u64>,
}

#[derive(Default)]
pub struct Scan<'a> {
    /// By revision, storage path, namespace and name. A direct store transaction may change several objects.
    pub changes: BTreeMap<(u64, &'a str, &'a str, String), StoredChange<'a>>,
    pub warnings: BTreeSet<&'static str>,
}

/// Lists the segments since `cutoff` by storage path. An empty namespace selects the whole cluster.
pub async fn list(store: &HistoryStore, namespace: &str, cutoff: i64) -> Result<BTreeMap<String, Segments>, Error> {
    let mut resources = BTreeMap::<String, Segments>::new();
    let mut visit = |key: &str| {
        if let Some((stream, id)) = key::parse(key)
            && (namespace.is_empty() || stream.namespace == namespace)
            && id.time >= cutoff
        {
            let segments = resources.entry(stream.resource.to_owned()).or_default();
            segments.entry((stream.namespace.to_owned(), stream.is_noisy)).or_default().push(id);
        }
    };
    store.keys("", &mut visit).await?;
    Ok(resources)
}

/// Orders segments newest first, taking turns between resources and between their streams. At the bounds, pod churn
/// then hides only older changes of pods.
fn reading_order(sources: &[ReadableResource]) -> Vec<(&ReadableResource, key::Stream<'_>, SegmentId)> {
    let mut all = Vec::new();
    for source in sources {
        let mut segments = Vec::new();
        for ((namespace, is_noisy), ids) in &source.segments {
            let stream = key::Stream { resource: &source.kind.storage_path, namespace, is_noisy: *is_noisy };
            segments.extend(ids.iter().rev().map(|id| (source, stream, *id)).enumerate());
        }
        segments.sort_by_key(|(turn, (_, _, id))| (*turn, Reverse(*id)));
        all.extend(segments.into_iter().map(|(_, segment)| segment).enumerate());
    }
    all.sort_by_key(|(turn, _)| *turn);
    all.into_iter().map(|(_, segment)| segment).collect()
}

/// Reads the changes since `cutoff`. Unless `shows_controllers`, it keeps no objects of the control plane's writes.
pub async fn read_changes<'a>(
    store: &HistoryStore,
    sources: &'a [ReadableResource],
    cutoff: i64,
    shows_controllers: bool,
) -> Result<Scan<'a>, Error> {
    let (mut scan, mut bytes) = (Scan::default(), 0);
    for (count, (source, stream, id)) in reading_order(sources).into_iter().enumerate() {
        if count == MAX_SEGMENTS || bytes >= MAX_BYTES {
            scan.warnings
                .insert("there are too many changes to search; older ones of the busiest resources are left out");
            break;
        }
        let segment = match store.get(&key::format(stream, &id)).await {
            Ok(Some(segment)) => Some(segment),
            Ok(None) => continue,
            Err(Error::Open { .. }) => None,
            Err(error) => return Err(error),
        };
        let decoded = blocking::run_blocking(|| {
            let plain = segment::inflate(&segment?)?;
            // Read in reverse: author records come last, and the author decides whether a change's objects are kept.
            for record in segment::parse_records(&plain, |_| true)?.into_iter().rev() {
                if record.time >= cutoff && source.revisions.contains(&record.revision) {
                    let key = (record.revision, stream.resource, stream.namespace, record.name.to_owned());
                    let new = || StoredChange::new(&source.kind, stream.namespace, &record);
                    let change = scan.changes.entry(key).or_insert_with(new);
                    change.add_without_body(&record);
                    if shows_controllers || !change.is_by_component() {
                        bytes += record.body.len() + RECORD_OVERHEAD;
                        change.add(record);
                    }
                }
            }
            Some(())
        });
        if decoded.is_none() {
            scan.warnings.insert("part of the history cannot be read; its encryption key may have been removed");
        }
    }
    Ok(scan)
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;

    use super::*;

    #[test]
    fn quiet_sources_are_read_before_the_older_segments_of_busy_ones() {
        let catalog = Catalog::builtin();
        let stream = |(namespace, batches): &(&str, RangeInclusive<u64>)| {
            let ids = Vec::from_iter(batches.clone().map(|batch| SegmentId { batch, ..SegmentId::default() }));
            ((namespace.to_string(), false), ids)
        };
        let source = |plural: &str, streams: &[(&str, RangeInclusive<u64>)]| ReadableResource {
            kind: catalog.find("", "v1", plural).expect("built in").clone(),
            segments: streams.iter().map(stream).collect(),
            revisions: 0..=0,
        };
        let sources = [source("pods", &[("a", 2..=2), ("b", 7..=9)]), source("configmaps", &[("a", 1..=1)])];
        assert_eq!(Vec::from_iter(reading_order(&sources).iter().map(|(_, _, id)| id.batch)), [9, 1, 2, 8, 7]);
    }
}

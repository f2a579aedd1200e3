//! Reads the records of one object from the store.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use apiserver_storage::store::{Error, HistoryStore};

use crate::key;
use crate::segment::{self, Record};

/// No further segment is read after this many records or bytes. An update has two records.
const MAX_RECORDS: usize = 1000;
const MAX_BYTES: usize = 8 << 20;

/// Selects the records of one object.
pub struct Query<'a> {
    pub resource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub revisions: RangeInclusive<u64>,
    /// The Unix time before which changes have expired.
    pub cutoff: i64,
}

/// Returns the newest matching records in order, and warnings about those that are left out.
pub async fn read_records<'a>(
    store: &HistoryStore,
    query: &Query<'a>,
) -> Result<(Vec<Record<'a>>, BTreeSet<&'static str>), Error> {
    let (bits, mut candidates) = (key::name_bloom_bits(query.name), BTreeSet::new());
    let mut visit = |key: &str| {
        if let Some((stream, id)) = key::parse(key)
            && (stream.resource, stream.namespace) == (query.resource, query.namespace)
            && id.time >= query.cutoff
            && id.names & bits == bits
        {
            candidates.insert((id, key.to_owned()));
        }
    };
    store.keys(&key::prefix(query.resource, query.namespace), &mut visit).await?;

    let (mut records, mut bytes, mut warnings) = (Vec::new(), 0, BTreeSet::new());
    while let Some((_, key)) = candidates.pop_last() {
        if records.len() >= MAX_RECORDS || bytes >= MAX_BYTES {
            warnings.insert("the history is too long for one response; the oldest versions are left out");
            break;
        }
        let decoded = match store.get(&key).await {
            Ok(Some(segment)) => segment::decode(&segment, query.name),
            Ok(None) => continue,
            Err(Error::Open { .. }) => None,
            Err(error) => return Err(error),
        };
        let Some(mut found) = decoded else {
            tracing::debug!(key, "failed to decrypt or decode a history segment");
            warnings.insert("part of the history cannot be read; its encryption key may have been removed");
            continue;
        };
        found.retain(|record| record.time >= query.cutoff && query.revisions.contains(&record.revision));
        bytes += found.iter().map(|record| record.body.len()).sum::<usize>();
        records.append(&mut found);
    }
    records.sort_by_key(|record| (record.revision, record.role));
    Ok((records, warnings))
}

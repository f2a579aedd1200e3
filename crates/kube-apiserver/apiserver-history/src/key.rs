//! Segment keys. They hold everything that eviction and lookups need, so neither has to read values.
//!
//! Segments are stored outside `--etcd-prefix`, so that no API server loads them at startup.

/// The changes that share segments and are evicted in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stream<'a> {
    /// The storage path of the resource.
    pub resource: &'a str,
    /// Empty for cluster-scoped resources.
    pub namespace: &'a str,
    /// Frequently changed objects have their own stream, so that they do not displace the others.
    pub is_noisy: bool,
}

/// Identifies a segment. IDs sort in the order in which the segments were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentId {
    /// The revision of the cursor before the batch was written.
    pub batch: u64,
    /// The position within the batch.
    pub position: usize,
    /// The Unix time of the newest change.
    pub time: i64,
    /// The bytes that count against the size limit.
    pub size: usize,
    /// A Bloom filter: the union of the [`name_bloom_bits`] of the objects.
    pub names: u128,
}

/// Returns the Bloom filter bits of a name. This is part of the storage format.
pub fn name_bloom_bits(name: &str) -> u128 {
    let hash = crc32fast::hash(name.as_bytes());
    (1 << (hash % 128)) | (1 << ((hash >> 16) % 128))
}

pub fn prefix(resource: &str, namespace: &str) -> String {
    format!("{resource}/{namespace}/")
}

pub fn format(stream: Stream<'_>, id: &SegmentId) -> String {
    let SegmentId { batch, position, time, size, names } = id;
    let (prefix, is_noisy) = (prefix(stream.resource, stream.namespace), u8::from(stream.is_noisy));
    format!("{prefix}{is_noisy}_{batch:020}_{position:06}_{time}_{size}_{names:x}")
}

pub fn parse(key: &str) -> Option<(Stream<'_>, SegmentId)> {
    let (prefix, fields) = key.rsplit_once('/')?;
    let ((resource, namespace), mut fields) = (prefix.rsplit_once('/')?, fields.split('_'));
    let stream = Stream { resource, namespace, is_noisy: fields.next()? == "1" };
    let id = SegmentId {
        batch: fields.next()?.parse().ok()?,
        position: fields.next()?.parse().ok()?,
        time: fields.next()?.parse().ok()?,
        size: fields.next()?.parse::<u32>().ok()? as usize,
        names: u128::from_str_radix(fields.next()?, 16).ok()?,
    };
    Some((stream, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable() {
        let stream = Stream { resource: "example.com/things", namespace: "", is_noisy: true };
        let id = SegmentId { batch: 7, position: 2, time: 100, size: 900, names: name_bloom_bits("a") };
        let key = "example.com/things//1_00000000000000000007_000002_100_900_80080000000000000";
        assert_eq!(format(stream, &id), key);
        assert_eq!(parse(key), Some((stream, id)));
        assert!((0..key.len()).all(|length| parse(&key[..length]) != Some((stream, id))));
    }
}

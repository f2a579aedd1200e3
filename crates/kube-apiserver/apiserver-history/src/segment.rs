//! The stored form of changes: a header line and a zlib stream of delta-encoded records.

use std::io::{Read as _, Write as _};

use bytes::{Buf as _, BufMut as _, Bytes};
use flate2::Compression;
use flate2::bufread::ZlibDecoder;
use flate2::write::ZlibEncoder;

use crate::delta;

/// The header is JSON because the aescbc provider accepts only plaintext that starts like an object.
const HEADER: &[u8] = b"{\"history\":1}\n";
/// The uncompressed size at which a new segment starts.
const TARGET_BYTES: usize = 256 << 10;
const MAX_DECODED_BYTES: usize = 8 << 20;
/// An author record is stored with role 0 and this prefix on its name. No object has such a name, so earlier releases
/// skip the record, whereas they would reject a segment with a new role.
const AUTHOR_PREFIX: &str = "/";

/// Says which part of a change a record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    BeforeUpdate = 0,
    AfterUpdate = 1,
    BeforeDeletion = 2,
    /// The body is an [`Author`](crate::author::Author) instead of an object.
    Author,
}

/// One state of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub name: &'a str,
    /// The revision of the change.
    pub revision: u64,
    /// The Unix time of the change.
    pub time: i64,
    pub role: Role,
    /// The object's JSON without its closing brace, so that the status can be cut off without copying.
    pub body: Bytes,
}

/// Splits records into segments. The two records of an update stay together unless they are large.
pub fn split_into_segments<'a>(records: &'a [Record<'a>]) -> Vec<&'a [Record<'a>]> {
    let mut bytes = 0;
    let continues = |last: &Record<'_>, next: &Record<'_>| {
        let size = next.body.len();
        bytes += last.body.len();
        let fits = bytes + size <= TARGET_BYTES || (next.role == Role::AfterUpdate && bytes.max(size) <= TARGET_BYTES);
        if !fits {
            bytes = 0;
        }
        fits
    };
    records.chunk_by(continues).collect()
}

/// Encodes segments, reusing its buffers.
pub struct Encoder {
    plain: Vec<u8>,
    zlib: ZlibEncoder<Vec<u8>>,
}

impl Encoder {
    pub fn new() -> Self {
        Self { plain: Vec::new(), zlib: ZlibEncoder::new(HEADER.to_vec(), Compression::fast()) }
    }

    pub fn encode(&mut self, records: &[Record<'_>]) -> Vec<u8> {
        self.plain.clear();
        let mut previous: &[u8] = &[];
        for record in records {
            self.plain.put_u64(record.revision);
            self.plain.put_i64(record.time);
            let (role, prefix) = if record.role == Role::Author { (0, AUTHOR_PREFIX) } else { (record.role as u8, "") };
            self.plain.put_u8(role);
            self.plain.put_u64((prefix.len() + record.name.len()) as u64);
            self.plain.put_slice(prefix.as_bytes());
            self.plain.put_slice(record.name.as_bytes());
            delta::encode(&mut self.plain, previous, &record.body);
            previous = &record.body;
        }
        let segment = self.zlib.write_all(&self.plain).and_then(|()| self.zlib.reset(HEADER.to_vec()));
        segment.expect("writing to memory cannot fail")
    }
}

/// Returns the states of one object, or `None` if the segment is corrupt or has an unknown format.
pub fn decode<'a>(segment: &[u8], name: &'a str) -> Option<Vec<Record<'a>>> {
    let plain = inflate(segment)?;
    let states = parse_records(&plain, |found| found == name)?.into_iter().filter(|record| record.role != Role::Author);
    Some(states.map(|Record { revision, time, role, body, .. }| Record { name, revision, time, role, body }).collect())
}

/// Decompresses a segment for [`parse_records`].
pub fn inflate(segment: &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::new();
    ZlibDecoder::new(segment.strip_prefix(HEADER)?).take(MAX_DECODED_BYTES as u64).read_to_end(&mut plain).ok()?;
    Some(plain)
}

/// Returns the records whose object name matches, or `None` if the segment is corrupt.
pub fn parse_records(plain: &[u8], matches: impl Fn(&str) -> bool) -> Option<Vec<Record<'_>>> {
    let (mut rest, mut records) = (plain, Vec::new());
    let (mut body, mut limit) = (Vec::new(), MAX_DECODED_BYTES);
    while !rest.is_empty() {
        let (revision, time) = (rest.try_get_u64().ok()?, rest.try_get_i64().ok()?);
        let roles = [Role::BeforeUpdate, Role::AfterUpdate, Role::BeforeDeletion];
        let role = *roles.get(usize::from(rest.try_get_u8().ok()?))?;
        let name = str::from_utf8(read_length_prefixed(&mut rest)?).ok()?;
        let (name, role) = name.strip_prefix(AUTHOR_PREFIX).map_or((name, role), |name| (name, Role::Author));
        body = delta::decode(&mut rest, &body, limit)?;
        limit -= body.len();
        if matches(name) {
            records.push(Record { name, revision, time, role, body: Bytes::copy_from_slice(&body) });
        }
    }
    (!plain.is_empty()).then_some(records)
}

fn read_length_prefixed<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(rest.try_get_u64().ok()?).ok()?;
    rest.split_off(..length)
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    fn update(name: &str, size: usize) -> [Record<'_>; 2] {
        let record = |role| Record { name, revision: 7, time: 9, role, body: vec![b'x'; size].into() };
        [Role::BeforeUpdate, Role::AfterUpdate].map(record)
    }

    #[test]
    fn records_round_trip_and_corruption_is_detected() {
        let (mut rng, mut encoder) = (StdRng::seed_from_u64(1), Encoder::new());
        for _ in 0..200 {
            let records = ["a", "ab"].map(|name| update(name, rng.random_range(0..300))).concat();
            let mut segment = encoder.encode(&records);
            assert_eq!(decode(&segment, "a").as_deref(), Some(&records[..2]));
            let at = rng.random_range(0..segment.len());
            assert!(decode(&segment[..at], "a").is_none_or(|found| records.starts_with(&found)));
            segment[at] = rng.random();
            assert!(decode(&segment, "a").is_none_or(|found| found == records[..2]));
        }
    }

    #[test]
    fn author_records_keep_the_released_layout() {
        let layout = |role: u8, name: &str| {
            let [revision, time, name_length, body_length] = [7, 9, name.len() as u64, 1].map(u64::to_be_bytes);
            [&revision[..], &time, &[role], &name_length, name.as_bytes(), &body_length, b"\0x"].concat()
        };
        for (role, plain) in [(Role::BeforeDeletion, layout(2, "a")), (Role::Author, layout(0, "/a"))] {
            let expected = vec![Record { name: "a", revision: 7, time: 9, role, body: "x".into() }];
            assert_eq!(inflate(&Encoder::new().encode(&expected)).as_ref(), Some(&plain));
            assert_eq!(parse_records(&plain, |_| true), Some(expected));
        }
    }

    #[test]
    fn only_large_updates_span_segments() {
        let records = [1, 200 << 10, 1 << 20, 1].map(|size| update("a", size)).concat();
        assert_eq!(Vec::from_iter(split_into_segments(&records).iter().map(|segment| segment.len())), [4, 1, 1, 2]);
    }
}

//! Writes and reads the files of `etcdctl snapshot save`: the whole state as a bbolt database that etcd can restore.
//! Files that etcd wrote can be read too.
//!
//! ```text
//! key         revision "_" sub-revision ["t"] -> KeyValue; the "t" marks a deletion
//! lease       id -> Lease
//! meta        the applied index and the compact revision
//! alarm, auth, authRoles, authUsers
//! ```
//!
//! The database, whose length is a multiple of 512, is followed by its SHA-256. It holds no members and no cluster ID,
//! because a restore bootstraps a new cluster.

use anyhow::{Context, Result, bail, ensure};
use bolt::{Bucket, Database, Entries};
use bytes::{Buf, Bytes};
use mvcc::{KeyValue, Revision, StoredVersion};
use prost::Message;
use sha2::{Digest, Sha256};

use crate::convert;
use crate::pb::{authpb, etcdserverpb, kvraft, mvccpb};
use crate::state::{BOOTSTRAP_ENTRY, State};

const HASH_BYTES: usize = 32;
/// etcd's tools use the file's length modulo this to tell whether it ends in a hash.
const SIZE_MULTIPLE: usize = 512;
const TOMBSTONE: u8 = b't';
/// Buckets that etcd requires, and that are left empty.
const EMPTY_BUCKETS: [&str; 3] = ["cluster", "members", "members_removed"];

/// Encodes a database and its hash in chunks. It holds the records, but never the whole encoding.
pub struct Writer {
    pages: bolt::Writer,
    hasher: Option<Sha256>,
    remaining: u64,
}

impl Writer {
    /// `head`, from [`State::checkpoint_header`], and `records` must be of the same revision.
    pub fn new(head: &kvraft::Head, records: Vec<(Revision, StoredVersion)>) -> Writer {
        let mut buckets = vec![Bucket { name: "key", entries: Box::new(KeyBucketEntries(records)) }];
        buckets.extend(metadata_buckets(head).map(|(name, mut entries)| {
            entries.sort();
            Bucket { name, entries: Box::new(entries) }
        }));
        let pages = bolt::Writer::new(buckets);
        let remaining = pages.file_size() + HASH_BYTES as u64;
        Writer { pages, hasher: Some(Sha256::new()), remaining }
    }

    /// Returns the number of bytes that have not been produced yet.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }
}

impl Iterator for Writer {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let piece = match self.pages.next() {
            Some(page) => {
                self.hasher.as_mut().expect("the hasher is taken only after the last page").update(&page);
                page
            }
            None => self.hasher.take()?.finalize().to_vec(),
        };
        self.remaining -= piece.len() as u64;
        Some(piece.into())
    }
}

struct KeyBucketEntries(Vec<(Revision, StoredVersion)>);

impl Entries for KeyBucketEntries {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn key(&self, n: usize) -> Vec<u8> {
        let (revision, kv) = &self.0[n];
        let mut key = revision_key(*revision);
        key.extend(kv.load_ignoring_value().is_tombstone().then_some(TOMBSTONE));
        key
    }

    fn value_bytes(&self, n: usize) -> usize {
        // All sizes are needed up front, so this must not decompress the value.
        let (record, head) = (&self.0[n].1, self.0[n].1.load_ignoring_value());
        let omitted = record.uncompressed_bytes() - head.size_bytes();
        let field = if omitted == 0 { 0 } else { 1 + prost::length_delimiter_len(omitted) + omitted };
        convert::key_value(&head).encoded_len() + field
    }

    fn put_value(&self, n: usize, out: &mut Vec<u8>) {
        convert::key_value(&self.0[n].1.load()).encode(out).expect("a growing buffer has room");
    }
}

fn revision_key(Revision { main, sub }: Revision) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
}

type BucketEntries = Vec<(Vec<u8>, Vec<u8>)>;

fn metadata_buckets(head: &kvraft::Head) -> impl Iterator<Item = (&'static str, BucketEntries)> {
    let auth = head.auth.clone().unwrap_or_default();
    let mut meta = vec![
        (b"consistent_index".to_vec(), head.applied_index.to_be_bytes().to_vec()),
        (b"term".to_vec(), head.applied_term.to_be_bytes().to_vec()),
    ];
    if head.compact_revision > 0 {
        let at = revision_key(Revision { main: head.compact_revision, sub: 0 });
        meta.extend(["scheduledCompactRev", "finishedCompactRev"].map(|name| (name.into(), at.clone())));
    }
    let buckets = [
        ("alarm", head.alarms.iter().map(|alarm| (alarm.encode_to_vec(), Vec::new())).collect()),
        (
            "auth",
            vec![
                (b"authEnabled".to_vec(), vec![u8::from(auth.enabled)]),
                (b"authRevision".to_vec(), auth.revision.to_be_bytes().to_vec()),
            ],
        ),
        ("authRoles", auth.roles.iter().map(|role| (role.name.to_vec(), role.encode_to_vec())).collect()),
        ("authUsers", auth.users.iter().map(|user| (user.name.to_vec(), user.encode_to_vec())).collect()),
        ("lease", head.leases.iter().map(|lease| (lease.id.to_be_bytes().to_vec(), lease.encode_to_vec())).collect()),
        ("meta", meta),
    ];
    buckets.into_iter().chain(EMPTY_BUCKETS.map(|name| (name, Vec::new())))
}

/// Returns the state in a snapshot, and the hash that identifies it. A file that was copied from etcd's data directory
/// has no trailing hash.
pub fn read(file: &Bytes, skip_hash_check: bool) -> Result<(State, [u8; HASH_BYTES])> {
    let hashed = file.len() % SIZE_MULTIPLE == HASH_BYTES;
    let (database, hash) = file.split_at(file.len() - if hashed { HASH_BYTES } else { 0 });
    let found: [u8; HASH_BYTES] = Sha256::digest(database).into();
    if !skip_hash_check {
        ensure!(
            hashed,
            "the snapshot has no checksum: it is truncated or was copied from a data directory. For a copy from a \
             data directory, add --skip-hash-check"
        );
        ensure!(found[..] == *hash, "the snapshot is corrupt: its checksum does not match");
    }
    let state = decode_state(&Database::open(file.slice_ref(database))?)?;
    Ok((state, found))
}

fn decode_state(database: &Database) -> Result<State> {
    let meta = database.bucket("meta")?;
    let meta = |name: &str| meta.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
    let number = |name: &str| meta(name).and_then(|mut value| value.try_get_u64().ok()).unwrap_or(0);
    let compacted = meta("scheduledCompactRev").max(meta("finishedCompactRev"));
    let compacted = compacted.and_then(|key| decode_revision_key(&key)).map_or(0, |(revision, _)| revision.main);
    let records = database.bucket("key")?.into_iter().map(|(key, value)| decode_record(&key, value));
    let records: Vec<(Revision, KeyValue)> = records.collect::<Result<_>>()?;
    let newest = records.last().map_or(0, |(revision, _)| revision.main);
    let head = kvraft::Head {
        // Keep the index above that of a new cluster's log, or the restored log would be mistaken for a new one.
        applied_index: number("consistent_index").max(BOOTSTRAP_ENTRY.index + 1),
        applied_term: number("term").max(BOOTSTRAP_ENTRY.term),
        revision: newest.max(compacted).max(mvcc::Store::default().revision()),
        compact_revision: compacted,
        leases: decode_bucket(database, "lease")?,
        alarms: decode_alarms(database)?,
        auth: Some(decode_auth(database)?),
        ..kvraft::Head::default()
    };
    Ok(State::restore(head, records)?)
}

/// Decodes a bbolt key into its revision and whether it is a tombstone.
fn decode_revision_key(key: &[u8]) -> Option<(Revision, bool)> {
    let (mut numbers, mark) = key.split_at_checked(17)?;
    let (main, between, sub) = (numbers.get_i64(), numbers.get_u8(), numbers.get_i64());
    let known = between == b'_' && (mark.is_empty() || mark == [TOMBSTONE]);
    known.then_some((Revision { main, sub }, !mark.is_empty()))
}

fn decode_record(key: &[u8], value: Bytes) -> Result<(Revision, KeyValue)> {
    let (revision, deleted) = decode_revision_key(key).context("malformed revision in the key bucket")?;
    let kv = mvccpb::KeyValue::decode(value).with_context(|| format!("revision {} is malformed", revision.main))?;
    let kv = if deleted { KeyValue::tombstone(kv.key, revision.main) } else { convert::key_value_from_wire(kv) };
    Ok((revision, kv))
}

fn decode_bucket<M: Message + Default>(database: &Database, bucket: &str) -> Result<Vec<M>> {
    let decode = |(_, value): (Bytes, Bytes)| {
        M::decode(value).with_context(|| format!("malformed entry in the {bucket} bucket"))
    };
    database.bucket(bucket)?.into_iter().map(decode).collect()
}

fn decode_alarms(database: &Database) -> Result<Vec<etcdserverpb::AlarmMember>> {
    let decode = |(key, _): (Bytes, Bytes)| {
        etcdserverpb::AlarmMember::decode(key).context("malformed entry in the alarm bucket")
    };
    database.bucket("alarm")?.into_iter().map(decode).collect()
}

fn decode_auth(database: &Database) -> Result<kvraft::Auth> {
    let users: Vec<authpb::User> = decode_bucket(database, "authUsers")?;
    let roles: Vec<authpb::Role> = decode_bucket(database, "authRoles")?;
    let mut auth = kvraft::Auth { users, roles, revision: 1, enabled: false };
    for (key, mut value) in database.bucket("auth")? {
        match &key[..] {
            b"authEnabled" => auth.enabled = *value == [1],
            b"authRevision" => {
                auth.revision = value.try_get_u64().context("malformed authRevision in the auth bucket")?;
            }
            _ => bail!("unknown key {key:?} in the auth bucket"),
        }
    }
    Ok(auth)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(state: &State) -> Bytes {
        let mut writer = Writer::new(&state.checkpoint_header(), state.kv.snapshot());
        let total = writer.remaining();
        let file: Vec<u8> = writer.by_ref().flatten().collect();
        assert_eq!((file.len() as u64, writer.remaining()), (total, 0));
        file.into()
    }

    #[test]
    fn a_backup_round_trips_and_corruption_is_detected() {
        let mut state = State { kv: mvcc::Store::compressed(), ..State::default() };
        state.kv.grant_lease(7, 60).expect("a new lease");
        for n in 0..500_u32 {
            let (key, lease) = (Bytes::from((n % 300).to_string()), i64::from(n % 2) * 7);
            // The longer values are compressed.
            let put = mvcc::Put {
                value: format!(r#"{{"{}":1}}"#, "x".repeat(n as usize)).into(),
                key,
                lease,
                ..mvcc::Put::default()
            };
            state.kv.put(put).expect("a plain put");
        }
        let keys = mvcc::KeyRange::Between("1".into(), "2".into());
        state.kv.delete_range(&mvcc::DeleteRange { keys, prev_kv: false });
        state.kv.compact(250).expect("in the past");
        state.alarms.insert((3, 1));
        let file = file(&state);
        let (restored, _) = read(&file, false).expect("intact");
        assert_eq!(restored.kv.records(), state.kv.records());
        assert_eq!((restored.kv.revision(), restored.kv.compacted()), (state.kv.revision(), 250));
        assert_eq!(
            (restored.checkpoint_header().leases, restored.alarms),
            (state.checkpoint_header().leases, state.alarms)
        );
        for at in [0, 20, file.len() / 2, file.len() - 1] {
            let mut flipped = file.to_vec();
            flipped[at] ^= 1;
            assert!(read(&flipped.into(), false).is_err(), "flipped at {at}");
        }
        assert!(read(&file.slice(..file.len() - 512), false).is_err());
        let copied = file.slice(..file.len() - HASH_BYTES);
        assert!(read(&copied, false).is_err_and(|error| error.to_string().contains("--skip-hash-check")));
        assert!(read(&copied, true).is_ok());
    }
}

//! Loads a checkpoint through redb. This is the slower path, for files that [`scan`](super::scan) does not accept.

use std::mem;
use std::panic;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use mvcc::{KeyValue, Revision};
use prost::Message;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableError};

use super::record::{Key, Reassembler};
use super::redb::{HEADER_KEY, META, RECORDS, entry_bytes};
use crate::pb::kvraft;
use crate::state::State;

/// The number of records that the reader thread passes on at once, so that the threads seldom wait for each other.
const BATCH_RECORDS: usize = 512;
/// The number of batches that the reader thread may be ahead.
const MAX_QUEUED_BATCHES: usize = 8;

type Batch = Vec<(Revision, KeyValue)>;

/// Returns the state and the total size of its entries, or `None` if no checkpoint was ever saved.
pub fn load(db: &Database) -> Result<Option<(State, u64)>> {
    let Some(head) = read_header(db)? else { return Ok(None) };
    let read = db.begin_read().context("cannot read the checkpoint")?;
    let records = read.open_table(RECORDS).context("cannot read the checkpoint")?;
    thread::scope(|scope| {
        let (batches, read) = sync_channel(MAX_QUEUED_BATCHES);
        let reader = scope.spawn(|| read_all(&records, batches));
        let state = State::restore(head, read.into_iter().flatten());
        // Check for a read error first, because the state is incomplete after one.
        let bytes = reader.join().unwrap_or_else(|panicked| panic::resume_unwind(panicked))?;
        Ok(Some((state?, bytes)))
    })
}

/// Returns the checkpoint's header, or `None` if no checkpoint was ever saved.
pub fn read_header(db: &Database) -> Result<Option<kvraft::Head>> {
    let read = db.begin_read().context("cannot read the checkpoint")?;
    let meta = match read.open_table(META) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        opened => opened.context("cannot read the checkpoint")?,
    };
    let head = meta.get(HEADER_KEY)?.context("the checkpoint is corrupt: its header is missing")?;
    kvraft::Head::decode(head.value()).context("the checkpoint is corrupt: cannot decode its header").map(Some)
}

/// Sends all records to `batches`, and returns the total size of their entries.
fn read_all(records: &ReadOnlyTable<Key, &'static [u8]>, batches: SyncSender<Batch>) -> Result<u64> {
    let (mut read, mut bytes) = (0, 0);
    let mut reassembler = Reassembler::default();
    let mut batch = Vec::with_capacity(BATCH_RECORDS);
    for entry in records.iter().context("cannot read the checkpoint")? {
        let (key, piece) = entry.context("cannot read the checkpoint")?;
        read += 1;
        bytes += entry_bytes(piece.value());
        let with_value = |kv, value: &[u8]| KeyValue { value: Bytes::copy_from_slice(value), ..kv };
        batch.extend(reassembler.push_piece(key.value(), piece.value(), with_value)?);
        if batch.len() == BATCH_RECORDS
            && batches.send(mem::replace(&mut batch, Vec::with_capacity(BATCH_RECORDS))).is_err()
        {
            // The receiver failed to build the state, and reports that error itself.
            return Ok(bytes);
        }
    }
    ensure!(read == records.len()?, "the checkpoint is corrupt: records are missing");
    let _ = batches.send(batch);
    Ok(bytes)
}

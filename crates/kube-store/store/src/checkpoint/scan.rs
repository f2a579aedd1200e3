//! Loads and verifies a checkpoint in one pass. Worker threads read and compress parts of it, and the caller's thread
//! indexes them in order.

use std::num::NonZeroUsize;
use std::sync::mpsc::sync_channel;
use std::thread;

use anyhow::{Context, Result, ensure};
use mvcc::{Compressor, Revision, StoredVersion};
use prost::Message;
use redb::{TableHandle, Value};
use redbscan::{ReadAt, Table};

use super::record::{Key, PIECE_BYTES, Reassembler};
use super::redb::{HEADER_KEY, META, RECORDS, entry_bytes};
use crate::pb::kvraft;
use crate::state::State;

/// The number of B-tree leaves that a worker reads at a time. It is small in tests, so that records cross batches.
const LEAVES_PER_PART: usize = if cfg!(test) { 5 } else { 512 };
/// How many finished parts each worker may queue for the indexing thread.
const MAX_QUEUED_PARTS: usize = 8;
/// More worker threads than this would be idle, because the single indexing thread is the bottleneck.
const MAX_WORKERS: usize = 6;

/// The records whose first piece is in a range of leaves.
#[derive(Default)]
struct RecordBatch {
    records: Vec<(Revision, StoredVersion)>,
    entries: u64,
    entry_bytes: u64,
}

/// Returns the state and the bytes of its entries. On success, every page in use has been verified.
pub fn scan(read: &ReadAt<'_>) -> Result<(State, u64)> {
    let tables = redbscan::open(read)?;
    let (meta, records) = tables.get(META.name()).zip(tables.get(RECORDS.name())).context("a table is missing")?;
    ensure!(tables.len() == 2, "there is an unknown table");
    let mut head = None;
    meta.visit_leaves(0..meta.leaf_count(), &mut |key, value| {
        if key == HEADER_KEY.as_bytes() {
            head = Some(kvraft::Head::decode(value));
        }
    })?;
    let head = head.context("the header is missing")??;
    let parts = records.leaf_count().div_ceil(LEAVES_PER_PART);
    let workers = thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_WORKERS).min(parts);
    thread::scope(|scope| {
        let queues = Vec::from_iter((0..workers).map(|first| {
            let (finished, queue) = sync_channel(MAX_QUEUED_PARTS);
            scope.spawn(move || {
                let mut compressor = Compressor::default();
                for number in (first..parts).step_by(workers) {
                    if finished.send(read_part(records, number, &mut compressor)).is_err() {
                        return;
                    }
                }
            });
            queue
        }));
        let (mut entries, mut bytes, mut outcome) = (0, 0, Ok(()));
        let in_order = queues.iter().cycle().take(parts).map_while(|queue| {
            let part = queue.recv().ok()?.map_err(|error| outcome = Err(error)).ok()?;
            entries += part.entries;
            bytes += part.entry_bytes;
            Some(part.records)
        });
        let state = State::from_records(head, in_order.flatten())?;
        outcome?;
        ensure!(entries == records.entry_count(), "records are missing");
        Ok((state, bytes))
    })
}

fn read_part(table: &Table<'_>, number: usize, compressor: &mut Compressor) -> Result<RecordBatch> {
    let (mut part, mut reassembler, mut outcome) = (RecordBatch::default(), Reassembler::default(), Ok(()));
    let own = number * LEAVES_PER_PART..table.leaf_count().min((number + 1) * LEAVES_PER_PART);
    let following = (own.end..table.leaf_count()).map(|leaf| (leaf..leaf + 1, false));
    let mut in_record = false;
    for (leaves, is_own) in std::iter::once((own, true)).chain(following) {
        table.visit_leaves(leaves, &mut |key, piece| {
            let key = <Key as Value>::from_bytes(key);
            if !(in_record || (is_own && key.2 == 0)) {
                return;
            }
            in_record = piece.len() >= PIECE_BYTES;
            part.entries += 1;
            part.entry_bytes += entry_bytes(piece);
            match reassembler.push_piece(key, piece, |kv, value| compressor.compress_record(kv, value)) {
                Ok(record) => part.records.extend(record),
                Err(error) => outcome = Err(error),
            }
        })?;
        if !in_record {
            break;
        }
    }
    ensure!(!in_record, "the last record is incomplete");
    outcome.map(|()| part)
}

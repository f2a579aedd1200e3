//! The store's multi-version key space, without any IO.
//!
//! A [`Store`] keeps the past versions of its keys. Every write transaction gets the next *main* revision, and every
//! change within it the next *sub* revision. Past revisions can be read and watched until they are compacted.
//!
//! Invariants
//! - There is no disk, clock or thread. Time is passed as `now_ms`, and the same commands in the same order give the
//!   same state on every member.
//! - Revisions only increase. A transaction that changes nothing gets none.
//! - A command either applies completely, or fails before it has changed anything.
//! - Keys and values are shared [`bytes::Bytes`]. Readers and watchers never copy them, except for the values that
//!   [`Store::compressed`] compresses.
//! - `compacted <= revision`, and every revision from `compacted` on can be read and watched.
//!
//! # Worked example
//!
//! ```
//! use bytes::Bytes;
//! use mvcc::{DeleteRange, Error, KeyRange, Put, Range, Store};
//!
//! let mut store = Store::default();
//! let key = Bytes::from("k");
//! let mut put = |store: &mut Store, value: &'static str| {
//!     let put = Put { key: key.clone(), value: Bytes::from(value), ..Put::default() };
//!     store.put(put).map(|put| put.revision)
//! };
//! // A new store is at revision 1; each transaction takes the next.
//! assert_eq!(put(&mut store, "one"), Ok(2));
//! assert_eq!(put(&mut store, "two"), Ok(3));
//! let all = DeleteRange { keys: KeyRange::all(), prev_kv: false };
//! assert_eq!((store.delete_range(&all).deleted, store.revision()), (1, 4));
//! // Nothing is left to delete: that is no change, and takes no revision.
//! assert_eq!((store.delete_range(&all).deleted, store.revision()), (0, 4));
//!
//! // Past revisions can be read until they are compacted.
//! let at = |revision: i64| Range { revision, ..Range::of(KeyRange::all()) };
//! let value = |store: &Store, revision: i64| {
//!     let found = store.range(&at(revision))?;
//!     Ok(found.kvs.first().map(|kv| kv.value.clone()))
//! };
//! assert_eq!(value(&store, 2), Ok(Some(Bytes::from("one"))));
//! assert_eq!(value(&store, 0), Ok(None));
//! store.compact(3)?;
//! assert_eq!(value(&store, 2), Err(Error::Compacted { compact_revision: 3 }));
//! assert_eq!(value(&store, 3), Ok(Some(Bytes::from("two"))));
//! # Ok::<(), Error>(())
//! ```

mod error;
mod filter;
mod history;
mod intervals;
mod key_index;
mod kv;
mod lease;
mod page_counts;
mod range;
mod record;
mod store;
mod txn;
mod watch;

pub use error::Error;
pub use filter::Filter;
pub use history::{Batch, History, Limits, Transaction, TransactionChunk};
pub use kv::{Event, KeyRange, KeyValue, Revision};
pub use lease::{Expiry, LEASE_BYTES, Lease, Leases};
pub use range::{Bounds, Order, Range, RangeResult, Selection, SortTarget};
pub use record::{Compressor, StoredVersion};
pub use store::{DeleteRange, DeleteResult, Put, PutResult, Store, UnsavedChanges};
pub use txn::{Compare, CompareOperand, CompareOperator, Op, OpResult, Txn, TxnResult};
pub use watch::Registry;

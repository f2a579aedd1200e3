//! The file format of bbolt, in which etcd keeps and saves its data: <https://github.com/etcd-io/bbolt>.
//!
//! A file is an array of pages. The first two are meta pages, of which the newer intact one counts: it names the page at
//! which the tree of buckets begins. A bucket is an entry whose value names the page at which its own tree begins. Pages of
//! a tree either hold entries, sorted by their keys, or the first key and the number of each page below.
//!
//! ```text
//! 0 meta | 1 meta | 2 free pages | 3 entries | 4 entries | 5 keys of 3 and 4 | ... | the buckets
//! ```
//!
//! [`Writer`] writes such a file from front to back, without ever holding it; [`Database`] reads one that is in memory.
//!
//! Invariant: nothing here trusts a file. Whatever is read is checked against the file's bounds, and a tree that has loops ends.

mod error;
mod format;
mod read;
mod write;

pub use error::Error;
pub use read::Database;
pub use write::{Bucket, Entries, Writer};

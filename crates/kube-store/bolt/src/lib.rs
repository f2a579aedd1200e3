//! The file format of bbolt, in which etcd keeps and saves its data: <https://github.com/etcd-io/bbolt>.
//!
//! A file is an array of pages. The first two are meta pages. The newer intact one is used, and points to the root of
//! the tree of buckets. A bucket is an entry whose value points to the root of its own tree. Leaf pages hold entries
//! sorted by key, and branch pages hold the first key and the ID of each child.
//!
//! ```text
//! 0 meta | 1 meta | 2 free pages | 3 entries | 4 entries | 5 keys of 3 and 4 | ... | the buckets
//! ```
//!
//! [`Writer`] streams such a file without holding it in memory. [`Database`] reads one that is in memory.
//!
//! Invariant: the reader does not trust the file. Every access is bounds-checked, and a tree with a cycle is an error.

mod error;
mod format;
mod read;
mod write;

pub use error::Error;
pub use read::Database;
pub use write::{Bucket, Entries, Writer};

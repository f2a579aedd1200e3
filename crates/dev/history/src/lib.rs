//! Checks a recorded history of an etcd-like store for linearizability and the watch and lease guarantees.
//!
//! A [`History`] holds the requests of concurrent clients, with their times and responses: ranges, puts, deletions,
//! transactions and leases ([`Operation`]), and watches ([`Watch`]). [`check()`] decides whether a store that serves
//! one request at a time could have given these responses. If not, it describes the operations that show it.
//!
//! Invariants
//! - There is no disk, clock or thread. Ticks are part of the history, and the same history gives the same report.
//! - A history that a correct store can produce has no violations. If too much is unknown, the report is
//!   [undecided](Report::undecided), and never clean.
//! - The checker does not trust the store's code. It has its own model ([`State`]), which is tested against the
//!   store's.
//!
//! # How it works: revisions are the order
//!
//! Deciding linearizability is hard in general. But a store that numbers its transactions reveals their order: every
//! acknowledged write carries the revision that it created, and every read the revision that it read. So only one order
//! must be checked:
//!
//! ```text
//! #0  put a=1   |-----| @2                          order:  #0 @2
//! #1  put b=1       |--------| @3                           #1 @3
//! #2  get a           |---| @2, a=1 @2                      #2 after @2, before @3
//! #3  put a=2                    |----- no answer           #3 @4, or never
//! #4  get a                         |---| @4, a=2 @4        so #3 was @4
//! ```
//!
//! 1. **Real time.** An operation is ordered after all operations that returned before it was called. So a write's
//!    revision is above every revision returned by then, and a linearizable read's is not below any. A serializable
//!    read may be stale, but cannot return a future state.
//! 2. **Every revision has one writer.** Two writes with the same revision are a violation. A revision without an
//!    acknowledged writer comes from an operation with an unknown outcome, or from an expired lease. Reads and watch
//!    events show which. If several candidates fit, each is tried.
//! 3. **Replay.** The model applies the transactions in order. Every response must equal the model's at its revision,
//!    and every watch must have received each event exactly once.
//!
//! For example, an acknowledged write that is lost:
//!
//! ```
//! use history::*;
//! # use bytes::Bytes;
//! # let op = |call, ret, request, revision, answer| Operation {
//! #     client: 1, call, ret, request, outcome: Outcome::Answered { revision, answer },
//! # };
//! # let key = || Bytes::from_static(b"a");
//! let put = Put { key: key(), value: Bytes::from_static(b"1"), lease: 0, prev_kv: false };
//! let get = Range { keys: Keys::One(key()), limit: 0 };
//! let nothing = RangeAnswer::default();
//! let history = History {
//!     operations: vec![
//!         op(1, 2, Request::Put(put), 2, Answer::Put { prev_kv: None }),
//!         op(3, 4, Request::Range(get, At::Latest), 2, Answer::Range(nothing)),
//!     ],
//!     ..History::default()
//! };
//! let report = check(&history);
//! assert!(report.has(Kind::LostWrite));
//! assert_eq!(
//!     report.violations[0].text,
//!     "#1 (get a -> @2, client 1, 3..4) does not show a=1 @2 (created @2, version 1), \
//!      written by #0 (put a=1 -> @2, client 1, 1..2)."
//! );
//! ```
//!
//! # Watches
//!
//! etcd guarantees that a watch is *ordered*, *unique*, *atomic* (a transaction is never split, unless the client
//! allowed fragments), *reliable* (nothing is missing between the first and the last revision seen), *resumable* (from
//! any revision, or it is cancelled with a later `compact_revision`) and *bookmarkable* (no event up to a progress
//! notification's revision follows it). A watch must be complete from its start to the last revision in an event or a
//! progress notification:
//!
//! ```text
//! happened     @2 a=1    @3 b=1    @4 a=2    @5 c=1
//! watch of *   @2 a=1              @4 a=2              Missing: b=1 @3
//! watch of a*  @2 a=1              @4 a=2  progress @5    right
//! watch of c*  (nothing yet)                              right: @5 may come
//! watch of c*                              progress @5    Missing: c=1 @5
//! ```
//!
//! # Leases
//!
//! A key is attached only to a lease that exists, and is deleted with it in one transaction. A lease that is not
//! revoked may expire at any time, but not while later renewals find it alive, and, if ticks are a clock
//! ([`History::ticks_per_second`]), not before the TTL of its last renewal. IDs that are granted more than once are not
//! checked.
//!
//! # Requirements for a recorder
//!
//! - Every writer is recorded. Keys that exist at the start go into [`History::start`].
//! - Values are unique, so that a value identifies its write.
//! - An operation is [`Outcome::Refused`] only if the server's error rules out that it was applied. A timeout or a
//!   broken connection is [`Outcome::Unknown`].
//! - `call` is taken before the request is sent, and `ret` after the response is received.
//! - The history ends, after all faults, with a linearizable range of all keys and a progress notification on every
//!   watch. These reveal lost writes and events.
//!
//! [`exhaustive`] checks short histories without trusting revisions. The fast checker is tested against it.

mod check;
pub mod exhaustive;
mod explain;
mod history;
mod index;
mod kv;
mod lease;
mod operation;
mod order;
mod placed;
mod search;
mod state;
mod stream;
mod timeline;
mod verify;
mod violation;
mod watch;

pub use check::check;
pub use history::{History, Writer};
pub use kv::{Event, KeyValue, Keys};
pub use operation::{
    Answer, At, Compare, Delete, Operation, Outcome, Put, Range, RangeAnswer, Relation, Request, Target, Txn, TxnOp,
};
pub use search::MAX_STEPS;
pub use state::State;
pub use violation::{Kind, MAX_VIOLATIONS, Report, Violation};
pub use watch::{Message, Response, Watch};

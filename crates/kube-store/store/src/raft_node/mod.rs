//! The Raft member, which corresponds to etcd's `raftNode` and the apply loop of `EtcdServer`.
//!
//! ```text
//!                 proposals, reads                 batches                    synced
//! services, peers ----------------> Raft thread -----------> log thread ---------------+
//!     ^                              |      ^                                          |
//!     | responses, events, messages  |      +------------------------------------------+
//!     +------------------------------+ applies
//! ```
//!
//! [`core`] makes all decisions and does no I/O; [`node`] runs it on threads. While the log thread waits for the disk,
//! the Raft thread collects the next batch, replicates it and serves reads. Peer connections also run on the Raft
//! thread, so a message needs no thread wake-up.
//!
//! # The path of a write
//!
//! 1. [`Handle::propose`] sends the command to the Raft thread, and [`propose`] passes it to Raft. A follower forwards
//!    it to the leader.
//! 2. `Core::process_ready` in [`ready`] submits the new entry to the WAL. The leader sends it to the followers at the
//!    same time. They do the same, and hold their acknowledgment in [`durability`].
//! 3. `Log::append` in [`log_writer`] writes and syncs the WAL. **The entry is now durable on that member.**
//! 4. `Core::on_wal_synced` reports the sync to Raft and releases the acknowledgment. **Once a quorum has done so, the
//!    entry is committed** and survives the loss of any minority.
//! 5. A later `Ready` lists it as committed. [`apply`] changes the in-memory state, and the client gets its response.
//! 6. Eventually [`checkpointer`] saves the state, and `Core::on_checkpoint_saved` truncates the WAL.
//!
//! # Components of `Core`
//!
//! | Module | Owns |
//! |---|---|
//! | [`propose`] | client writes until they are applied, and their retry after a leader change |
//! | [`read_index`] | linearizable reads |
//! | [`messages`] | checks and backpressure for peer messages |
//! | [`followers`] | which followers are active, and which entries they need |
//! | [`durability`] | which WAL writes are synced, and the messages that wait for them |
//! | [`conf_change_barrier`] | membership changes that may not be applied yet |
//! | [`disk`] | detection of a slow or stalled disk |
//! | [`checkpoint_scheduler`] | when a checkpoint begins and may be written |
//! | [`snapshot_installer`] | snapshots received from the leader |
//! | [`clock`], [`shutdown`] | ticks, and the phase of a graceful shutdown |
//!
//! # Invariants
//!
//! - A response follows the apply, which follows the commit, which follows a WAL sync on a quorum.
//! - A vote or an acknowledgment is sent only after it is durable. Heartbeats and reads do not wait for a disk.
//! - Only the Raft thread changes [`State`](crate::state::State).
//! - The WAL is truncated only up to a durable checkpoint.
//! - Committed entries are applied without waiting for the local sync, except membership changes. A checkpoint does
//!   wait for it. So do snapshot installation, trimming the in-memory log, and a follower's first entries after an
//!   election.
//! - Nothing on the Raft thread may take long, because peers wait for it.

mod apply;
mod checkpoint_scheduler;
mod checkpointer;
mod clock;
mod conf_change_barrier;
mod config;
mod core;
mod disk;
mod durability;
mod effects;
mod entry;
#[cfg(test)]
mod fixtures;
mod followers;
mod handle;
mod input;
mod log_view;
mod log_writer;
mod messages;
mod node;
mod propose;
mod read_index;
mod ready;
mod shutdown;
#[cfg(test)]
mod simulation;
mod snapshot_installer;
#[cfg(test)]
mod tests;
mod threads;

pub use apply::replay_entry;
pub use config::{Config, MAX_APPLIED_BYTES, MAX_UNSAVED_BYTES, MAX_WAITING_BYTES};
pub use effects::OutgoingSnapshot;
pub use entry::{leave_joint_entry, member_change_entry};
pub use handle::{Handle, ProposalResult};
pub use input::{Input, ReceivedSnapshot};
pub use log_view::Retention;
pub use log_writer::entry_to_log;
pub use node::{NodeDependencies, Transport, start};
pub use propose::MAX_PROPOSAL_BYTES;
pub use threads::RaftThread;

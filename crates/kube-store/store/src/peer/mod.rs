//! The transport between members: one stream of Raft messages per direction, a separate stream for each snapshot, and a
//! few requests that only the leader can answer.
//!
//! Invariants
//! - Sending never blocks. Messages that a peer does not accept in time are dropped, and Raft is told.
//! - No message is sent twice, so a broken link drops its queue. Raft tolerates duplicates of its own messages, but a
//!   proposal that a follower forwards would be applied twice.
//! - A connection is used only if both ends agree on the cluster ID, the member IDs and the incarnation numbers.

mod client;
mod connect;
mod identity;
mod join;
mod link;
mod snapshots;
mod wire;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::prelude::{Message, MessageType};
use tokio::sync::mpsc::UnboundedSender;
use tokio_util::sync::CancellationToken;

pub use client::PeerClient;
pub use connect::Connector;
pub use identity::{Identity, REMOVED, clock_ms};
pub use join::{JoiningMember, check_new_member, check_peer_clocks, join};
pub use link::MAX_BATCH_BYTES;
pub use snapshots::SnapshotReceiver;
pub use wire::from_wire;

use crate::metrics::Metrics;
use crate::pb::etcdserverpb as pb;
use crate::raft_node::{Input, OutgoingSnapshot, Transport};
use link::Link;

/// How long an obsolete link stays open to send its queued messages.
const FLUSH_TIME: Duration = Duration::from_secs(1);

/// The other members of the cluster, each with its stream of Raft messages.
pub(crate) struct Peers {
    identity: Identity,
    connector: Connector,
    inputs: UnboundedSender<Input>,
    links: Mutex<HashMap<u64, Link>>,
    /// Cancels the snapshot that is being sent to each peer. A canceled snapshot reports no result to Raft.
    snapshots: Mutex<HashMap<u64, CancellationToken>>,
    /// Peers that were removed while this member ran.
    removed_peers: Mutex<BTreeSet<u64>>,
    /// The runtime of the Raft thread, on which the links run.
    runtime: tokio::runtime::Handle,
    metrics: Arc<Metrics>,
    /// Cancelled when this member applies its own removal, or a peer reports it.
    pub removed: CancellationToken,
}

impl Peers {
    pub fn new(
        identity: Identity,
        connector: Connector,
        inputs: UnboundedSender<Input>,
        runtime: tokio::runtime::Handle,
        metrics: Arc<Metrics>,
    ) -> Arc<Peers> {
        Arc::new(Peers {
            identity,
            connector,
            inputs,
            links: Mutex::default(),
            snapshots: Mutex::default(),
            removed_peers: Mutex::default(),
            runtime,
            metrics,
            removed: CancellationToken::new(),
        })
    }

    pub fn client(&self, id: u64) -> Option<PeerClient> {
        self.links.lock().get(&id).map(|link| PeerClient::new(link.channel.clone(), self.identity.clone(), id))
    }

    pub(crate) fn is_fully_removed(&self, id: u64) -> bool {
        self.removed_peers.lock().contains(&id)
    }

    /// Returns whether the message stream to a peer is open.
    pub(crate) fn is_connected(&self, id: u64) -> bool {
        self.links.lock().get(&id).is_some_and(Link::is_connected)
    }
}

impl Transport for Arc<Peers> {
    fn send(&self, messages: Vec<Message>) {
        let mut by_peer: HashMap<u64, Vec<Message>> = HashMap::new();
        for message in messages {
            by_peer.entry(message.to).or_default().push(message);
        }
        let links = self.links.lock();
        for (to, messages) in by_peer {
            let has_heartbeat = messages.iter().any(|message| message.get_msg_type() == MessageType::MsgHeartbeat);
            let sent = links.get(&to).is_some_and(|link| link.send(messages));
            if !sent {
                if has_heartbeat {
                    self.metrics.unsent_heartbeats.inc();
                }
                // This runs on the Raft thread, so the receiver still exists.
                let _ = self.inputs.send(Input::Unreachable(to));
            }
        }
    }

    fn send_snapshot(&self, outgoing: OutgoingSnapshot) {
        let (to, term) = (outgoing.message.to, outgoing.message.term);
        let Some(client) = self.client(to) else {
            let _ = self.inputs.send(Input::SnapshotSent { to, term, arrived: false });
            return;
        };
        let cancel = CancellationToken::new();
        if let Some(earlier) = self.snapshots.lock().insert(to, cancel.clone()) {
            earlier.cancel();
        }
        let inputs = self.inputs.clone();
        self.runtime.spawn(async move {
            let Some(sent) = cancel.run_until_cancelled(snapshots::send(client, outgoing)).await else {
                tracing::info!(to = format!("{to:x}"), "canceled sending a snapshot that is no longer needed");
                return;
            };
            if let Err(error) = &sent {
                tracing::warn!(to = format!("{to:x}"), %error, "failed to send a snapshot to a peer");
            }
            let _ = inputs.send(Input::SnapshotSent { to, term, arrived: sent.is_ok() });
        });
    }

    fn cancel_snapshots(&self) {
        self.snapshots.lock().drain().for_each(|(_, cancel)| cancel.cancel());
    }

    fn set_removed(&self) {
        self.removed.cancel();
    }

    fn retain_members(&self, members: &[pb::Member]) {
        let others = || members.iter().filter(|m| m.id != self.identity.from);
        let mut links = self.links.lock();
        for (id, link) in links.extract_if(|id, link| !others().any(|m| m.id == *id && m.peer_ur_ls == link.urls)) {
            if !others().any(|m| m.id == id) {
                self.removed_peers.lock().insert(id);
                self.snapshots.lock().remove(&id).inspect(CancellationToken::cancel);
            }
            // The last queued messages may tell the peer of its removal.
            self.runtime.spawn(async move {
                tokio::time::sleep(FLUSH_TIME).await;
                drop(link);
            });
        }
    }

    fn add_members(&self, members: &[pb::Member]) {
        let mut links = self.links.lock();
        for member in members.iter().filter(|m| m.id != self.identity.from) {
            let linked = links.get(&member.id).is_some_and(|link| link.urls == member.peer_ur_ls);
            if linked || member.peer_ur_ls.is_empty() {
                continue;
            }
            let _entered = self.runtime.enter();
            let channel = self.connector.channel(&member.peer_ur_ls);
            let client = PeerClient::new(channel.clone(), self.identity.clone(), member.id);
            let metrics = self.metrics.peers.link_metrics(self.identity.from, member.id);
            let link = Link::start(member, channel, client, self.inputs.clone(), (self.removed.clone(), metrics));
            links.insert(member.id, link);
        }
    }
}

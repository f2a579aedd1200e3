//! Sends and receives Raft snapshots in chunks, with flow control.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;
use tokio_stream::{Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::client::PeerClient;
use super::wire;
use crate::error::RequestError;
use crate::pb::kvraft::SnapshotPiece;
use crate::raft_node::{Input, OutgoingSnapshot, ReceivedSnapshot};
use crate::snapshot::{Reader, Writer};
use crate::state::State;

pub async fn send(mut client: PeerClient, outgoing: OutgoingSnapshot) -> Result<(), Status> {
    let OutgoingSnapshot { message, captured } = outgoing;
    let index = captured.head.applied_index;
    tracing::info!(to = format!("{:x}", client.to), index, "sending a snapshot to a peer");
    let first_piece = SnapshotPiece { message: Some(wire::to_wire(message)), ..SnapshotPiece::default() };
    let pieces = Writer::new(&captured.head, captured.records.clone());
    drop(captured);
    let pieces = pieces.map(|blob| SnapshotPiece { blob, ..SnapshotPiece::default() });
    client.snapshot(futures::stream::iter(std::iter::once(first_piece).chain(pieces))).await
}

/// Receives one snapshot at a time, because each takes as much memory as the state. A newer snapshot supersedes one
/// that is still arriving. While one is being written to disk, the next waits at its sender.
#[derive(Default)]
pub struct SnapshotReceiver {
    /// The term of the newest snapshot, and the token that cancels it when it is superseded.
    newest: Mutex<(u64, CancellationToken)>,
    receive_lock: Arc<AsyncMutex<()>>,
    /// Cancelled when this member shuts down, which aborts any transfer.
    drain: CancellationToken,
}

impl SnapshotReceiver {
    pub fn new(drain: CancellationToken) -> SnapshotReceiver {
        SnapshotReceiver { drain, ..SnapshotReceiver::default() }
    }

    /// Receives and decodes a snapshot, and returns it as an input for Raft.
    pub async fn receive<S>(&self, mut pieces: S) -> Result<Input, Status>
    where
        S: Stream<Item = Result<SnapshotPiece, Status>> + Unpin,
    {
        let first = pieces.next().await.ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))??;
        let message = first.message.and_then(wire::from_wire);
        let message = message
            .ok_or_else(|| Status::invalid_argument("the snapshot stream does not start with a Raft message"))?;
        let outdated = self.begin_transfer(message.term)?;
        let receiving = async {
            let receive_lock = self.receive_lock.clone().lock_owned().await;
            let state = Box::new(read(pieces).await?);
            Ok(ReceivedSnapshot { state, receive_lock: Some(receive_lock) })
        };
        let arrived =
            outdated.run_until_cancelled(receiving).await.unwrap_or_else(|| Err(self.cancellation_error()))?;
        Ok(Input::Snapshot(message, arrived))
    }

    /// Rejects a snapshot of an earlier term, as Raft would, and cancels the previous one. A leader that sends another
    /// snapshot in the same term has abandoned the previous one.
    fn begin_transfer(&self, term: u64) -> Result<CancellationToken, Status> {
        let mut newest = self.newest.lock();
        if term < newest.0 {
            return Err(superseded_error());
        }
        let outdated = self.drain.child_token();
        let (_, earlier) = std::mem::replace(&mut *newest, (term, outdated.clone()));
        earlier.cancel();
        Ok(outdated)
    }

    fn cancellation_error(&self) -> Status {
        if self.drain.is_cancelled() { RequestError::Stopped.into() } else { superseded_error() }
    }
}

async fn read(mut pieces: impl Stream<Item = Result<SnapshotPiece, Status>> + Unpin) -> Result<State, Status> {
    let mut reader = Reader::default();
    failpoint!("snapshot-in-receive");
    while let Some(piece) = pieces.next().await {
        reader.push_chunk(&piece?.blob).map_err(corruption_error)?;
    }
    let state = tokio::task::spawn_blocking(move || reader.finish()).await;
    let state = state.map_err(|_| Status::internal("the snapshot decoding task failed"))?.map_err(corruption_error)?;
    failpoint!("snapshot-received");
    Ok(state)
}

fn superseded_error() -> Status {
    Status::aborted("superseded by a newer snapshot")
}

fn corruption_error(error: anyhow::Error) -> Status {
    Status::data_loss(format!("{error:#}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::prelude::Message;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;
    use tonic::Code;

    type Pieces = mpsc::UnboundedSender<Result<SnapshotPiece, Status>>;

    /// Returns a snapshot stream of this term that so far holds only the Raft message.
    fn first_piece(term: u64) -> (Pieces, UnboundedReceiverStream<Result<SnapshotPiece, Status>>) {
        let (pieces, receiver) = mpsc::unbounded_channel();
        let message = wire::to_wire(Message { term, from: term, to: 9, ..Message::default() });
        let piece = SnapshotPiece { message: Some(message), ..SnapshotPiece::default() };
        pieces.send(Ok(piece)).expect("it is waited for");
        (pieces, receiver.into())
    }

    fn send_all(pieces: &Pieces) {
        let state = State::default();
        for blob in Writer::new(&state.checkpoint_header(), state.kv.snapshot()) {
            pieces.send(Ok(SnapshotPiece { blob, ..SnapshotPiece::default() })).expect("it is waited for");
        }
    }

    #[tokio::test]
    async fn a_newer_snapshot_cancels_the_one_being_received() {
        let incoming = SnapshotReceiver::default();
        let ((older_pieces, older), (pieces, newer)) = (first_piece(3), first_piece(4));
        send_all(&pieces);
        drop(pieces);
        // The older snapshot is never sent completely.
        let (older, newer) = tokio::join!(incoming.receive(older), incoming.receive(newer));
        assert_eq!(older.err().map(|status| status.code()), Some(Code::Aborted));
        assert!(older_pieces.is_closed(), "nothing more of it is taken");
        assert!(matches!(newer, Ok(Input::Snapshot(message, _)) if message.term == 4));
    }

    /// Until the previous snapshot is on disk, the next one would be another copy of the state in memory.
    #[tokio::test]
    async fn the_next_snapshot_waits_until_the_one_before_is_in_place() {
        let incoming = SnapshotReceiver::default();
        let received = async |term| {
            let (pieces, receiver) = first_piece(term);
            send_all(&pieces);
            drop(pieces);
            incoming.receive(receiver).await
        };
        let first = received(3).await.expect("it is whole");
        let second = received(4);
        tokio::pin!(second);
        assert!(futures::poll!(second.as_mut()).is_pending());
        drop(first);
        assert!(matches!(second.await, Ok(Input::Snapshot(message, _)) if message.term == 4));
    }

    /// Otherwise the transfer would delay the shutdown.
    #[tokio::test]
    async fn shutdown_cancels_a_snapshot_being_received() {
        let drain = CancellationToken::new();
        let incoming = SnapshotReceiver::new(drain.clone());
        let (pieces, receiver) = first_piece(3);
        let receiving = incoming.receive(receiver);
        tokio::pin!(receiving);
        assert!(futures::poll!(receiving.as_mut()).is_pending());
        drain.cancel();
        assert_eq!(receiving.await.err().map(|status| status.code()), Some(Code::Unavailable));
        assert!(pieces.is_closed());
    }

    #[tokio::test]
    async fn an_older_snapshot_cancels_nothing() {
        let incoming = SnapshotReceiver::default();
        let ((pieces, newer), (older_pieces, older)) = (first_piece(4), first_piece(3));
        send_all(&pieces);
        let receive_older = async {
            let refused = incoming.receive(older).await;
            drop(pieces);
            refused
        };
        let (newer, older) = tokio::join!(incoming.receive(newer), receive_older);
        assert_eq!(older.err().map(|status| status.code()), Some(Code::Aborted));
        assert!(older_pieces.is_closed());
        assert!(matches!(newer, Ok(Input::Snapshot(message, _)) if message.term == 4));
    }
}

//! How commands are stored in Raft log entries, and the request IDs that link an entry to its waiting client.

use anyhow::{Context, Result};
use bytes::Bytes;
use prost::Message as _;
use raft::prelude::{Entry, EntryType};

use crate::auth::inner_op;
use crate::members::conf_change;
use crate::pb::kvraft::{Command, ConfChange, command::Op};

/// Generates IDs for proposals and ReadIndex requests, like etcd's `idutil.Generator`. Raft carries an ID as the
/// context of the entry or request.
pub struct RequestIds {
    next: u64,
}

impl RequestIds {
    pub fn starting_at(first: u64) -> RequestIds {
        RequestIds { next: first }
    }

    pub fn generate(&mut self) -> u64 {
        let id = self.next;
        self.next = id.wrapping_add(1);
        id
    }
}

pub fn encode_request_id(id: u64) -> Vec<u8> {
    id.to_le_bytes().to_vec()
}

/// Returns `None` for an entry that no client waits for, because it has no ID.
pub fn decode_request_id(context: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(context.try_into().ok()?))
}

pub fn is_conf_change(entry: &Entry) -> bool {
    entry.entry_type() != EntryType::EntryNormal
}

/// A membership change becomes a Raft configuration change whose own context is the command.
pub fn encode(command: &Command, context: Vec<u8>) -> Entry {
    let data = command.encode_to_vec();
    match command.op.as_ref().and_then(inner_op) {
        Some(Op::MemberChange(change)) => {
            let change = ConfChange { context: data.into(), ..conf_change(change) };
            let entry_type = EntryType::EntryConfChangeV2 as i32;
            Entry { entry_type, data: change.encode_to_vec(), context, ..Entry::default() }
        }
        _ => Entry { data, context, ..Entry::default() },
    }
}

/// Decodes the data of a normal entry. An unknown command is an error, because skipping it would make members diverge.
pub fn decode(data: Vec<u8>) -> Result<Op> {
    let command = Command::decode(Bytes::from(data)).context("cannot decode the command in a Raft log entry")?;
    let known = command.op.as_ref().and_then(inner_op).is_some_and(|op| match op {
        Op::Auth(change) => change.change.is_some(),
        Op::Attributed(_) => false,
        _ => true,
    });
    command.op.filter(|_| known).context("a Raft log entry was written by a newer version: upgrade this member")
}

/// The entry for a membership change that no client waits for.
pub fn member_change_entry(op: Op) -> Entry {
    encode(&Command { op: Some(op) }, Vec::new())
}

/// The entry that Raft proposes to leave a joint configuration.
pub fn leave_joint_entry() -> Entry {
    Entry { entry_type: EntryType::EntryConfChangeV2 as i32, ..Entry::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_wrap_around_and_survive_encoding() {
        let mut ids = RequestIds::starting_at(u64::MAX);
        let decoded = [ids.generate(), ids.generate()].map(|id| decode_request_id(&encode_request_id(id)));
        assert_eq!(decoded, [Some(u64::MAX), Some(0)]);
        assert_eq!(decode_request_id(&leave_joint_entry().context), None);
    }
}

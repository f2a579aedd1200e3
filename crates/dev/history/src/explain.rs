//! Builds the messages for responses that differ from the model's.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

use crate::history::{CommaSeparated, History, Writer};
use crate::kv::{KeyValue, TruncatedBytes};
use crate::operation::{Answer, Outcome, Put, RangeAnswer, Request, TxnOp};
use crate::placed::Placed;
use crate::violation::{Kind, Violation};

pub fn wrong_answer(history: &History, n: usize, recorded: &Answer, expected: &Answer) -> Violation {
    let text = format!("{} was answered {recorded}, where {expected} is right.", history.name(n));
    Violation { kind: Kind::WrongAnswer, text }
}

/// Describes a read whose result is not the state at its revision.
pub fn wrong_read(
    history: &History,
    log: &[Placed],
    n: usize,
    recorded: &Answer,
    expected: &Answer,
    revision: i64,
) -> Violation {
    let (Answer::Range(told_range), Answer::Range(expected_range)) = (recorded, expected) else {
        return wrong_answer(history, n, recorded, expected);
    };
    wrong_range(history, log, n, told_range, expected_range, revision)
        .unwrap_or_else(|| wrong_answer(history, n, recorded, expected))
}

/// Describes the first key in which two range responses differ.
fn wrong_range(
    history: &History,
    log: &[Placed],
    n: usize,
    recorded: &RangeAnswer,
    expected: &RangeAnswer,
    revision: i64,
) -> Option<Violation> {
    let keys: BTreeSet<&Bytes> = recorded.kvs.iter().chain(&expected.kvs).map(|kv| &kv.key).collect();
    let find = |answer: &'_ RangeAnswer, key: &Bytes| answer.kvs.iter().find(|kv| kv.key == *key).cloned();
    let differs = |key: &&Bytes| find(recorded, key) != find(expected, key);
    let key = keys.into_iter().find(differs)?;
    let (shown, right) = (find(recorded, key), find(expected, key));
    let (name, key) = (history.name(n), TruncatedBytes(key));
    let (kind, text) = match (shown, right) {
        (Some(shown), _) if !was_written(history, log, &shown) => {
            let author = describe_attempted_write(history, &shown);
            (Kind::PhantomRead, format!("{name} shows {shown} at revision {revision}, which {author}."))
        }
        (None, Some(right)) => {
            let who = describe_writer(history, log, right.mod_revision);
            (Kind::LostWrite, format!("{name} does not show {right}, written by {who}."))
        }
        (Some(shown), Some(right)) if shown.mod_revision < right.mod_revision => {
            let who = describe_writer(history, log, right.mod_revision);
            (Kind::LostWrite, format!("{name} shows {shown}, not {right}, written by {who}."))
        }
        (Some(shown), Some(right)) => (Kind::WrongAnswer, format!("{name} shows {shown}, where {right} is right.")),
        (Some(shown), None) => return Some(deleted_key_violation(history, log, &name, &shown, revision)),
        (None, None) => (Kind::WrongAnswer, format!("{name} is wrong about {key}.")),
    };
    Some(Violation { kind, text })
}

/// Describes a key that was returned although it had been deleted.
fn deleted_key_violation(history: &History, log: &[Placed], name: &str, shown: &KeyValue, revision: i64) -> Violation {
    let deletes = |placed: &&Placed| placed.changes.iter().any(|c| c.kv.key == shown.key && c.kv.is_tombstone());
    let Some(placed) = log.iter().rev().find(deletes) else {
        let text = format!("{name} shows {shown} at revision {revision}, where the key is not.");
        return Violation { kind: Kind::WrongAnswer, text };
    };
    let ended = match placed.writer {
        Writer::Answered(n) | Writer::Unanswered(n) => {
            matches!(history.operations[n].request, Request::LeaseRevoke { .. })
        }
        Writer::Expired(_) => true,
        Writer::Nobody => false,
    };
    let kind = if ended { Kind::LeaseBroken } else { Kind::LostWrite };
    let (who, at) = (history.writer_name(placed.writer), placed.revision);
    Violation { kind, text: format!("{name} still shows {shown}, deleted at revision {at} by {who}.") }
}

fn was_written(history: &History, log: &[Placed], kv: &KeyValue) -> bool {
    if kv.mod_revision <= history.start.revision {
        return history.start.kvs.get(&kv.key).is_none_or(|known| known.mod_revision != kv.mod_revision || known == kv);
    }
    placed_revision(log, kv.mod_revision).is_some_and(|placed| {
        // A version with wrong metadata still counts as written if its value was.
        placed.changes.iter().any(|c| c.kv.key == kv.key && c.kv.value == kv.value)
    })
}

fn placed_revision(log: &[Placed], revision: i64) -> Option<&Placed> {
    log.binary_search_by_key(&revision, |placed| placed.revision).ok().map(|at| &log[at])
}

fn describe_writer(history: &History, log: &[Placed], revision: i64) -> String {
    match placed_revision(log, revision) {
        Some(placed) => history.writer_name(placed.writer),
        None => "whoever came before the recording".to_owned(),
    }
}

/// Says which operation tried to write a version, as a clause that follows "which".
pub fn describe_attempted_write(history: &History, kv: &KeyValue) -> String {
    let tried = history.operations.iter().position(|operation| puts_version(&operation.request, kv));
    let Some(n) = tried else { return "nobody wrote".to_owned() };
    let name = history.name(n);
    match &history.operations[n].outcome {
        Outcome::Refused(words) => format!("{name} had tried to write, but was refused: {words}"),
        Outcome::Answered { .. } => format!("{name} wrote at another revision"),
        Outcome::Unknown => format!("{name} tried to write, but cannot have written then"),
    }
}

fn puts_version(request: &Request, kv: &KeyValue) -> bool {
    let same = |put: &Put| put.key == kv.key && put.value == kv.value;
    match request {
        Request::Put(put) => same(put),
        Request::Txn(txn) => {
            let mut ops = txn.success.iter().chain(&txn.failure);
            ops.any(|op| matches!(op, TxnOp::Put(put) if same(put)))
        }
        _ => false,
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Answer::Range(range) => {
                write!(f, "{} of {}", CommaSeparated(&range.kvs), range.count)?;
                f.write_str(if range.more { " and more" } else { "" })
            }
            Answer::Put { prev_kv: None } => f.write_str("written"),
            Answer::Put { prev_kv: Some(prev) } => write!(f, "written over {prev}"),
            Answer::Delete { deleted, prev_kvs } if prev_kvs.is_empty() => write!(f, "{deleted} deleted"),
            Answer::Delete { deleted, prev_kvs } => write!(f, "{deleted} deleted, {}", CommaSeparated(prev_kvs)),
            Answer::Txn { succeeded, answers } => {
                write!(f, "{} [{}]", if *succeeded { "yes" } else { "no" }, CommaSeparated(answers))
            }
            Answer::KeepAlive { ttl_seconds } => write!(f, "{ttl_seconds} s"),
            Answer::Done => f.write_str("done"),
        }
    }
}

//! The checks that need no state: revisions must agree with real time, and each must be claimed at most once.

use crate::history::History;
use crate::index::Index;
use crate::operation::{At, Operation, Request};
use crate::violation::{Kind, Violation};

pub fn check(index: &Index<'_>) -> Vec<Violation> {
    let history = index.history;
    let mut violations = check_duplicate_revisions(index);
    for (n, operation) in history.operations.iter().enumerate() {
        let Some((revision, _)) = operation.answered() else { continue };
        violations.extend(check_real_time_order(index, n, operation, revision));
        if let Request::Range(_, At::Revision(at)) = operation.request {
            violations.extend(check_past_read(history, n, at, revision));
        }
    }
    violations
}

fn check_duplicate_revisions(index: &Index<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (revision, claims) in &index.claims {
        let [first, others @ ..] = &claims[..] else { continue };
        for other in others {
            let (first, other) = (index.history.name(*first), index.history.name(*other));
            let text = format!("Revision {revision} was given to {first} and to {other}.");
            violations.push(Violation { kind: Kind::DuplicateRevision, text });
        }
    }
    violations
}

/// Checks real-time order. A write's revision must be greater than every revision that was returned before its call,
/// and a linearizable read's must not be less.
fn check_real_time_order(index: &Index<'_>, n: usize, operation: &Operation, revision: i64) -> Option<Violation> {
    let history = index.history;
    let writes = index.claims.get(&revision).is_some_and(|claims| claims.contains(&n));
    if revision < history.start.revision + i64::from(writes) {
        let start = history.start.revision;
        let text = format!("{} is older than the start of the history at revision {start}.", history.name(n));
        return Some(Violation { kind: Kind::RevisionBack, text });
    }
    let seen = index.timeline.newest_before(operation.call)?;
    let back = if writes { revision <= seen.revision } else { revision < seen.revision };
    if !back || !operation.is_linearizable() {
        return None;
    }
    let kind = if writes { Kind::RevisionBack } else { Kind::StaleRead };
    let (name, known) = (history.name(n), history.source_name(seen.source));
    let text = format!(
        "{name} was answered at revision {revision}, but revision {} had been seen before its call, by {known}.",
        seen.revision
    );
    Some(Violation { kind, text })
}

fn check_past_read(history: &History, n: usize, at: i64, revision: i64) -> Option<Violation> {
    let name = history.name(n);
    if at > revision {
        let text = format!("{name} reads revision {at}, which did not exist yet at revision {revision}.");
        return Some(Violation { kind: Kind::PhantomRead, text });
    }
    let call = history.operations[n].call;
    let compacted = history.operations.iter().position(|other| {
        let done = other.answered().is_some() && other.ret < call;
        done && matches!(other.request, Request::Compact { revision } if revision > at)
    })?;
    let text = format!("{name} was answered, although {} had returned before its call.", history.name(compacted));
    Some(Violation { kind: Kind::CompactedRead, text })
}

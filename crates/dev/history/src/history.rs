//! A recorded history: all requests of a store's clients, and their responses.

use std::fmt;

use crate::operation::Operation;
use crate::state::State;
use crate::watch::Watch;

/// The input of the checker. It must include all writers, and may include any readers.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The key space when the recording began.
    pub start: State,
    /// The leases that existed then.
    pub start_leases: Vec<i64>,
    pub operations: Vec<Operation>,
    pub watches: Vec<Watch>,
    /// The number of ticks per second, or 0 if ticks only give an order. Lease TTLs are then not checked.
    pub ticks_per_second: u64,
}

/// The operation or watch that received a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseSource {
    Operation(usize),
    Watch(usize),
}

impl History {
    /// Describes operation `n` for the message of a violation.
    pub(crate) fn name(&self, n: usize) -> String {
        let operation = &self.operations[n];
        let revision = operation.answered().map(|(revision, _)| format!(" -> @{revision}")).unwrap_or_default();
        let (client, call, ret) = (operation.client, operation.call, operation.ret);
        format!("#{n} ({}{revision}, client {client}, {call}..{ret})", operation.request)
    }

    /// Describes a watch for a violation's message.
    pub(crate) fn watch_name(&self, n: usize) -> String {
        let watch = &self.watches[n];
        let from = if watch.start_revision > 0 { format!(" from @{}", watch.start_revision) } else { String::new() };
        format!("watch {n} ({}{from}, client {}, {}..)", watch.keys, watch.client, watch.call)
    }

    pub(crate) fn source_name(&self, source: ResponseSource) -> String {
        match source {
            ResponseSource::Operation(n) => self.name(n),
            ResponseSource::Watch(n) => self.watch_name(n),
        }
    }
}

/// The cause of a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// An operation whose response has this revision.
    Answered(usize),
    /// An operation whose outcome is unknown.
    Unanswered(usize),
    /// A lease that expired.
    Expired(i64),
    /// Nothing could have written it, which is a violation.
    Nobody,
}

impl History {
    pub(crate) fn writer_name(&self, writer: Writer) -> String {
        match writer {
            Writer::Answered(n) => self.name(n),
            Writer::Unanswered(n) => format!("{}, which was not answered", self.name(n)),
            Writer::Expired(lease) => format!("the end of lease {lease}"),
            Writer::Nobody => "nobody".to_owned(),
        }
    }
}

/// Displays items separated by commas.
pub(crate) struct CommaSeparated<'a, T>(pub &'a [T]);

impl<T: fmt::Display> fmt::Display for CommaSeparated<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("nothing");
        }
        for (n, item) in self.0.iter().enumerate() {
            f.write_str(if n > 0 { ", " } else { "" })?;
            item.fmt(f)?;
        }
        Ok(())
    }
}

//! Violations of the store's guarantees, and the report that lists them.

use std::fmt;

/// The guarantee that was broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// Two transactions report the same revision.
    DuplicateRevision,
    /// A write returned a revision that another client had already seen before the write was sent.
    RevisionBack,
    /// A linearizable read returned an older revision than one that was seen before the read was sent.
    StaleRead,
    /// A revision exists that no operation can have written.
    UnexplainedRevision,
    /// A read does not show what was written.
    LostWrite,
    /// A read shows what was never written.
    PhantomRead,
    /// An answer differs from the model's in some other way.
    WrongAnswer,
    /// A revision could be read although it had been compacted.
    CompactedRead,
    /// A key outlived its lease, or was attached to a lease that did not exist.
    LeaseBroken,
    /// A lease ended sooner than granted.
    LeaseTooShort,
    /// Watch: revisions decreased.
    OutOfOrder,
    /// Watch: an event arrived twice.
    Duplicated,
    /// Watch: a revision's events arrived in several responses.
    Split,
    /// Watch: an event never arrived.
    Missing,
    /// Watch: an event from before the start.
    BeforeStart,
    /// Watch: an event arrived after a progress notification had covered its revision.
    BookmarkBroken,
    /// Watch: an event of a key or a type that was not requested.
    Unwanted,
    /// Watch: an event that did not happen, or has wrong content.
    WrongEvent,
    /// Watch: a cancellation or response violates the protocol.
    Protocol,
}

/// One broken guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub kind: Kind,
    /// A whole sentence; operations are named as `#n`, their place in the history.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.text)
    }
}

/// How many violations a report lists. One lost write can make every later read wrong.
pub const MAX_VIOLATIONS: usize = 100;

/// The violations that a check of a history found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    pub violations: Vec<Violation>,
    /// The search found no assignment within [`crate::MAX_STEPS`] and did not rule one out, because too many operations
    /// have an unknown outcome. `violations` then lists only those that are certain.
    pub undecided: bool,
}

impl Report {
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty() && !self.undecided
    }

    pub fn has(&self, kind: Kind) -> bool {
        self.violations.iter().any(|v| v.kind == kind)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in &self.violations {
            writeln!(f, "{violation}")?;
        }
        if self.undecided {
            writeln!(f, "undecided: too many ways to account for the operations without an outcome")?;
        }
        Ok(())
    }
}

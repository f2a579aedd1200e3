//! The entry point, which runs all checks.

use crate::history::History;
use crate::index::Index;
use crate::search::{MAX_STEPS, SearchResult, WriterSearch};
use crate::violation::{MAX_VIOLATIONS, Report};
use crate::{order, stream};

/// Checks a history against everything etcd guarantees of keys, transactions, leases and
/// watches.
pub fn check(history: &History) -> Report {
    let index = Index::of(history);
    let mut violations = order::check(&index);
    violations.extend(stream::check(history));
    violations.extend(index.leases.check(history, &index.timeline));
    let (told, undecided) = match WriterSearch::new(&index).find_writers(MAX_STEPS) {
        SearchResult::Explained => (Vec::new(), false),
        SearchResult::Impossible(path) => (WriterSearch::new(&index).replay(&path), false),
        SearchResult::Undecided => (Vec::new(), true),
    };
    violations.extend(told);
    violations.truncate(MAX_VIOLATIONS);
    Report { violations, undecided }
}

//! Finds the writer of every revision, in order.
//!
//! A revision that an acknowledged write claims belongs to that write. An unclaimed revision was written by an
//! operation with an unknown outcome, or by a lease's expiry. The search tries the candidates that fit what reads and
//! watches show of the revision, and backtracks if a choice later turns out wrong. Without unknown outcomes, there is
//! nothing to choose and the search is a single pass.

use std::collections::HashSet;

use crate::explain;
use crate::history::Writer;
use crate::index::Index;
use crate::kv::{Event, KeyValue};
use crate::operation::{Answer, Request};
use crate::placed::Placed;
use crate::state::State;
use crate::verify;
use crate::violation::{Kind, MAX_VIOLATIONS, Violation};

/// The most revisions that are placed, including backtracked ones, before the search gives up.
pub const MAX_STEPS: usize = 500_000;

pub(crate) enum SearchResult {
    /// Every revision has a writer, and all checks pass.
    Explained,
    /// No assignment of writers explains the history. This one explains the most revisions.
    Impossible(Vec<Writer>),
    /// Too many assignments to try them all.
    Undecided,
}

/// A revision that had several candidate writers.
struct BacktrackPoint {
    /// The length of the log before the choice.
    depth: usize,
    /// The remaining candidates, with the best last.
    rest: Vec<Writer>,
}

pub(crate) struct WriterSearch<'a> {
    index: &'a Index<'a>,
    state: State,
    log: Vec<Placed>,
    /// The operations with an unknown outcome that have been placed.
    used: HashSet<usize>,
}

impl<'a> WriterSearch<'a> {
    pub fn new(index: &'a Index<'a>) -> WriterSearch<'a> {
        WriterSearch { index, state: index.history.start.clone(), log: Vec::new(), used: HashSet::new() }
    }

    pub fn find_writers(mut self, max_steps: usize) -> SearchResult {
        if !verify::check_reads(self.index, &mut self.state, &[]).is_empty() {
            return SearchResult::Impossible(Vec::new());
        }
        let mut furthest = Vec::new();
        let mut choices: Vec<BacktrackPoint> = Vec::new();
        let mut candidates = self.candidates();
        for _ in 0..max_steps {
            if self.state.revision >= self.index.last {
                return SearchResult::Explained;
            }
            if let Some(writer) = candidates.pop() {
                let depth = self.log.len();
                if self.assign_next_revision(writer).is_empty() {
                    if !candidates.is_empty() {
                        choices.push(BacktrackPoint { depth, rest: candidates });
                    }
                    candidates = self.candidates();
                    continue;
                }
                self.backtrack();
            }
            if candidates.is_empty() {
                if self.log.len() > furthest.len() {
                    furthest = self.log.iter().map(|placed| placed.writer).collect();
                }
                let Some(choice) = choices.pop() else { return SearchResult::Impossible(furthest) };
                while self.log.len() > choice.depth {
                    self.backtrack();
                }
                candidates = choice.rest;
            }
        }
        SearchResult::Undecided
    }

    /// Replays the history along `path`, continues with the best candidates, and returns the violations.
    pub fn replay(mut self, path: &[Writer]) -> Vec<Violation> {
        let mut violations = verify::check_reads(self.index, &mut self.state, &[]);
        for writer in path {
            violations.extend(self.assign_next_revision(*writer));
        }
        while self.state.revision < self.index.last && violations.len() < MAX_VIOLATIONS {
            let candidates = self.candidates();
            let best = self.fewest_violations(&candidates);
            violations.extend(match best {
                Some(writer) => self.assign_next_revision(writer),
                None => self.report_unexplained_revision(),
            });
        }
        violations
    }

    /// Returns the candidate writers of the next revision, with the likeliest last.
    fn candidates(&mut self) -> Vec<Writer> {
        let revision = self.state.revision + 1;
        if revision > self.index.last {
            return Vec::new();
        }
        if let Some(claims) = self.index.claims.get(&revision) {
            return claims.iter().rev().map(|n| Writer::Answered(*n)).collect();
        }
        let mut candidates = self.unclaimed_writers(revision);
        // A revocation's response does not say whether it created its revision.
        for &n in Index::entries_at(&self.index.revocations, revision) {
            if self.index.may_have_written(n, revision) && self.try_writer(Writer::Answered(n)).is_some() {
                candidates.push(Writer::Answered(n));
            }
        }
        candidates
    }

    /// Returns the candidate writers of an unclaimed revision.
    fn unclaimed_writers(&mut self, revision: i64) -> Vec<Writer> {
        let index = self.index;
        let mut candidates = Vec::new();
        for lease in self.state.attached_leases() {
            if index.leases.may_have_ended(index.history, &index.timeline, lease, revision) {
                candidates.push(Writer::Expired(lease));
            }
        }
        let mut tried: Vec<&Request> = Vec::new();
        for &n in index.unanswered.iter().rev() {
            let request = &index.history.operations[n].request;
            // Identical requests are interchangeable, so try only one.
            if self.used.contains(&n) || tried.contains(&request) || !self.may_be_writer(n, revision) {
                continue;
            }
            tried.push(request);
            candidates.push(Writer::Unanswered(n));
        }
        candidates.retain(|writer| {
            self.try_writer(*writer).is_some_and(|changes| matches_observations(index, revision, *writer, &changes))
        });
        candidates
    }

    fn may_be_writer(&self, n: usize, revision: i64) -> bool {
        let index = self.index;
        let may_end = match index.history.operations[n].request {
            Request::LeaseRevoke { id } => index.leases.may_have_ended(index.history, &index.timeline, id, revision),
            _ => true,
        };
        may_end && index.may_have_written(n, revision)
    }

    /// Returns the changes that a writer would make now, or `None` if it would make none.
    fn try_writer(&mut self, writer: Writer) -> Option<Vec<Event>> {
        let (_, changes) = self.execute(writer);
        self.state.undo(&changes);
        (!changes.is_empty()).then_some(changes)
    }

    fn execute(&mut self, writer: Writer) -> (Answer, Vec<Event>) {
        match writer {
            Writer::Answered(n) | Writer::Unanswered(n) => self.state.apply(&self.index.history.operations[n].request),
            Writer::Expired(id) => self.state.apply(&Request::LeaseRevoke { id }),
            Writer::Nobody => (Answer::Done, self.state.apply_versions(Vec::new())),
        }
    }

    /// Assigns the next revision to a writer, and returns the resulting violations.
    fn assign_next_revision(&mut self, writer: Writer) -> Vec<Violation> {
        let revision = self.state.revision + 1;
        let (answer, changes) = self.execute(writer);
        // A writer that changes nothing is a violation, but the revision is used in any case.
        self.state.revision = revision;
        if let Writer::Unanswered(n) = writer {
            self.used.insert(n);
        }
        self.log.push(Placed { revision, writer, answer, changes });
        verify::verify(self.index, &mut self.state, &self.log)
    }

    fn backtrack(&mut self) {
        let Some(placed) = self.log.pop() else { return };
        if let Writer::Unanswered(n) = placed.writer {
            self.used.remove(&n);
        }
        self.state.undo(&placed.changes);
        self.state.revision = placed.revision - 1;
    }

    fn fewest_violations(&mut self, candidates: &[Writer]) -> Option<Writer> {
        let mut best = None;
        for writer in candidates.iter().rev() {
            let wrong = self.assign_next_revision(*writer).len();
            self.backtrack();
            if best.is_none_or(|(least, _)| wrong < least) {
                best = Some((wrong, *writer));
            }
        }
        best.map(|(_, writer)| writer)
    }

    /// Reports that nothing can have written the next revision. The versions that were seen from it are adopted, so
    /// that the rest can be checked.
    fn report_unexplained_revision(&mut self) -> Vec<Violation> {
        let revision = self.state.revision + 1;
        let known = self.index.next_known_revision(revision);
        if known > revision {
            self.state.revision = known - 1;
            let text = format!("Revisions {revision} to {} were made by nobody.", known - 1);
            return vec![Violation { kind: Kind::UnexplainedRevision, text }];
        }
        let seen = self.observed_versions(revision);
        let mut text = format!("Revision {revision} was made by nobody");
        if let Some((kv, who)) = seen.first() {
            text += &format!(": {who} shows {kv}, which {}", explain::describe_attempted_write(self.index.history, kv));
        }
        let changes = self.state.apply_versions(seen.into_iter().map(|(kv, _)| kv).collect());
        self.log.push(Placed { revision, writer: Writer::Nobody, answer: Answer::Done, changes });
        let mut violations = vec![Violation { kind: Kind::UnexplainedRevision, text: text + "." }];
        violations.extend(verify::verify(self.index, &mut self.state, &self.log));
        violations
    }

    /// Returns the versions that were seen from a revision, one per key, with the operation or watch that saw each.
    fn observed_versions(&self, revision: i64) -> Vec<(KeyValue, String)> {
        let (index, history) = (self.index, self.index.history);
        let mut evidence: Vec<(KeyValue, String)> = Vec::new();
        let versions_seen =
            Index::entries_at(&index.versions_seen, revision).iter().map(|(kv, n)| ((*kv).clone(), history.name(*n)));
        let watches = index.coverages.iter().enumerate();
        let events = watches.flat_map(|(n, coverage)| coverage.events_at(revision).iter().map(move |event| (n, event)));
        for (kv, who) in events.map(|(n, event)| (event.kv.clone(), history.watch_name(n))).chain(versions_seen) {
            if evidence.iter().all(|(known, _)| known.key != kv.key) {
                evidence.push((kv, who));
            }
        }
        evidence
    }
}

/// Returns whether `changes` match what reads and watches show of a revision.
fn matches_observations(index: &Index<'_>, revision: i64, writer: Writer, changes: &[Event]) -> bool {
    let seen = Index::entries_at(&index.versions_seen, revision);
    seen.iter().all(|(kv, _)| changes.iter().any(|change| change.kv == **kv))
        && verify::check_watches(index, revision, writer, changes).is_empty()
}

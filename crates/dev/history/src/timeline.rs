//! Records when each revision was known to exist.
//!
//! Every response carries a revision, which proves that the revision existed when the response was received. That
//! answers two queries:
//!
//! ```text
//! received   #1 @5      #2 @9   #3 @7
//! time    ----10----------20------30-------->
//!
//! newest_before(25) = #2 @9    a call at time 25 gets revision 9 or later
//! first_seen(6)     = #2 at 20 the write of revision 6 was called by time 20
//! ```

use crate::history::{History, ResponseSource};
use crate::watch::{Message, Response};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionObservation {
    pub at: u64,
    pub revision: i64,
    pub source: ResponseSource,
}

pub struct Timeline {
    /// The newest revision that was received until each time, sorted by time.
    newest: Vec<(u64, RevisionObservation)>,
    /// The first response with each revision or a later one, sorted by revision.
    first: Vec<(i64, RevisionObservation)>,
}

impl Timeline {
    pub fn of(history: &History) -> Timeline {
        let mut observations = observations(history);
        observations.sort_by_key(|s| s.at);
        let mut newest: Vec<(u64, RevisionObservation)> = Vec::with_capacity(observations.len());
        for observation in &observations {
            let best = newest.last().map(|(_, best)| *best).filter(|best| best.revision >= observation.revision);
            newest.push((observation.at, best.unwrap_or(*observation)));
        }
        observations.sort_by_key(|s| s.revision);
        let mut first: Vec<(i64, RevisionObservation)> = Vec::with_capacity(observations.len());
        for observation in observations.iter().rev() {
            let best = first.last().map(|(_, best)| *best).filter(|best| best.at <= observation.at);
            first.push((observation.revision, best.unwrap_or(*observation)));
        }
        first.reverse();
        Timeline { newest, first }
    }

    /// The newest revision that was received before this time.
    pub fn newest_before(&self, time: u64) -> Option<RevisionObservation> {
        let before = self.newest.partition_point(|(at, _)| *at < time);
        before.checked_sub(1).map(|last| self.newest[last].1)
    }

    /// The first proof that a revision exists.
    pub fn first_seen(&self, revision: i64) -> Option<RevisionObservation> {
        let older = self.first.partition_point(|(known, _)| *known < revision);
        self.first.get(older).map(|(_, observation)| *observation)
    }

    pub fn last_revision(&self) -> Option<i64> {
        self.first.last().map(|(revision, _)| *revision)
    }
}

fn observations(history: &History) -> Vec<RevisionObservation> {
    let mut observations = Vec::new();
    for (n, operation) in history.operations.iter().enumerate() {
        if let Some((revision, _)) = operation.answered() {
            observations.push(RevisionObservation {
                at: operation.ret,
                revision,
                source: ResponseSource::Operation(n),
            });
        }
    }
    for (n, watch) in history.watches.iter().enumerate() {
        for response in &watch.responses {
            observations.push(RevisionObservation {
                at: response.at,
                revision: newest_revision(response),
                source: ResponseSource::Watch(n),
            });
        }
    }
    observations
}

/// Returns the newest revision in a response, without trusting its header.
fn newest_revision(response: &Response) -> i64 {
    let Message::Events { events, .. } = &response.message else {
        return response.revision;
    };
    events.iter().map(|e| e.kv.mod_revision).fold(response.revision, i64::max)
}

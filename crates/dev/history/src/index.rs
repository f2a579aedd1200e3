//! Indexes a history by revision: the writes that claim it, the reads at it, and the versions that were seen from it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::history::History;
use crate::kv::KeyValue;
use crate::lease::Leases;
use crate::operation::{At, Operation, Outcome, Request};
use crate::timeline::Timeline;
use crate::watch::Coverage;

pub struct Index<'a> {
    pub history: &'a History,
    pub timeline: Timeline,
    pub leases: Leases,
    /// The acknowledged writes, by the revision in their response.
    pub claims: BTreeMap<i64, Vec<usize>>,
    /// The operations that read the state, by the revision that they read.
    pub reads: HashMap<i64, Vec<usize>>,
    /// Acknowledged revocations, by the revision in their header. They created it only if the lease had keys, which the
    /// response does not say.
    pub revocations: HashMap<i64, Vec<usize>>,
    /// The writes whose outcome is unknown.
    pub unanswered: Vec<usize>,
    /// The versions in responses, each with its operation, by the revision that wrote them.
    pub versions_seen: HashMap<i64, Vec<(&'a KeyValue, usize)>>,
    pub coverages: Vec<Coverage<'a>>,
    /// The revisions that appear anywhere in the history.
    pub known: BTreeSet<i64>,
    /// The highest revision to which a compaction may have succeeded.
    compacted: i64,
    /// The last revision to account for.
    pub last: i64,
}

impl<'a> Index<'a> {
    pub fn of(history: &'a History) -> Index<'a> {
        let timeline = Timeline::of(history);
        let last = timeline.last_revision().unwrap_or(0).max(history.start.revision);
        let mut index = Index {
            history,
            leases: Leases::of(history),
            claims: BTreeMap::new(),
            reads: HashMap::new(),
            revocations: HashMap::new(),
            unanswered: Vec::new(),
            versions_seen: HashMap::new(),
            coverages: history.watches.iter().map(Coverage::of).collect(),
            known: BTreeSet::from([last]),
            compacted: max_compacted_revision(history),
            timeline,
            last,
        };
        for (n, operation) in history.operations.iter().enumerate() {
            index.add_operation(n, operation);
        }
        let watched: Vec<i64> = index.coverages.iter().flat_map(Coverage::revisions).collect();
        index.known.extend(watched);
        index
    }

    fn add_operation(&mut self, n: usize, operation: &'a Operation) {
        let Some((revision, answer)) = operation.answered() else {
            if operation.outcome == Outcome::Unknown && operation.may_write() {
                self.unanswered.push(n);
            }
            return;
        };
        self.known.insert(revision);
        for kv in answer.versions_seen() {
            self.known.insert(kv.mod_revision);
            self.versions_seen.entry(kv.mod_revision).or_default().push((kv, n));
        }
        if answer.claims_change() {
            self.claims.entry(revision).or_default().push(n);
            return;
        }
        match &operation.request {
            Request::LeaseRevoke { .. } => self.revocations.entry(revision).or_default().push(n),
            Request::Range(_, At::Revision(at)) if *at > 0 => self.add_read(*at, n),
            Request::Range(..) | Request::Put(_) | Request::Delete(_) | Request::Txn(_) => self.add_read(revision, n),
            Request::Compact { .. } | Request::LeaseGrant { .. } | Request::LeaseKeepAlive { .. } => {}
        }
    }

    fn add_read(&mut self, revision: i64, n: usize) {
        self.known.insert(revision);
        self.reads.entry(revision).or_default().push(n);
    }

    /// Returns the first revision from `revision` on that appears in the history.
    pub fn next_known_revision(&self, revision: i64) -> i64 {
        self.known.range(revision..).next().copied().unwrap_or(self.last).min(self.last)
    }

    pub fn entries_at<T>(map: &HashMap<i64, Vec<T>>, revision: i64) -> &[T] {
        map.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the versions before `revision` may have been compacted.
    pub fn may_be_compacted(&self, revision: i64) -> bool {
        revision <= self.compacted
    }

    /// Returns whether an operation may have written this revision, which requires that it was called before the
    /// revision was seen.
    pub fn may_have_written(&self, n: usize, revision: i64) -> bool {
        let call = self.history.operations[n].call;
        self.timeline.newest_before(call).is_none_or(|seen| revision > seen.revision)
    }
}

fn max_compacted_revision(history: &History) -> i64 {
    let compactions = history.operations.iter().filter(|op| !matches!(op.outcome, Outcome::Refused(_)));
    let revisions = compactions.filter_map(|op| match op.request {
        Request::Compact { revision } => Some(revision),
        _ => None,
    });
    revisions.max().unwrap_or(0)
}

//! A reference checker that tries every order in which the operations could have happened.
//!
//! It does not rely on revisions. An operation may come next if all operations that returned before its call are
//! placed, and the model gives the recorded response. A state is tried only once per set of placed operations (Wing and
//! Gong's search, with Lowe's memoization). Its time grows exponentially with concurrency, so it is used only on short
//! histories, to test [`crate::check()`]. It ignores watches.

use std::collections::{BTreeSet, HashSet};

use crate::history::History;
use crate::operation::{Answer, At, Operation, Outcome, Request};
use crate::state::State;

/// The longest history that can be tried, in steps; a read of a past revision counts twice.
const MAX_OPERATIONS: usize = 64;

/// Returns whether some order explains all responses, or `None` if the history is too long.
pub fn is_linearizable(history: &History) -> Option<bool> {
    let steps: Vec<Step<'_>> = history.operations.iter().flat_map(steps).collect();
    if steps.len() > MAX_OPERATIONS {
        return None;
    }
    let required = steps.iter().enumerate().filter(|(_, step)| step.required).fold(0, |mask, (n, _)| mask | 1 << n);
    let attached = history.start.kvs.values().map(|kv| kv.lease).filter(|lease| *lease != 0);
    let leases = attached.chain(history.start_leases.iter().copied()).collect();
    let state = ModelState { state: history.start.clone(), leases };
    Some(Search { steps, required, failed: HashSet::new() }.can_linearize(0, &state))
}

#[derive(Debug, Clone, Copy)]
enum Action<'a> {
    /// A request to apply, with its recorded revision and response if they are known.
    Request(&'a Request, Option<(i64, &'a Answer)>),
    /// The store is at this revision.
    Revision(i64),
    /// A lease exists, or does not.
    Lease(i64, bool),
    /// An impossible step.
    Never,
}

struct Step<'a> {
    call: u64,
    ret: u64,
    /// Whether the step is known to have happened.
    required: bool,
    what: Action<'a>,
}

fn steps(operation: &Operation) -> Vec<Step<'_>> {
    let Operation { call, ret, request, outcome, .. } = operation;
    let step = |call, what| Step { call, ret: *ret, required: true, what };
    let (revision, answer) = match outcome {
        Outcome::Answered { revision, answer } => (*revision, answer),
        Outcome::Unknown if operation.may_write() || matches!(request, Request::LeaseGrant { .. }) => {
            return vec![Step { call: *call, ret: u64::MAX, required: false, what: Action::Request(request, None) }];
        }
        Outcome::Refused(_) | Outcome::Unknown => return Vec::new(),
    };
    let whole = Action::Request(request, Some((revision, answer)));
    match (request, answer) {
        // A serializable read may return any earlier state.
        (Request::Range(_, At::Serializable), _) => vec![step(0, whole)],
        (Request::Range(_, At::Revision(at)), _) if *at > revision => vec![step(*call, Action::Never)],
        (Request::Range(_, At::Revision(at)), _) if *at > 0 => {
            let past = Action::Request(request, Some((*at, answer)));
            vec![step(0, past), step(*call, Action::Revision(revision))]
        }
        (Request::Compact { .. }, _) => vec![step(*call, Action::Revision(revision))],
        (Request::LeaseKeepAlive { id }, Answer::KeepAlive { ttl_seconds }) => {
            vec![step(*call, Action::Lease(*id, *ttl_seconds > 0))]
        }
        _ => vec![step(*call, whole)],
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ModelState {
    state: State,
    leases: BTreeSet<i64>,
}

impl ModelState {
    /// Returns the state after a step, or `None` if the step is not possible here.
    fn after_step(&self, what: Action<'_>) -> Option<ModelState> {
        match what {
            Action::Revision(revision) => (revision == self.state.revision).then(|| self.clone()),
            Action::Lease(id, there) => (self.leases.contains(&id) == there).then(|| self.clone()),
            Action::Never => None,
            Action::Request(request, recorded) => {
                let mut next = self.clone();
                let (answer, changes) = next.state.apply(request);
                let attached = |lease| lease == 0 || self.leases.contains(&lease);
                let right = recorded.is_none_or(|recorded| recorded == (next.state.revision, &answer));
                let leases = match request {
                    Request::LeaseGrant { id, .. } => next.leases.insert(*id),
                    Request::LeaseRevoke { id } => next.leases.remove(id),
                    _ => changes.iter().all(|change| attached(change.kv.lease)),
                };
                (right && leases).then_some(next)
            }
        }
    }

    fn expire(&self, id: i64) -> ModelState {
        let mut next = self.clone();
        next.leases.remove(&id);
        next.state.apply(&Request::LeaseRevoke { id });
        next
    }
}

struct Search<'a> {
    steps: Vec<Step<'a>>,
    required: u64,
    failed: HashSet<(u64, ModelState)>,
}

impl Search<'_> {
    /// Returns whether the steps that are not `done` can be ordered, starting from this state.
    fn can_linearize(&mut self, done: u64, state: &ModelState) -> bool {
        if done & self.required == self.required {
            return true;
        }
        if self.failed.contains(&(done, state.clone())) {
            return false;
        }
        let open = |n: &usize| done & 1 << n == 0;
        let waiting = (0..self.steps.len()).filter(open).map(|n| &self.steps[n]).filter(|step| step.required);
        let first_return = waiting.map(|step| step.ret).min().unwrap_or(u64::MAX);
        let next: Vec<usize> =
            (0..self.steps.len()).filter(open).filter(|n| self.steps[*n].call <= first_return).collect();
        for n in next {
            let after = state.after_step(self.steps[n].what);
            if after.is_some_and(|after| self.can_linearize(done | 1 << n, &after)) {
                return true;
            }
        }
        for id in &state.leases {
            if self.can_linearize(done, &state.expire(*id)) {
                return true;
            }
        }
        self.failed.insert((done, state.clone()));
        false
    }
}

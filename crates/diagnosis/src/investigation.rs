//! The state of one diagnosis: the path to the current object, and what has been found.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::object::{Object as _, elapsed};
use crate::report::{Cause, Finding, Reference, Report, Unchecked, Verdict};
use crate::source::{Kind, Query, Source};
use crate::text;

/// Objects that one diagnosis follows.
const MAX_OBJECTS: usize = 100;
/// Objects that [`Investigation::select`] keeps from one list.
const MAX_SELECTED: usize = 20;

/// The result of reading one object.
pub enum Lookup {
    Found(Value),
    Missing,
    /// The read failed, and the report says so.
    Unchecked,
}

impl Lookup {
    pub fn found(self) -> Option<Value> {
        if let Self::Found(object) = self { Some(object) } else { None }
    }
}

/// Examines an object, and records what it finds.
pub type Check = fn(&mut Investigation<'_>, &Value);

pub struct Investigation<'a> {
    pub source: &'a dyn Source,
    pub now: Timestamp,
    pub findings: Vec<Finding>,
    /// Scheduler snapshots built so far. Each lists all pods.
    pub snapshots: usize,
    rules: Check,
    path: Vec<Reference>,
    /// Whether each followed object led to a cause.
    visited: BTreeMap<Reference, bool>,
    /// Counts findings, and repeated visits to objects that led to one.
    causes: usize,
    notes: Vec<String>,
    unchecked: Vec<Unchecked>,
    has_unexplained: bool,
}

impl<'a> Investigation<'a> {
    pub fn new(source: &'a dyn Source, now: Timestamp, rules: Check) -> Self {
        Self {
            source,
            now,
            findings: Vec::new(),
            snapshots: 0,
            rules,
            path: Vec::new(),
            visited: BTreeMap::new(),
            causes: 0,
            notes: Vec::new(),
            unchecked: Vec::new(),
            has_unexplained: false,
        }
    }

    /// Applies an object's rule once. Returns whether it found a cause.
    pub fn follow(&mut self, object: &Value) -> bool {
        let reference = Reference::to(object);
        if let Some(&found) = self.visited.get(&reference) {
            self.causes += usize::from(found);
            return found;
        }
        if self.visited.len() >= MAX_OBJECTS {
            self.unchecked("all related objects", &format!("the limit is {MAX_OBJECTS}"));
            return false;
        }
        self.visited.insert(reference.clone(), false);
        let found = self.within(object, &mut |cx| (cx.rules)(cx, object));
        self.visited.insert(reference, found);
        found
    }

    /// Follows every object. Returns whether any led to a cause.
    pub fn follow_all(&mut self, objects: &[Value]) -> bool {
        objects.iter().filter(|object| self.follow(object)).count() > 0
    }

    /// Runs `check` with `object` as the current object. Returns whether it found a cause.
    pub fn within(&mut self, object: &Value, check: &mut dyn FnMut(&mut Self)) -> bool {
        self.path.push(Reference::to(object));
        let found = self.finds(check);
        self.path.pop();
        found
    }

    /// Returns whether `check` found a cause.
    pub fn finds(&mut self, check: impl FnOnce(&mut Self)) -> bool {
        let before = self.causes;
        check(self);
        self.causes > before
    }

    fn current(&self) -> Reference {
        self.path.last().cloned().unwrap_or_default()
    }

    /// Records a cause at the current object.
    pub fn report(&mut self, cause: Cause, summary: &str) -> &mut Finding {
        let (object, mut path, index) = (self.current(), self.path.clone(), self.findings.len());
        path.dedup();
        self.causes += 1;
        self.findings.push(Finding {
            cause,
            command: object.kubectl("describe"),
            object,
            path,
            summary: summary.to_owned(),
            evidence: Vec::new(),
            logs: Vec::new(),
            fix: String::new(),
            also_affects: Vec::new(),
        });
        &mut self.findings[index]
    }

    /// Records a sentence whose subject is the current object.
    pub fn note(&mut self, predicate: &str) {
        let mut note = format!("{} {}.", self.current(), predicate.trim_end().trim_end_matches('.'));
        text::shorten(&mut note);
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Like [`Self::note`], for a state that is not healthy and has no known cause.
    pub fn unexplained(&mut self, predicate: &str) {
        self.has_unexplained = true;
        self.note(predicate);
    }

    pub fn unchecked(&mut self, what: &str, reason: &str) {
        if !self.unchecked.iter().any(|known| known.what == what) {
            self.unchecked.push(Unchecked { what: what.to_owned(), reason: reason.to_owned() });
        }
    }

    /// Records a failure as unchecked.
    pub fn checked<T>(&mut self, what: &str, result: Result<T, String>) -> Option<T> {
        result.map_err(|reason| self.unchecked(what, &reason)).ok()
    }

    pub fn get(&mut self, kind: Kind<'_>, namespace: &str, name: &str) -> Lookup {
        match self.checked(&format!("{} {name}", kind.kind), self.source.get(kind, namespace, name)) {
            Some(Some(object)) => Lookup::Found(object),
            Some(None) => Lookup::Missing,
            None => Lookup::Unchecked,
        }
    }

    /// Visits a list. Returns `None` if it could not be read completely.
    pub fn list(&mut self, query: Query<'_>, visit: &mut dyn FnMut(Value)) -> Option<()> {
        let scope = if query.namespace.is_empty() { "" } else { " in namespace " };
        self.checked(&format!("{}{scope}{}", query.kind.plural, query.namespace), self.source.list(query, visit))
    }

    /// The first objects of a list that pass `keep`.
    pub fn select(&mut self, query: Query<'_>, keep: &dyn Fn(&Value) -> bool) -> Option<Vec<Value>> {
        let mut kept = Vec::new();
        self.list(query, &mut |object| {
            if kept.len() <= MAX_SELECTED && keep(&object) {
                kept.push(object);
            }
        })?;
        if kept.len() > MAX_SELECTED {
            kept.pop();
            self.unchecked(&format!("all related {}", query.kind.plural), &format!("the limit is {MAX_SELECTED}"));
        }
        Some(kept)
    }

    /// Seconds since the time at `pointer`.
    pub fn age(&self, object: &Value, pointer: &str) -> i64 {
        elapsed(object.time(pointer), self.now)
    }

    pub fn finish(self, object: &Value, subject: &str) -> Report {
        let findings = merge(self.findings);
        let (verdict, summary) = match findings.len() {
            0 if !self.unchecked.is_empty() => {
                (Verdict::Unknown, format!("Found no cause for {subject}, but some checks could not run."))
            }
            0 if self.has_unexplained => {
                (Verdict::Unknown, format!("Found no cause for {subject}, but cannot confirm that it is healthy."))
            }
            0 => (Verdict::Healthy, format!("Found nothing wrong with {subject}.")),
            1 => (Verdict::Problem, format!("Found 1 problem with {subject}.")),
            count => (Verdict::Problem, format!("Found {count} problems with {subject}.")),
        };
        Report {
            object: Reference::to(object),
            verdict,
            summary,
            findings,
            notes: self.notes,
            unchecked: self.unchecked,
        }
    }
}

/// Combines equal findings about one object or about sibling pods, and bounds their lines.
fn merge(findings: Vec<Finding>) -> Vec<Finding> {
    let parent = |finding: &Finding| finding.path.iter().nth_back(1).filter(|_| finding.object.kind == "Pod").cloned();
    let mut merged: Vec<Finding> = Vec::new();
    for mut new in findings {
        new.evidence.iter_mut().chain(&mut new.logs).chain([&mut new.summary]).for_each(text::shorten);
        let mut equal = merged.iter_mut().filter(|old| old.cause == new.cause && old.summary == new.summary);
        match equal.find(|old| old.object == new.object || (parent(old).is_some() && parent(old) == parent(&new))) {
            Some(old) => {
                let pod = new.path.into_iter().rfind(|step| step.kind == "Pod" && !old.path.contains(step));
                old.also_affects.extend(new.also_affects.into_iter().chain(pod));
                old.also_affects.sort();
                old.also_affects.dedup();
            }
            None => merged.push(new),
        }
    }
    merged
}

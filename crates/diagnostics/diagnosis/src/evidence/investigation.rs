//! The state of one diagnosis: the path to the current object, and what has been found.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::inventory::ScanInventory;
use crate::cluster::object::{Object as _, elapsed, silenced_causes};
use crate::cluster::source::{Kind, Query, Source};
use crate::cluster::table::Key;
use crate::custom_resources::catalog::Catalog;
use crate::custom_resources::links::Link;
use crate::findings::outcome::{Diagnosis, Remarks};
use crate::findings::problem::{Certainty, Problem, ProblemMeta};
use crate::findings::report::{Cause, Reference, SkippedCheck};
use crate::syntax::text;

/// The limit of objects that one diagnosis follows.
const MAX_OBJECTS: usize = 100;
/// The limit of objects that [`Investigation::select`] keeps from one list.
const MAX_SELECTED: usize = 20;
/// The limit of notes, and of required and optional reads that failed.
const MAX_REMARKS: usize = 50;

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

/// An object on the path from the diagnosed object to the current one.
struct PathEntry {
    object: Reference,
    meta: ProblemMeta,
}

impl PathEntry {
    fn new(object: &Value) -> Self {
        let (reference, metadata) = (Reference::to(object), &object["metadata"]);
        let mut meta = ProblemMeta { created: object.created(), ..ProblemMeta::default() };
        (meta.owner, meta.silenced_causes) = (Link::to_owner(object), silenced_causes(object).to_owned());
        meta.scope = match metadata["ownerReferences"][0]["uid"].as_str().filter(|_| reference.kind == "Pod") {
            Some(owner) => {
                meta.inputs.extend(Reference::workload(object));
                owner.to_owned()
            }
            None => format!("{} {} {}", reference.kind, reference.namespace, reference.name),
        };
        Self { object: reference, meta }
    }
}

pub struct Investigation<'a> {
    pub source: &'a dyn Source,
    /// The cached lists of a scan, which are then also the `source`. `None` outside a scan.
    pub inventory: Option<&'a ScanInventory<'a>>,
    pub catalog: Catalog<'a>,
    pub now: Timestamp,
    /// Causes and suspicions.
    pub findings: Vec<Problem>,
    /// Scheduler snapshots built so far. Each lists all pods.
    pub snapshots: usize,
    rules: Check,
    path: Vec<PathEntry>,
    /// Whether each followed object led to a cause, and `max_certainty` at that time.
    visited: BTreeMap<Reference, (bool, Certainty)>,
    /// Objects that were read by name. Several checks need the same ones.
    objects: BTreeMap<Reference, Result<Option<Value>, String>>,
    /// The cached results of [`Self::search_once`], by key.
    searches: BTreeMap<String, Rc<Vec<Value>>>,
    /// Increases with each cause, and each revisit of an object that led to one. See [`Self::finds_cause`].
    causes: usize,
    remarks: Remarks,
    /// Whether an optional check is running. See [`Self::optional`].
    is_optional: bool,
    /// The highest certainty that a new finding can get. [`Self::cap_certainty`] lowers it.
    max_certainty: Certainty,
}

impl<'a> Investigation<'a> {
    pub fn new(source: &'a dyn Source, now: Timestamp, rules: Check) -> Self {
        Self {
            source,
            inventory: None,
            catalog: Catalog::new(source, false, BTreeSet::new()),
            now,
            findings: Vec::new(),
            snapshots: 0,
            rules,
            path: Vec::new(),
            visited: BTreeMap::new(),
            objects: BTreeMap::new(),
            searches: BTreeMap::new(),
            causes: 0,
            remarks: Remarks::default(),
            is_optional: false,
            max_certainty: Certainty::Certain,
        }
    }

    /// Prepares for the next top-level object of a scan.
    pub fn reset_visited(&mut self) {
        self.visited.clear();
        self.objects.clear();
        self.snapshots = 0;
    }

    pub fn is_scan(&self) -> bool {
        self.inventory.is_some()
    }

    /// Whether the current object is the one that the user named.
    pub fn is_requested_object(&self) -> bool {
        self.path.len() == 1 && !self.is_scan()
    }

    /// Whether the user named the current object, or a client or route led to it. Otherwise it may be unused.
    pub fn is_in_use(&self) -> bool {
        let [.., parent, _] = &self.path[..] else { return !self.is_scan() };
        let kind = &parent.object.kind;
        ["Pod", "Service", "Endpoints", "EndpointSlice", "Ingress", "APIService"].contains(&&**kind)
            || kind.ends_with("Route")
            || kind.ends_with("WebhookConfiguration")
    }

    /// Whether the path to the current object includes this kind.
    pub fn path_has_kind(&self, kind: &str) -> bool {
        self.path.iter().any(|step| step.object.kind == kind)
    }

    pub fn has_read(&self, object: &Reference) -> bool {
        self.visited.contains_key(object) || self.objects.contains_key(object)
    }

    pub fn is_certainty_capped(&self) -> bool {
        self.max_certainty < Certainty::Certain
    }

    /// Whether an expensive check of a healthy object may run. A scan limits their number.
    pub fn may_run_expensive_check(&mut self, what: &'static str) -> bool {
        let permit = self.inventory.map_or(Ok(()), |inventory| inventory.sample(what));
        self.or_not_examined(what, permit).is_some()
    }

    /// Runs a check whose failed reads do not prevent the verdict `Healthy`, and drops its notes. Returns whether it
    /// found a cause.
    pub fn optional<T>(&mut self, check: impl FnOnce(&mut Self) -> T) -> bool {
        self.finds_cause(|cx| cx.read_optional(check))
    }

    /// Like [`Self::optional`], but returns the result of `read`.
    pub fn read_optional<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.is_optional, true);
        let result = read(self);
        self.is_optional = outer;
        result
    }

    /// Runs an optional check whose results are no more certain than `max_certainty`.
    pub fn cap_certainty<T>(&mut self, max_certainty: Certainty, check: impl FnOnce(&mut Self) -> T) {
        let (outer, causes) = (self.max_certainty, self.causes);
        self.max_certainty = outer.min(max_certainty);
        self.optional(check);
        self.max_certainty = outer;
        if max_certainty < Certainty::Certain {
            self.causes = causes;
        }
    }

    /// Marks the last finding as an effect if `check` finds a cause.
    pub fn explain_last_finding<T>(&mut self, check: impl FnOnce(&mut Self) -> T) {
        let index = self.findings.len() - 1;
        self.findings[index].meta.is_effect = self.finds_cause(check);
    }

    /// Runs the checks of an object's kind, unless it was already visited. Returns whether it found a cause.
    pub fn follow(&mut self, object: &Value) -> bool {
        let reference = Reference::to(object);
        if let Some(&(found, _)) =
            self.visited.get(&reference).filter(|(_, max_certainty)| *max_certainty >= self.max_certainty)
        {
            self.causes += usize::from(found);
            return found;
        }
        if self.visited.len() >= MAX_OBJECTS {
            self.unchecked("all related objects", &format!("the limit is {MAX_OBJECTS}"));
            return false;
        }
        self.visited.insert(reference.clone(), (false, self.max_certainty));
        let found = self.with_object(object, |cx| (cx.rules)(cx, object));
        self.visited.insert(reference, (found, self.max_certainty));
        found
    }

    /// Follows every object. Returns whether any led to a cause.
    pub fn follow_all(&mut self, objects: &[Value]) -> bool {
        objects.iter().filter(|object| self.follow(object)).count() > 0
    }

    /// Runs `check` with `object` as the current object. Returns whether it found a cause.
    pub fn with_object<T>(&mut self, object: &Value, check: impl FnOnce(&mut Self) -> T) -> bool {
        self.path.push(PathEntry::new(object));
        let found = self.finds_cause(check);
        self.path.pop();
        found
    }

    /// Returns whether `check` found a cause.
    pub fn finds_cause<T>(&mut self, check: impl FnOnce(&mut Self) -> T) -> bool {
        let before = self.causes;
        check(self);
        self.causes > before
    }

    fn current_object(&self) -> Reference {
        self.path.last().map(|step| step.object.clone()).unwrap_or_default()
    }

    /// Records a cause at the current object.
    pub fn report(&mut self, cause: Cause, summary: &str) -> &mut Problem {
        self.suspect(Certainty::Certain, cause, summary)
    }

    /// Records a problem of any certainty at the current object.
    pub fn suspect(&mut self, certainty: Certainty, cause: Cause, summary: &str) -> &mut Problem {
        let (object, index) = (self.current_object(), self.findings.len());
        let mut path = Vec::from_iter(self.path.iter().map(|step| step.object.clone()));
        path.dedup();
        self.causes += usize::from(certainty == Certainty::Certain);
        let meta = self.path.last().map(|step| step.meta.clone()).unwrap_or_default();
        let certainty = certainty.min(self.max_certainty);
        self.findings.push(Problem {
            cause,
            command: object.kubectl("describe"),
            object,
            path,
            summary: summary.to_owned(),
            evidence: Vec::new(),
            logs: Vec::new(),
            fix: String::new(),
            also_affects: Vec::new(),
            affects: Vec::new(),
            change: None,
            undo: String::new(),
            certainty,
            meta,
        });
        &mut self.findings[index]
    }

    /// Adds a line of evidence to the findings from index `first` on.
    pub fn add_evidence_from(&mut self, first: usize, line: &str) {
        for problem in &mut self.findings[first..] {
            problem.fact(line.to_owned());
        }
    }

    /// Adds a note of the form "OBJECT `predicate`." about the current object, except in a scan.
    pub fn note(&mut self, predicate: &str) {
        if !self.is_scan() {
            self.push_note(predicate);
        }
    }

    /// Adds a note about an unhealthy state without a known cause, which prevents the verdict `Healthy`.
    pub fn note_unexplained(&mut self, predicate: &str) {
        self.remarks.has_unexplained |= !self.is_optional;
        self.push_note(predicate);
    }

    fn push_note(&mut self, predicate: &str) {
        let object = self.current_object();
        let object = if self.is_scan() { object.with_namespace() } else { object.to_string() };
        let mut note = format!("{object} {}.", predicate.trim_end().trim_end_matches('.'));
        text::shorten(&mut note);
        let notes = &mut self.remarks.notes;
        if !self.is_optional && notes.len() < MAX_REMARKS && !notes.contains(&note) {
            notes.push(note);
        }
    }

    pub fn unchecked(&mut self, what: &str, reason: &str) {
        let list = if self.is_optional { &mut self.remarks.not_examined } else { &mut self.remarks.unchecked };
        if list.len() < MAX_REMARKS && !list.iter().any(|known| known.what == what) {
            list.push(SkippedCheck { what: what.to_owned(), reason: reason.to_owned() });
        }
    }

    pub fn not_examined(&mut self, what: &str, reason: &str) {
        self.optional(|cx| cx.unchecked(what, reason));
    }

    /// Returns the value, or records the error as optional evidence that was not available.
    pub fn or_not_examined<T>(&mut self, what: &str, result: Result<T, String>) -> Option<T> {
        result.map_err(|reason| self.not_examined(what, &reason)).ok()
    }

    /// Returns the value, or records the error as a check that could not run.
    pub fn or_unchecked<T>(&mut self, what: &str, result: Result<T, String>) -> Option<T> {
        result.map_err(|reason| self.unchecked(what, &reason)).ok()
    }

    /// Like [`Self::get`], but leaves it to the caller to report a failure.
    pub fn read(&mut self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Option<Value>, String> {
        if self.objects.len() >= MAX_OBJECTS {
            self.objects.clear();
        }
        self.objects
            .entry(Reference::named(kind, namespace, name))
            .or_insert_with(|| self.source.get(kind, namespace, name))
            .clone()
    }

    pub fn get(&mut self, kind: Kind<'_>, namespace: &str, name: &str) -> Lookup {
        let result = self.read(kind, namespace, name);
        match self.or_unchecked(&format!("{} {name}", kind.kind), result) {
            Some(Some(object)) => Lookup::Found(object),
            Some(None) => Lookup::Missing,
            None => Lookup::Unchecked,
        }
    }

    /// Visits a list. Returns `None` if it could not be read completely.
    pub fn list(&mut self, query: Query<'_>, visit: &mut dyn FnMut(Value)) -> Option<()> {
        self.list_by_index(query, &[], visit)
    }

    /// Like [`Self::list`]. A scan may skip objects that lack one of `keys`, but `visit` must still filter.
    pub fn list_by_index(&mut self, query: Query<'_>, keys: &[Key<'_>], visit: &mut dyn FnMut(Value)) -> Option<()> {
        let result = match self.inventory {
            Some(inventory) => inventory.list_by_index(query, keys, visit),
            None => self.source.list(query, visit),
        };
        let scope = if query.namespace.is_empty() { "" } else { " in namespace " };
        self.or_unchecked(&format!("{}{scope}{}", query.kind.plural, query.namespace), result)
    }

    /// The first objects of a list that pass `keep`.
    pub fn select(&mut self, query: Query<'_>, keep: &dyn Fn(&Value) -> bool) -> Option<Vec<Value>> {
        self.select_by(query, &[], keep)
    }

    pub fn select_by(
        &mut self,
        query: Query<'_>,
        keys: &[Key<'_>],
        keep: &dyn Fn(&Value) -> bool,
    ) -> Option<Vec<Value>> {
        let mut kept = Vec::new();
        self.list_by_index(query, keys, &mut |object| {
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

    /// Runs a search of the cluster once for each `key`, also in a scan.
    pub fn search_once(&mut self, key: String, search: impl FnOnce(&mut Self) -> Vec<Value>) -> Rc<Vec<Value>> {
        let found = self.searches.get(&key).cloned().unwrap_or_else(|| Rc::new(search(self)));
        self.searches.insert(key, found.clone());
        found
    }

    /// Seconds since the time at `pointer`.
    pub fn age(&self, object: &Value, pointer: &str) -> i64 {
        elapsed(object.time(pointer), self.now)
    }

    pub fn finish(self, object: Option<Reference>, subject: &str) -> Diagnosis {
        Diagnosis::new(object, subject, self.findings, self.remarks)
    }
}

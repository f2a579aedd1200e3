//! A set of field paths. It is held in its `FieldsV1` form, so that a write need not decode or encode the sets that it
//! changes.
//!
//! Each path element maps to an object of further elements. `{"f:a": {}, "f:b": {"f:c": {}}, "f:d": {".": {}, "f:e":
//! {}}}` has the members `a`, `b.c`, `d` and `d.e`. A path is a member if it is a leaf or has a `.` entry.

use std::borrow::Borrow;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::path::Element;

const SELF: &str = ".";

/// Equal sets have the same encoding: elements are canonical, and `.` appears only beside other elements and never at
/// the root.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet(Map<String, Value>);

/// A subtree of a set that is being built or changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Branch {
    /// The path that ends here is a member.
    pub member: bool,
    pub below: FieldSet,
}

impl Branch {
    pub fn is_empty(&self) -> bool {
        !self.member && self.below.is_empty()
    }

    fn from_json(written: Value) -> Self {
        let Value::Object(mut steps) = written else { return Self::default() };
        Self { member: steps.is_empty() || steps.remove(SELF).is_some(), below: FieldSet(steps) }
    }

    fn into_json(self) -> Option<Value> {
        if self.is_empty() {
            return None;
        }
        let mut steps = self.below.0;
        if self.member && !steps.is_empty() {
            steps.insert(SELF.to_owned(), Map::new().into());
        }
        Some(steps.into())
    }
}

#[derive(Clone, Copy)]
pub(super) struct SubtreeRef<'a>(&'a Map<String, Value>);

impl<'a> SubtreeRef<'a> {
    /// Whether the path that ends here is a member.
    pub fn is_member(self) -> bool {
        self.0.is_empty() || self.0.contains_key(SELF)
    }

    pub fn is_leaf(self) -> bool {
        self.0.is_empty()
    }

    pub fn child(self, step: &str) -> Option<Self> {
        self.0.get(step)?.as_object().map(Self)
    }

    pub fn children(self) -> impl Iterator<Item = (&'a str, Self)> {
        let steps = self.0.iter().filter(|(step, _)| *step != SELF);
        steps.filter_map(|(step, below)| Some((step.as_str(), Self(below.as_object()?))))
    }

    fn is_subset(self, other: Self) -> bool {
        self.children().all(|(step, ours)| {
            other.child(step).is_some_and(|theirs| (!ours.is_member() || theirs.is_member()) && ours.is_subset(theirs))
        })
    }

    fn intersection(self, other: Self) -> FieldSet {
        let mut common = FieldSet::default();
        for (step, ours) in self.children() {
            let Some(theirs) = other.child(step) else { continue };
            let both = Branch { member: ours.is_member() && theirs.is_member(), below: ours.intersection(theirs) };
            common.insert_subtree(Element::canonical(step), both);
        }
        common
    }

    fn collect(self, path: &mut Vec<Arc<Element>>, found: &mut Vec<Vec<Arc<Element>>>) {
        for (step, _) in self.children().filter(|(_, below)| below.is_member()) {
            found.push(path.iter().cloned().chain([Arc::new(Element::canonical(step))]).collect());
        }
        for (step, below) in self.children() {
            path.push(Arc::new(Element::canonical(step)));
            below.collect(path, found);
            path.pop();
        }
    }
}

fn is_canonical(steps: &Map<String, Value>) -> bool {
    steps.iter().all(|(step, below)| match below {
        Value::Object(below) if step == SELF => below.is_empty() && steps.len() > 1,
        Value::Object(below) => Element::is_canonical(step) && is_canonical(below),
        _ => false,
    })
}

impl FieldSet {
    /// Decodes `FieldsV1` from any client. Returns `None` if it is not a tree of objects.
    pub fn decode(fields: &Value) -> Option<Self> {
        match fields.as_object()? {
            // Stored sets are canonical, and cloning a map is faster than inserting each key.
            steps if !steps.contains_key(SELF) && is_canonical(steps) => Some(Self(steps.clone())),
            _ => Self::canonicalize(fields),
        }
    }

    fn canonicalize(fields: &Value) -> Option<Self> {
        let mut set = Self::default();
        for (name, below) in fields.as_object()? {
            if name != SELF && name.as_bytes().get(1) != Some(&b':') {
                return None;
            }
            // Element types from later Kubernetes versions are skipped, with their subtrees.
            if !name.starts_with(['f', 'k', 'v', 'i']) {
                continue;
            }
            let step = Element::decode(name)?;
            set.insert_subtree(
                step,
                Branch { member: SubtreeRef(below.as_object()?).is_member(), below: Self::canonicalize(below)? },
            );
        }
        Some(set)
    }

    /// Encodes the set as `FieldsV1`.
    pub fn encode(self) -> Value {
        self.0.into()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn root(&self) -> SubtreeRef<'_> {
        SubtreeRef(&self.0)
    }

    /// Adds a subtree under an element that the set does not have yet.
    pub(super) fn insert_subtree(&mut self, step: Element, branch: Branch) {
        if let Some(written) = branch.into_json() {
            self.0.insert(step.into_text(), written);
        }
    }

    fn modify_subtree(&mut self, step: &str, change: impl FnOnce(&mut Branch)) {
        let mut slot = self.0.get_mut(step);
        let mut branch = slot.as_mut().map(|written| Branch::from_json(written.take())).unwrap_or_default();
        change(&mut branch);
        match (slot, branch.into_json()) {
            (Some(slot), Some(written)) => *slot = written,
            (None, Some(written)) => drop(self.0.insert(step.to_owned(), written)),
            (Some(_), None) => drop(self.0.remove(step)),
            (None, None) => {}
        }
    }

    pub fn insert(&mut self, path: &[Element]) {
        let Some((first, rest)) = path.split_first() else { return };
        self.modify_subtree(first.text(), |branch| {
            branch.member |= rest.is_empty();
            branch.below.insert(rest);
        });
    }

    pub fn has<E: Borrow<Element>>(&self, path: &[E]) -> bool {
        let end = path.iter().try_fold(self.root(), |paths, step| paths.child(Element::text(step.borrow())));
        !path.is_empty() && end.is_some_and(SubtreeRef::is_member)
    }

    pub fn add(&mut self, other: &Self) {
        self.add_subtree(other.root());
    }

    fn add_subtree(&mut self, other: SubtreeRef<'_>) {
        for (step, theirs) in other.children() {
            self.modify_subtree(step, |ours| {
                ours.member |= theirs.is_member();
                ours.below.add_subtree(theirs);
            });
        }
    }

    pub fn union(mut self, other: &Self) -> Self {
        self.add(other);
        self
    }

    /// Removes the members of `other`, but not their descendants.
    pub fn remove(&mut self, other: &Self) {
        self.subtract_subtree(other.root(), false);
    }

    /// Removes the members of `other` and their descendants.
    pub fn remove_below(&mut self, other: &Self) {
        self.subtract_subtree(other.root(), true);
    }

    fn subtract_subtree(&mut self, other: SubtreeRef<'_>, below: bool) {
        if other.is_leaf() {
            return;
        }
        // Iterate over our own elements, because one large change is subtracted from many small sets.
        self.0.retain(|step, written| {
            let Some(theirs) = other.child(step) else { return true };
            if theirs.is_member() && below {
                return false;
            }
            let mut ours = Branch::from_json(written.take());
            ours.member &= !theirs.is_member();
            ours.below.subtract_subtree(theirs, below);
            *written = ours.into_json().unwrap_or_default();
            !written.is_null()
        });
    }

    pub fn difference(mut self, other: &Self) -> Self {
        self.remove(other);
        self
    }

    pub(super) fn is_subset(&self, other: &Self) -> bool {
        self.root().is_subset(other.root())
    }

    pub fn intersection(&self, other: &Self) -> Self {
        self.root().intersection(other.root())
    }

    /// Returns all members in upstream's order: at each level, direct members come before descendants. Elements are
    /// shared, because one long key may prefix thousands of members.
    pub fn paths(&self) -> Vec<Vec<Arc<Element>>> {
        let mut found = Vec::new();
        self.root().collect(&mut Vec::new(), &mut found);
        found
    }
}

/// Builds a set from dotted field paths, such as `metadata.name`.
impl<'a> FromIterator<&'a str> for FieldSet {
    fn from_iter<I: IntoIterator<Item = &'a str>>(paths: I) -> Self {
        let mut set = Self::default();
        for path in paths {
            set.insert(&path.split('.').map(Element::field).collect::<Vec<_>>());
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_copied_set_equals_a_rebuilt_one() {
        let steps = [".", "f:a", "x:a", "f", "i:01", "v:1.0", r#"k:{"a":"b"}"#, r#"k:{"b":1,"a":2}"#, "k:{"];
        let mut sets = vec![json!({}), json!(1)];
        for _ in 0..3 {
            let above = |below: &Value| steps.map(|step| [json!({step: below}), json!({step: below, "f:b": {}})]);
            sets = sets.iter().flat_map(above).flatten().collect();
            sets.iter().for_each(|set| assert_eq!(FieldSet::decode(set), FieldSet::canonicalize(set), "{set}"));
        }
    }
}

//! An interval tree, which finds the key ranges that contain a key. It is ordered by the start of the ranges, and each
//! node stores the greatest end in its subtree.
//!
//! # Worked example
//!
//! ```text
//!               [c, d)                 greatest end in the subtree: h
//!              /      \
//!        [a, h)        [e, f)
//! ```
//!
//! A search for the key `g` finds `[a, h)`. `[c, d)` starts before `g`, so ranges to its right could contain the key,
//! but their greatest end is `f` and they are skipped.
//!
//! The tree is a treap. Each node has a pseudo-random priority that is at most that of its children, which keeps the
//! tree balanced. The sequence of priorities is the same in every process.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;

use crate::kv::KeyRange;

/// Watchers by their key range. Equal ranges share a node.
#[derive(Debug)]
pub struct IntervalTree<Id> {
    root: Link<Id>,
    rng_state: u64,
}

type Link<Id> = Option<Box<Node<Id>>>;

#[derive(Debug)]
struct Node<Id> {
    span: Span,
    ids: BTreeSet<Id>,
    priority: u64,
    /// The greatest end in this subtree.
    max_end: RangeEnd,
    left: Link<Id>,
    right: Link<Id>,
}

/// A key range, ordered by its start.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    start: Bytes,
    end: RangeEnd,
}

/// The exclusive end of a span.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RangeEnd {
    At(Bytes),
    Never,
}

impl RangeEnd {
    fn is_past(&self, key: &[u8]) -> bool {
        match self {
            RangeEnd::At(end) => key < &end[..],
            RangeEnd::Never => true,
        }
    }
}

impl From<KeyRange> for Span {
    fn from(range: KeyRange) -> Span {
        match range {
            KeyRange::Between(start, end) => Span { start, end: RangeEnd::At(end) },
            KeyRange::From(start) => Span { start, end: RangeEnd::Never },
            KeyRange::Single(key) => Span { end: RangeEnd::At([&key, &[0][..]].concat().into()), start: key },
        }
    }
}

impl<Id> Default for IntervalTree<Id> {
    fn default() -> Self {
        IntervalTree { root: None, rng_state: 0 }
    }
}

impl<Id: Ord> IntervalTree<Id> {
    pub fn insert(&mut self, range: KeyRange, id: Id) {
        let span = Span::from(range);
        if let Some(node) = find(&mut self.root, &span) {
            node.ids.insert(id);
            return;
        }
        let (max_end, priority, ids) = (span.end.clone(), self.next_priority(), BTreeSet::from([id]));
        let (left, right) = split(self.root.take(), &span);
        let node = Node { span, ids, priority, max_end, left: None, right: None };
        self.root = merge(merge(left, Some(Box::new(node))), right);
    }

    pub fn remove(&mut self, range: &KeyRange, id: &Id) {
        let span = Span::from(range.clone());
        let Some(node) = find(&mut self.root, &span) else { return };
        node.ids.remove(id);
        if node.ids.is_empty() {
            remove_node(&mut self.root, &span);
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &Id> {
        TreeIter { waiting: self.root.as_deref().into_iter().collect(), key: None }.flatten()
    }

    /// Returns the watchers whose ranges contain the key, in no particular order.
    pub fn watchers_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Id> {
        TreeIter { waiting: self.root.as_deref().into_iter().collect(), key: Some(key) }.flatten()
    }

    /// Generates the next pseudo-random priority with SplitMix64.
    fn next_priority(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.rng_state ^ self.rng_state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }
}

impl<Id> Node<Id> {
    fn update_max_end(&mut self) {
        let below = [&self.left, &self.right].into_iter().flatten().map(|node| &node.max_end);
        self.max_end = below.chain([&self.span.end]).max().expect("one at least").clone();
    }
}

fn find<'a, Id>(mut link: &'a mut Link<Id>, span: &Span) -> Option<&'a mut Node<Id>> {
    while let Some(node) = link {
        match span.cmp(&node.span) {
            Ordering::Less => link = &mut node.left,
            Ordering::Greater => link = &mut node.right,
            Ordering::Equal => return Some(node),
        }
    }
    None
}

/// Splits a tree into the nodes before and after `span`, which must not be in it.
fn split<Id>(link: Link<Id>, span: &Span) -> (Link<Id>, Link<Id>) {
    let Some(mut node) = link else { return (None, None) };
    if node.span < *span {
        let (left, right) = split(node.right.take(), span);
        node.right = left;
        node.update_max_end();
        (Some(node), right)
    } else {
        let (left, right) = split(node.left.take(), span);
        node.left = right;
        node.update_max_end();
        (left, Some(node))
    }
}

/// Joins two trees. All spans of `left` must precede those of `right`.
fn merge<Id>(left: Link<Id>, right: Link<Id>) -> Link<Id> {
    match (left, right) {
        (None, one) | (one, None) => one,
        (Some(mut left), Some(right)) if left.priority < right.priority => {
            left.right = merge(left.right.take(), Some(right));
            left.update_max_end();
            Some(left)
        }
        (left, Some(mut right)) => {
            right.left = merge(left, right.left.take());
            right.update_max_end();
            Some(right)
        }
    }
}

fn remove_node<Id>(link: &mut Link<Id>, span: &Span) {
    let Some(node) = link else { return };
    match span.cmp(&node.span) {
        Ordering::Less => remove_node(&mut node.left, span),
        Ordering::Greater => remove_node(&mut node.right, span),
        Ordering::Equal => {
            *link = merge(node.left.take(), node.right.take());
            return;
        }
    }
    node.update_max_end();
}

/// Iterates over the nodes that contain `key`, or over all nodes.
struct TreeIter<'a, Id> {
    waiting: Vec<&'a Node<Id>>,
    key: Option<&'a [u8]>,
}

impl<'a, Id> Iterator for TreeIter<'a, Id> {
    type Item = &'a BTreeSet<Id>;

    fn next(&mut self) -> Option<Self::Item> {
        while let Some(node) = self.waiting.pop() {
            let Some(key) = self.key else {
                self.waiting.extend([&node.left, &node.right].into_iter().flatten().map(|node| &**node));
                return Some(&node.ids);
            };
            if !node.max_end.is_past(key) {
                continue;
            }
            self.waiting.extend(node.left.as_deref());
            if node.span.start[..] > *key {
                continue;
            }
            self.waiting.extend(node.right.as_deref());
            if node.span.end.is_past(key) {
                return Some(&node.ids);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0..4_u8, 0..4).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            key().prop_map(KeyRange::Single),
            key().prop_map(KeyRange::From),
            (key(), key()).prop_map(|(a, b)| KeyRange::Between(a, b)),
        ]
    }

    /// Returns the depth of the tree, and checks its priorities and greatest ends.
    fn depth(link: &Link<u8>) -> usize {
        let Some(node) = link else { return 0 };
        let mut ends = vec![&node.span.end];
        for below in [&node.left, &node.right].into_iter().flatten() {
            assert!(node.priority <= below.priority);
            ends.push(&below.max_end);
        }
        assert_eq!(Some(&&node.max_end), ends.iter().max());
        1 + depth(&node.left).max(depth(&node.right))
    }

    proptest! {
        /// Compares the tree with a plain list.
        #[test]
        fn every_range_is_found_that_has_a_key(
            steps in proptest::collection::vec((any::<bool>(), range(), 0..3_u8), 0..200),
            keys in proptest::collection::vec(key(), 1..20),
        ) {
            let mut intervals = IntervalTree::default();
            // A range can be written in more than one way.
            let mut list: BTreeMap<(Span, u8), KeyRange> = BTreeMap::new();
            for (comes, range, id) in steps {
                if comes {
                    intervals.insert(range.clone(), id);
                    list.insert((Span::from(range.clone()), id), range);
                } else {
                    // Pick an existing range, if there is one.
                    let nth = usize::from(id) * list.len() / 3;
                    let Some((key, range)) = list.iter().nth(nth).map(|(k, r)| (k.clone(), r.clone())) else { continue };
                    intervals.remove(&range, &key.1);
                    list.remove(&key);
                }
                depth(&intervals.root);
            }
            let sorted = |mut ids: Vec<u8>| { ids.sort_unstable(); ids };
            for key in keys {
                let found = sorted(intervals.watchers_of(&key).copied().collect());
                let expected = list.iter().filter(|(_, range)| range.contains(&key)).map(|((_, id), _)| *id);
                prop_assert_eq!(found, sorted(expected.collect()));
            }
            let all = sorted(intervals.all().copied().collect());
            prop_assert_eq!(all, sorted(list.keys().map(|(_, id)| *id).collect()));
        }
    }

    #[test]
    fn ranges_in_order_make_a_flat_tree() {
        let mut intervals = IntervalTree::default();
        for n in 0..100_000_u32 {
            let key = |n: u32| Bytes::copy_from_slice(&n.to_be_bytes());
            intervals.insert(KeyRange::Between(key(n), key(n + 1)), 0);
        }
        let depth = depth(&intervals.root);
        assert!((17..60).contains(&depth), "{depth} deep");
    }
}

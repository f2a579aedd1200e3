//! Tracks the stored segments and chooses which to delete.

use std::collections::{BTreeMap, VecDeque};

use crate::key::{self, SegmentId, Stream};

/// The segments of one stream, oldest first.
#[derive(Default)]
struct Segments {
    ids: VecDeque<SegmentId>,
    bytes: usize,
}

impl Segments {
    fn pop(&mut self) -> Option<SegmentId> {
        self.ids.pop_front().inspect(|id| self.bytes -= id.size)
    }
}

/// The ordinary and the noisy stream of each namespace.
type Namespaces = BTreeMap<String, [Segments; 2]>;

fn resource_bytes(namespaces: &Namespaces) -> usize {
    namespaces.values().flatten().map(|segments| segments.bytes).sum()
}

#[derive(Default)]
pub struct Index {
    resources: BTreeMap<String, Namespaces>,
}

impl Index {
    pub fn bytes(&self) -> usize {
        self.resources.values().map(resource_bytes).sum()
    }

    /// Returns whether every segment is older than `cutoff`.
    pub fn is_older_than(&self, cutoff: i64) -> bool {
        let mut streams = self.resources.values().flat_map(Namespaces::values).flatten();
        streams.all(|segments| segments.ids.back().is_none_or(|id| id.time < cutoff))
    }

    /// Adds the newest segment of a stream.
    pub fn insert(&mut self, stream: Stream<'_>, id: SegmentId) {
        let namespaces = self.resources.entry(stream.resource.to_owned()).or_default();
        let segments = &mut namespaces.entry(stream.namespace.to_owned()).or_default()[usize::from(stream.is_noisy)];
        segments.bytes += id.size;
        segments.ids.push_back(id);
    }

    /// Removes the segments older than `cutoff` and returns their keys.
    pub fn expire(&mut self, cutoff: i64) -> Vec<String> {
        let mut keys = Vec::new();
        self.resources.retain(|resource, namespaces| {
            namespaces.retain(|namespace, streams| {
                for (segments, is_noisy) in streams.iter_mut().zip([false, true]) {
                    while segments.ids.front().is_some_and(|id| id.time < cutoff) {
                        keys.extend(
                            segments.pop().map(|id| key::format(Stream { resource, namespace, is_noisy }, &id)),
                        );
                    }
                }
                streams.iter().any(|segments| !segments.ids.is_empty())
            });
            !namespaces.is_empty()
        });
        keys
    }

    /// Removes segments until the rest fits into `max_bytes`, and returns their keys.
    pub fn evict(&mut self, max_bytes: usize) -> Vec<String> {
        std::iter::from_fn(|| if self.bytes() > max_bytes { self.evict_one() } else { None }).collect()
    }

    /// Removes the oldest segment of the largest stream in the largest namespace of the largest resource.
    fn evict_one(&mut self) -> Option<String> {
        let (resource, namespaces) = self.resources.iter_mut().max_by_key(|(_, all)| resource_bytes(all))?;
        let (namespace, [ordinary, noisy]) = namespaces.iter_mut().max_by_key(|(_, [a, b])| a.bytes + b.bytes)?;
        let is_noisy = noisy.bytes >= ordinary.bytes;
        let id = if is_noisy { noisy.pop() } else { ordinary.pop() }?;
        Some(key::format(Stream { resource, namespace, is_noisy }, &id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn churn_evicts_only_its_own_history() {
        let quiet = Stream { resource: "deployments", namespace: "a", is_noisy: false };
        let id = |time, size| SegmentId { time, size, ..SegmentId::default() };
        let mut index = Index::default();
        index.insert(quiet, id(0, 50));
        for time in 1..200 {
            index.insert(Stream { resource: "pods", namespace: &time.to_string(), ..quiet }, id(time, 10));
            index.insert(Stream { namespace: "b", ..quiet }, id(time, 10));
            index.insert(Stream { is_noisy: true, ..quiet }, id(time, 10));
            index.evict(1000);
        }
        assert_eq!(index.bytes(), 1000);
        assert!(index.is_older_than(200) && !index.is_older_than(199));
        assert!(index.expire(0).is_empty());
        assert_eq!(index.expire(1), [key::format(quiet, &id(0, 50))]);
        assert_eq!(index.expire(200).len(), 95);
        assert!(index.resources.is_empty());
    }
}

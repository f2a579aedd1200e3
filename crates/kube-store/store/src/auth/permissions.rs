//! The keys a user may read or write, merged over all of their roles.

use bytes::Bytes;
use mvcc::KeyRange;

use crate::pb::authpb::permission::Type;

/// The end of a key range. A greater value includes more keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RangeEnd {
    Before(Bytes),
    Open,
}

/// Disjoint, non-adjacent key ranges, sorted by their start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Ranges(Vec<(Bytes, RangeEnd)>);

impl Ranges {
    fn merge(mut ranges: Vec<(Bytes, RangeEnd)>) -> Ranges {
        ranges.sort();
        let mut merged: Vec<(Bytes, RangeEnd)> = Vec::with_capacity(ranges.len());
        for (start, end) in ranges {
            match merged.last_mut() {
                Some((_, last)) if *last >= RangeEnd::Before(start.clone()) => *last = end.max(last.clone()),
                _ => merged.push((start, end)),
            }
        }
        Ranges(merged)
    }

    fn contain(&self, keys: &KeyRange) -> bool {
        let (start, end) = range_bounds(keys);
        let before = self.0.partition_point(|(first, _)| *first <= start);
        before > 0 && self.0[before - 1].1 >= end && self.0[before - 1].1 > RangeEnd::Before(start)
    }
}

/// Returns the start and end of a range. A single key ends at its successor, which is the key followed by a zero byte.
fn range_bounds(keys: &KeyRange) -> (Bytes, RangeEnd) {
    let start = keys.start().clone();
    let end = match keys {
        KeyRange::Single(key) => RangeEnd::Before([&key[..], &[0]].concat().into()),
        KeyRange::Between(_, end) => RangeEnd::Before(end.clone()),
        KeyRange::From(_) => RangeEnd::Open,
    };
    (start, end)
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Permissions {
    read: Ranges,
    write: Ranges,
}

impl Permissions {
    /// Merges permissions. An empty range permits nothing.
    pub fn merge<'a>(permissions: impl IntoIterator<Item = (&'a KeyRange, Type)>) -> Permissions {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for (keys, kind) in permissions {
            if keys.is_empty() {
                continue;
            }
            if kind != Type::Write {
                read.push(range_bounds(keys));
            }
            if kind != Type::Read {
                write.push(range_bounds(keys));
            }
        }
        Permissions { read: Ranges::merge(read), write: Ranges::merge(write) }
    }

    pub fn may_read(&self, keys: &KeyRange) -> bool {
        self.read.contain(keys)
    }

    pub fn may_write(&self, keys: &KeyRange) -> bool {
        self.write.contain(keys)
    }
}

/// Returns whether a permission can be granted for this range: it has a key, and does not end before it begins.
pub fn is_valid(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (matches!(range_end, [] | [0]) || key < range_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(key: &str, end: &str) -> KeyRange {
        KeyRange::from_wire(Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(end.as_bytes()))
    }

    /// Checks that `permissions`, as `(key, range_end)`, together cover the ranges `inside` and none of those
    /// `outside`.
    fn check(permissions: &[(&str, &str)], inside: &[(&str, &str)], outside: &[(&str, &str)]) {
        let ranges: Vec<KeyRange> = permissions.iter().map(|(key, end)| keys(key, end)).collect();
        let rights = Permissions::merge(ranges.iter().map(|range| (range, Type::Read)));
        for (key, end) in inside {
            assert!(rights.may_read(&keys(key, end)), "{permissions:?} cover {key:?}..{end:?}");
        }
        for (key, end) in outside {
            assert!(!rights.may_read(&keys(key, end)), "{permissions:?} do not cover {key:?}..{end:?}");
        }
        assert!(!rights.may_write(&keys("b", "")), "a right to read is none to write");
    }

    #[test]
    fn one_permission() {
        check(&[("b", "")], &[("b", "")], &[("a", ""), ("ba", ""), ("b", "c"), ("b", "\0"), ("b\0", "")]);
        check(
            &[("b", "d")],
            &[("b", ""), ("c", ""), ("b", "d"), ("c", "cz")],
            &[("a", ""), ("d", ""), ("a", "c"), ("b", "e"), ("b", "\0"), ("c", "\0")],
        );
        check(&[("b", "\0")], &[("b", ""), ("zz", ""), ("b", "\0"), ("c", "d")], &[("a", ""), ("a", "\0")]);
        check(&[("\0", "\0")], &[("\0", ""), ("a", "z"), ("\0", "\0")], &[("", "\0")]);
        check(&[("d", "b")], &[], &[("b", ""), ("c", ""), ("d", "")]);
        check(&[], &[], &[("a", ""), ("\0", "\0")]);
    }

    #[test]
    fn permissions_together() {
        check(&[("a", "c"), ("c", "e")], &[("a", "e"), ("b", "d")], &[("a", "f")]);
        check(&[("a", "c"), ("d", "e")], &[("a", "c"), ("d", "")], &[("a", "e"), ("c", "")]);
        check(&[("a", "z"), ("b", "c")], &[("a", "z"), ("c", "d")], &[("a", "\0")]);
        check(&[("a", ""), ("a\0", "")], &[("a", "a\0\0")], &[("a", "b")]);
        check(&[("b", "\0"), ("a", "c")], &[("a", "\0")], &[]);
    }

    #[test]
    fn a_range_that_ends_before_it_begins_is_judged_by_where_it_lies() {
        check(&[("b", "d")], &[("c", "b")], &[("e", "b"), ("d", "b"), ("a", "\u{1}")]);
    }

    #[test]
    fn kinds_of_permission() {
        let (b, c, d) = (keys("b", ""), keys("c", ""), keys("d", ""));
        let rights = Permissions::merge([(&b, Type::Read), (&c, Type::Write), (&d, Type::Readwrite)]);
        assert_eq!([&b, &c, &d].map(|k| rights.may_read(k)), [true, false, true]);
        assert_eq!([&b, &c, &d].map(|k| rights.may_write(k)), [false, true, true]);
    }

    #[test]
    fn only_valid_ranges_can_be_granted() {
        for (key, end, expected) in [
            ("a", "", true),
            ("a", "b", true),
            ("a", "\0", true),
            ("\0", "\0", true),
            ("", "b", false),
            ("", "", false),
            ("b", "a", false),
            ("a", "a", false),
        ] {
            assert_eq!(is_valid(key.as_bytes(), end.as_bytes()), expected, "{key:?}..{end:?}");
        }
    }
}

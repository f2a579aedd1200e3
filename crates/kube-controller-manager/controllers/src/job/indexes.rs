//! The text format of completion indexes, such as `1,3-5,7`.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Pod;

use super::COMPLETION_INDEX;
use crate::meta::Meta;

/// Parses the non-empty ranges. One range can cover billions of indexes.
pub fn ranges(text: &str) -> impl Iterator<Item = RangeInclusive<i32>> {
    text.split(',').filter_map(|part| {
        let (low, high) = part.split_once('-').unwrap_or((part, part));
        Some(low.parse().ok()?..=high.parse().ok()?).filter(|range| !range.is_empty())
    })
}

/// Parses the indexes below `completions`, which may have been lowered.
pub fn parse(text: &str, completions: i32) -> BTreeSet<i32> {
    ranges(text).flat_map(|range| range.take_while(|index| *index < completions)).collect()
}

pub fn format(indexes: &BTreeSet<i32>) -> String {
    let mut ranges: Vec<(i32, i32)> = Vec::new();
    for index in indexes {
        match ranges.last_mut() {
            Some((_, high)) if *high + 1 == *index => *high = *index,
            _ => ranges.push((*index, *index)),
        }
    }
    // Two consecutive indexes are written as `1,2`, as upstream does.
    let text = ranges.into_iter().map(|(low, high)| match high - low {
        0 => low.to_string(),
        1 => format!("{low},{high}"),
        _ => format!("{low}-{high}"),
    });
    text.collect::<Vec<_>>().join(",")
}

pub fn of_pod(pod: &Pod) -> Option<i32> {
    pod.annotation(COMPLETION_INDEX)?.parse().ok().filter(|index| *index >= 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(indexes: &[i32], text: &str) {
        let set: BTreeSet<i32> = indexes.iter().copied().collect();
        assert_eq!(format(&set), text);
        assert_eq!(parse(text, 8), set);
    }

    #[test]
    fn ranges() {
        check(&[], "");
        check(&[3], "3");
        check(&[1, 2], "1,2");
        check(&[1, 3, 4, 5, 7], "1,3-5,7");
        assert_eq!(parse("1,3-2147483646", 4), [1, 3].into());
    }
}

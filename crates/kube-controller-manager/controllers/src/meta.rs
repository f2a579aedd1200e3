//! Helpers for object metadata, owner references, timestamps and percentages.

use k8s_openapi::Metadata;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// A Kubernetes API type with standard object metadata.
pub trait Object: Metadata<Ty = ObjectMeta> {}

impl<K: Metadata<Ty = ObjectMeta>> Object for K {}

/// Accessors for object metadata. An absent field reads as empty.
pub trait Meta {
    fn meta(&self) -> &ObjectMeta;

    fn name(&self) -> &str {
        self.meta().name.as_deref().unwrap_or_default()
    }

    fn namespace(&self) -> &str {
        self.meta().namespace.as_deref().unwrap_or_default()
    }

    fn uid(&self) -> &str {
        self.meta().uid.as_deref().unwrap_or_default()
    }

    fn deleting(&self) -> bool {
        self.meta().deletion_timestamp.is_some()
    }

    fn generation(&self) -> i64 {
        self.meta().generation.unwrap_or_default()
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.meta().labels.as_ref()?.get(key).map(String::as_str)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.meta().annotations.as_ref()?.get(key).map(String::as_str)
    }

    fn has_finalizer(&self, name: &str) -> bool {
        self.meta().finalizers.iter().flatten().any(|finalizer| finalizer == name)
    }

    fn created(&self) -> jiff::Timestamp {
        self.meta().creation_timestamp.as_ref().map_or(jiff::Timestamp::UNIX_EPOCH, |time| time.0)
    }

    /// Returns the owner reference with `controller: true`.
    fn controller(&self) -> Option<&OwnerReference> {
        self.meta().owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
    }

    fn controlled_by(&self, uid: &str) -> bool {
        self.controller().is_some_and(|owner| owner.uid == uid)
    }
}

impl<K: Metadata<Ty = ObjectMeta>> Meta for K {
    fn meta(&self) -> &ObjectMeta {
        self.metadata()
    }
}

/// Returns the owner reference that makes `owner` the controller of an object.
pub(crate) fn controller_reference<K: Metadata<Ty = ObjectMeta>>(owner: &K) -> OwnerReference {
    OwnerReference {
        api_version: K::API_VERSION.to_owned(),
        kind: K::KIND.to_owned(),
        name: owner.name().to_owned(),
        uid: owner.uid().to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

const MAX_CLOCK_SKEW_SECONDS: i64 = 60;

/// Truncates `now` to whole seconds, the API's resolution.
pub fn time(now: jiff::Timestamp) -> Time {
    Time(jiff::Timestamp::from_second(now.as_second()).expect("a valid timestamp without its fraction is valid"))
}

pub(crate) fn after_seconds(start: jiff::Timestamp, seconds: i64) -> jiff::Timestamp {
    start.checked_add(jiff::SignedDuration::from_secs(seconds)).unwrap_or(jiff::Timestamp::MAX)
}

/// Whether a stored time is too far in the future to be explained by ordinary skew between hosts.
pub(crate) fn is_from_wrong_clock(stored: jiff::Timestamp, now: jiff::Timestamp) -> bool {
    stored > after_seconds(now, MAX_CLOCK_SKEW_SECONDS)
}

/// Returns the end of a delay that began at a stored time. If that is from a wrong clock, the delay ends now.
pub(crate) fn delay_end(start: jiff::Timestamp, seconds: i64, now: jiff::Timestamp) -> jiff::Timestamp {
    if is_from_wrong_clock(start, now) { now } else { after_seconds(start, seconds) }
}

/// Returns `None` for zero, for counters that the API omits when they are zero.
pub(crate) fn nonzero(count: i32) -> Option<i32> {
    (count != 0).then_some(count)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rounding {
    Up,
    Down,
}

/// Resolves a number, or a percentage of `total`. A malformed percentage, which validation rejects, counts as zero.
pub fn scaled_value(value: &IntOrString, total: i32, round: Rounding) -> i32 {
    match value {
        IntOrString::Int(count) => *count,
        IntOrString::String(text) => {
            let Some(percent) = text.strip_suffix('%').and_then(|number| number.parse::<i64>().ok()) else {
                return 0;
            };
            let product = i128::from(percent) * i128::from(total);
            let whole = match round {
                Rounding::Up => (product + 99).div_euclid(100),
                Rounding::Down => product.div_euclid(100),
            };
            i32::try_from(whole).unwrap_or(i32::MAX)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(value: IntOrString, total: i32, up: i32, down: i32) {
        assert_eq!(
            (scaled_value(&value, total, Rounding::Up), scaled_value(&value, total, Rounding::Down)),
            (up, down)
        );
    }

    #[test]
    fn percentages_round_both_ways() {
        check(IntOrString::Int(3), 10, 3, 3);
        check(IntOrString::String("25%".into()), 10, 3, 2);
        check(IntOrString::String("25%".into()), 4, 1, 1);
        check(IntOrString::String("0%".into()), 4, 0, 0);
        check(IntOrString::String("100%".into()), 7, 7, 7);
        check(IntOrString::String("lots".into()), 7, 0, 0);
    }
}

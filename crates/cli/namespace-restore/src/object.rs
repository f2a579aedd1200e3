//! Names, paths and fields of untyped objects.

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

pub const NAMESPACE: (&str, &str) = ("", "Namespace");
pub const PVC: (&str, &str) = ("", "PersistentVolumeClaim");
pub const SECRET: (&str, &str) = ("", "Secret");

/// Identifies an object within a namespace, in any API version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub group: String,
    pub kind: String,
    pub name: String,
}

impl Id {
    pub fn new((group, kind): (&str, &str), name: &str) -> Self {
        Self { group: group.to_owned(), kind: kind.to_owned(), name: name.to_owned() }
    }

    pub fn of(object: &Value) -> Self {
        Self::new(type_of(object), api::meta::name(object))
    }

    /// The object that an owner reference names.
    pub fn named_by(reference: &Value) -> Self {
        Self::new(type_of(reference), text(&reference["name"]))
    }

    pub fn is(&self, (group, kind): (&str, &str)) -> bool {
        self.group == group && self.kind == kind
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dot = if self.group.is_empty() { "" } else { "." };
        write!(f, "{}{dot}{}/{}", self.kind.to_lowercase(), self.group, self.name)
    }
}

/// Returns the API group and kind.
pub fn type_of(object: &Value) -> (&str, &str) {
    (text(&object["apiVersion"]).split_once('/').map_or("", |(group, _)| group), text(&object["kind"]))
}

pub fn owners(object: &Value) -> impl Iterator<Item = &Value> {
    host_setup::rest::each(&object["metadata"]["ownerReferences"])
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn age_since(then: Timestamp, now: Timestamp) -> String {
    format!("{:#}", SignedDuration::from_secs((now.as_second() - then.as_second()).max(0)))
}

pub fn revision(resource_version: &Value) -> u64 {
    text(resource_version).parse().unwrap_or_default()
}

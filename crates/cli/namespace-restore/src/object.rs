//! Names, paths and fields of untyped objects.

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

pub const NAMESPACE: (&str, &str) = ("", "Namespace");
pub const PVC: (&str, &str) = ("", "PersistentVolumeClaim");
pub const SECRET: (&str, &str) = ("", "Secret");

const ESCAPED_IN_PATHS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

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

/// A kind in a version that the API server serves.
#[derive(Clone, Debug)]
pub struct Resource {
    pub api_version: String,
    pub plural: String,
    pub is_namespaced: bool,
}

impl Resource {
    pub fn collection(&self, namespace: &str) -> String {
        let scope = if self.is_namespaced { format!("/namespaces/{namespace}") } else { String::new() };
        format!("{}{scope}/{}", version_path(&self.api_version), self.plural)
    }

    pub fn path(&self, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.collection(namespace), utf8_percent_encode(name, ESCAPED_IN_PATHS))
    }
}

pub fn version_path(api_version: &str) -> String {
    let segments = api_version.split('/').map(|part| format!("/{}", utf8_percent_encode(part, ESCAPED_IN_PATHS)));
    format!("/{}{}", if api_version.contains('/') { "apis" } else { "api" }, String::from_iter(segments))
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

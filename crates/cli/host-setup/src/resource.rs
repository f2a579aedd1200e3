//! The URL paths of objects of any kind, from the API server's discovery.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

const ESCAPED_IN_PATHS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

/// Where the API server serves one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// The group and version.
    pub api_version: String,
    /// The name in paths.
    pub plural: String,
    /// Whether its objects have namespaces.
    pub is_namespaced: bool,
}

impl Resource {
    /// Finds a kind in `discovery`, which is the response at [`version_path`].
    pub fn find(discovery: &Value, api_version: &str, kind: &str) -> Option<Self> {
        let of_kind = discovery["resources"].as_array()?.iter().filter(|it| it["kind"] == kind);
        let mut named = of_kind.filter_map(|it| Some((it["name"].as_str()?, it["namespaced"] == true)));
        let (plural, is_namespaced) = named.find(|(name, _)| !name.contains('/'))?;
        Some(Self { api_version: api_version.to_owned(), plural: plural.to_owned(), is_namespaced })
    }

    /// Returns the path of the objects in a namespace, or of all if the kind has no namespaces.
    pub fn collection(&self, namespace: &str) -> String {
        let scope = if self.is_namespaced { format!("/namespaces{}", segment(namespace)) } else { String::new() };
        format!("{}{scope}/{}", version_path(&self.api_version), self.plural)
    }

    /// Returns the path of one object.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        self.collection(namespace) + &segment(name)
    }
}

/// Returns the path of an API version.
pub fn version_path(api_version: &str) -> String {
    let root = if api_version.contains('/') { "/apis" } else { "/api" };
    root.to_owned() + &String::from_iter(api_version.split('/').map(segment))
}

fn segment(text: &str) -> String {
    format!("/{}", utf8_percent_encode(text, ESCAPED_IN_PATHS))
}

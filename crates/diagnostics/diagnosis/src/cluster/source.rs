//! The reads that a diagnosis needs.

mod kinds;

use serde_json::Value;

pub use self::kinds::*;
use crate::cluster::object::Object as _;

const UNSUPPORTED: &str = "this source does not provide it";
/// A field selector that leaves out the events of an ordinary pod start.
pub const NOTABLE_EVENTS: &str =
    "reason!=Scheduled,reason!=Pulling,reason!=Pulled,reason!=Created,reason!=Started,reason!=SuccessfulCreate";

/// Read access to a cluster. Objects have their `apiVersion` and `kind`. An error is the reason to show to the user.
pub trait Source {
    /// Reads an object, or `None` if it does not exist or `name` is empty. Cluster-scoped kinds have an empty namespace.
    fn get(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Option<Value>, String>;
    /// Passes each matching object to `visit`. After an error, some objects may have been visited.
    fn list(&self, query: Query<'_>, visit: &mut dyn FnMut(Value)) -> Result<(), String>;
    /// Reads the last log lines of a container's current or previous instance. Each may start with a timestamp.
    fn logs(&self, namespace: &str, pod: &str, container: &str, previous: bool) -> Result<String, String>;
    /// Looks up `PLURAL.GROUP` in discovery.
    fn resolve(&self, name: &str) -> Result<Resource, String>;

    /// Like [`Self::list`], with each object as JSON text. Fails with the first error of `visit`.
    fn list_json(&self, query: Query<'_>, visit: &mut dyn FnMut(&[u8]) -> Result<(), String>) -> Result<(), String> {
        let mut result = Ok(());
        self.list(query, &mut |object| {
            if result.is_ok() {
                result = visit(object.to_string().as_bytes());
            }
        })?;
        result
    }

    /// Lists the namespaces and names of objects.
    fn names(&self, query: Query<'_>) -> Result<Vec<(String, String)>, String> {
        let mut names = Vec::new();
        self.list(query, &mut |object| names.push((object.namespace().to_owned(), object.name().to_owned())))?;
        Ok(names)
    }

    /// The resource types that can be listed, in their preferred versions. Built-in ones may be left out.
    fn kinds(&self) -> Result<Vec<Resource>, String> {
        // A CRD that is not established has no objects to list.
        Ok(self.names(CRD.within(""))?.iter().filter_map(|(_, name)| self.resolve(name).ok()).collect())
    }

    /// Announces the next calls of [`Self::list_json`], so that their requests can run at the same time.
    fn prefetch(&self, _queries: &[Query<'_>]) {}

    /// Connects to a TCP port of a pod. Sends a plain HTTP request only if the port is expected to serve HTTP.
    fn connect(&self, _namespace: &str, _pod: &str, _port: u16, _is_http: bool) -> Result<Connection, String> {
        Err(UNSUPPORTED.to_owned())
    }

    /// Reads a document of a node's kubelet, such as `stats/summary`.
    fn kubelet(&self, _node: &str, _path: &str) -> Result<String, String> {
        Err(UNSUPPORTED.to_owned())
    }

    /// Reads the `versions` of an object's history, oldest first.
    fn versions(&self, _kind: Kind<'_>, _namespace: &str, _name: &str) -> Result<Vec<Value>, String> {
        Err(UNSUPPORTED.to_owned())
    }

    /// Reads the `changes` of the history timeline, oldest first. With controllers' writes, a few minutes are enough,
    /// and pods, ReplicaSets, endpoints and nodes are not needed.
    fn changes(&self, _namespace: &str, _with_controllers: bool) -> Result<Vec<Value>, String> {
        Err(UNSUPPORTED.to_owned())
    }

    /// Reads users' changes from the cluster's timeline, at least in these namespaces. `""` is the cluster scope.
    fn changes_in(&self, _namespaces: &[&str]) -> Result<Vec<Value>, String> {
        self.changes("", false)
    }
}

/// The result of [`Source::connect`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    /// Nothing listens on the port.
    Refused,
    /// The port is open.
    Accepted,
    /// The status code of the response to `GET /`.
    Http(u16),
    /// The pod is reachable, but its HTTP port does not answer.
    Silent,
    /// There was no answer, possibly because the API server cannot reach the pod.
    TimedOut,
}

/// A resource type from discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    /// For example, `v1`.
    pub version: String,
    /// For example, `Pod`.
    pub kind: String,
    /// For example, `pods`.
    pub plural: String,
    /// False for a cluster-scoped type.
    pub namespaced: bool,
}

impl Resource {
    /// Borrows the names of this type.
    pub fn as_kind(&self) -> Kind<'_> {
        Kind { group: &self.group, version: &self.version, kind: &self.kind, plural: &self.plural }
    }

    /// The URL path of an object. The namespace is ignored for cluster-scoped types.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        self.as_kind().path(if self.namespaced { namespace } else { "" }, name)
    }
}

/// The names of a resource type.
#[derive(Clone, Copy, Debug)]
pub struct Kind<'a> {
    /// Empty for the core group.
    pub group: &'a str,
    /// For example, `v1`.
    pub version: &'a str,
    /// For example, `Pod`.
    pub kind: &'a str,
    /// For example, `pods`.
    pub plural: &'a str,
}

impl<'a> Kind<'a> {
    /// The `apiVersion` of its objects.
    pub fn api_version(self) -> String {
        if self.group.is_empty() { self.version.to_owned() } else { format!("{}/{}", self.group, self.version) }
    }

    /// The URL path of an object, or of the collection if `name` is empty.
    pub fn path(self, namespace: &str, name: &str) -> String {
        const ENCODED: &percent_encoding::AsciiSet = &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.');
        let root = if self.group.is_empty() { "api" } else { "apis" };
        let scope = if namespace.is_empty() { "" } else { "namespaces" };
        let segments = [root, self.group, self.version, scope, namespace, self.plural, name];
        let present = segments.into_iter().filter(|segment| !segment.is_empty());
        present.map(|segment| format!("/{}", percent_encoding::utf8_percent_encode(segment, ENCODED))).collect()
    }

    /// Selects the objects of a namespace, or of the cluster if `namespace` is empty.
    pub fn within(self, namespace: &'a str) -> Query<'a> {
        Query { kind: self, namespace, labels: "", fields: "" }
    }
}

/// A list request. An empty namespace or selector matches everything.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    /// The type to list.
    pub kind: Kind<'a>,
    /// Empty for all namespaces.
    pub namespace: &'a str,
    /// A label selector.
    pub labels: &'a str,
    /// A field selector.
    pub fields: &'a str,
}

impl<'a> Query<'a> {
    /// Sets the label selector.
    pub fn labels(self, labels: &'a str) -> Self {
        Self { labels, ..self }
    }

    /// Sets the field selector.
    pub fn fields(self, fields: &'a str) -> Self {
        Self { fields, ..self }
    }
}

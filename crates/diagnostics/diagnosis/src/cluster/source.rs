//! The reads that a diagnosis needs.

mod kinds;

use serde_json::Value;

pub use self::kinds::*;
use crate::cluster::object::Object as _;

const UNSUPPORTED: &str = "this source does not provide it";
/// A field selector that leaves out the events of an ordinary pod start.
pub(crate) const NOTABLE_EVENTS: &str =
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
    fn resolve_resource(&self, name: &str) -> Result<Resource, String>;

    /// Like [`Self::list`], with each object as JSON text. Fails with the first error of `visit`.
    fn list_json(&self, query: Query<'_>, visit: &mut dyn FnMut(&[u8]) -> Result<(), String>) -> Result<(), String> {
        try_list(self, query, &mut |object| visit(object.to_string().as_bytes()))
    }

    /// Lists the namespaces and names of objects.
    fn names(&self, query: Query<'_>) -> Result<Vec<(String, String)>, String> {
        let mut names = Vec::new();
        self.list(query, &mut |object| names.push((object.namespace().to_owned(), object.name().to_owned())))?;
        Ok(names)
    }

    /// The resource types that can be listed, in their preferred versions. Built-in ones may be left out.
    fn kinds(&self) -> Result<Vec<Resource>, String> {
        self.crd_kinds()
    }

    /// The resource types of CRDs, with one discovery lookup for each.
    fn crd_kinds(&self) -> Result<Vec<Resource>, String> {
        // A CRD that is not established has no objects to list.
        Ok(self.names(CRD.within(""))?.iter().filter_map(|(_, name)| self.resolve_resource(name).ok()).collect())
    }

    /// Announces the next calls of [`Self::list_json`], so that their requests can run at the same time.
    fn prefetch(&self, _queries: &[Query<'_>]) {}

    /// Connects to a TCP port of a pod. Sends a plain HTTP request only if the port is expected to serve HTTP.
    fn connect(&self, _namespace: &str, _pod: &str, _port: u16, _is_http: bool) -> Result<ConnectResult, String> {
        Err(UNSUPPORTED.to_owned())
    }

    /// Reads a document of a node's kubelet, such as `stats/summary`.
    fn read_kubelet_path(&self, _node: &str, _path: &str) -> Result<String, String> {
        Err(UNSUPPORTED.to_owned())
    }

    /// Reads the `versions` of an object's history, oldest first.
    fn object_history(&self, _kind: Kind<'_>, _namespace: &str, _name: &str) -> Result<Vec<Value>, String> {
        Err(UNSUPPORTED.to_owned())
    }

    /// Reads the `changes` of the history timeline, oldest first. With controllers' writes, a few minutes are enough,
    /// and pods, ReplicaSets, endpoints and nodes are not needed.
    fn changes(&self, _namespace: &str, _with_controllers: bool) -> Result<Vec<Value>, String> {
        Err(UNSUPPORTED.to_owned())
    }

    /// Reads users' changes from the cluster's timeline, at least in these namespaces. `""` is the cluster scope.
    fn changes_in_namespaces(&self, _namespaces: &[&str]) -> Result<Vec<Value>, String> {
        self.changes("", false)
    }
}

/// The result of [`Source::connect`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectResult {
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

/// A resource type from discovery. The core group is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub plural: String,
    pub namespaced: bool,
}

impl Resource {
    pub fn as_kind(&self) -> Kind<'_> {
        Kind { group: &self.group, version: &self.version, kind: &self.kind, plural: &self.plural }
    }

    /// The URL path of an object. The namespace is ignored for cluster-scoped types.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        self.as_kind().path(if self.namespaced { namespace } else { "" }, name)
    }
}

/// The names of a resource type, borrowed. The core group is empty.
#[derive(Clone, Copy, Debug)]
pub struct Kind<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
    pub plural: &'a str,
}

impl<'a> Kind<'a> {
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

    /// Adds `apiVersion` and `kind`, which list items lack.
    pub fn add_type_meta(self, mut object: Value) -> Value {
        if object.is_object() {
            object["apiVersion"] = self.api_version().into();
            object["kind"] = self.kind.into();
        }
        object
    }

    /// Selects the objects of a namespace, or of the cluster if `namespace` is empty.
    pub fn within(self, namespace: &'a str) -> Query<'a> {
        Query { kind: self, namespace, labels: "", fields: "" }
    }
}

/// A list request. An empty namespace or selector matches everything.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    pub kind: Kind<'a>,
    pub namespace: &'a str,
    /// A label selector.
    pub labels: &'a str,
    /// A field selector.
    pub fields: &'a str,
}

impl<'a> Query<'a> {
    pub fn labels(self, labels: &'a str) -> Self {
        Self { labels, ..self }
    }

    pub fn fields(self, fields: &'a str) -> Self {
        Self { fields, ..self }
    }
}

/// Like [`Source::list`], but fails with the first error of `visit`.
pub(crate) fn try_list(
    source: &(impl Source + ?Sized),
    query: Query<'_>,
    visit: &mut dyn FnMut(&Value) -> Result<(), String>,
) -> Result<(), String> {
    let mut result = Ok(());
    source.list(query, &mut |object| {
        if result.is_ok() {
            result = visit(&object);
        }
    })?;
    result
}

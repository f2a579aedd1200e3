//! The reads that a diagnosis needs.

use serde_json::Value;

/// Read access to a cluster. Objects have their `apiVersion` and `kind`. An error is the reason to show to the user.
pub trait Source {
    /// Reads an object, or `None` if it does not exist or `name` is empty. Cluster-scoped kinds have an empty namespace.
    fn get(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Option<Value>, String>;
    /// Passes each matching object to `visit`. After an error, some objects may have been visited.
    fn list(&self, query: Query<'_>, visit: &mut dyn FnMut(Value)) -> Result<(), String>;
    /// Reads the last log lines of a container's current or previous instance.
    fn logs(&self, namespace: &str, pod: &str, container: &str, previous: bool) -> Result<String, String>;
    /// Looks up `PLURAL.GROUP` in discovery.
    fn resolve(&self, name: &str) -> Result<Resource, String>;
}

/// A resource type from discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    pub kind: String,
    pub plural: String,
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
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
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
    pub kind: Kind<'a>,
    pub namespace: &'a str,
    pub labels: &'a str,
    pub fields: &'a str,
}

impl<'a> Query<'a> {
    pub(crate) fn labels(self, labels: &'a str) -> Self {
        Self { labels, ..self }
    }

    pub(crate) fn fields(self, fields: &'a str) -> Self {
        Self { fields, ..self }
    }
}

const fn v1(group: &'static str, kind: &'static str, plural: &'static str) -> Kind<'static> {
    Kind { group, version: "v1", kind, plural }
}

pub const CONFIG_MAP: Kind<'static> = v1("", "ConfigMap", "configmaps");
pub const DAEMON_SET: Kind<'static> = v1("apps", "DaemonSet", "daemonsets");
pub const DEPLOYMENT: Kind<'static> = v1("apps", "Deployment", "deployments");
pub const ENDPOINT_SLICE: Kind<'static> = v1("discovery.k8s.io", "EndpointSlice", "endpointslices");
pub const EVENT: Kind<'static> = v1("", "Event", "events");
pub const INGRESS_CLASS: Kind<'static> = v1("networking.k8s.io", "IngressClass", "ingressclasses");
pub const JOB: Kind<'static> = v1("batch", "Job", "jobs");
pub const LEASE: Kind<'static> = v1("coordination.k8s.io", "Lease", "leases");
pub const MUTATING_WEBHOOKS: Kind<'static> =
    v1("admissionregistration.k8s.io", "MutatingWebhookConfiguration", "mutatingwebhookconfigurations");
pub const NAMESPACE: Kind<'static> = v1("", "Namespace", "namespaces");
pub const NETWORK_POLICY: Kind<'static> = v1("networking.k8s.io", "NetworkPolicy", "networkpolicies");
pub const NODE: Kind<'static> = v1("", "Node", "nodes");
pub const PDB: Kind<'static> = v1("policy", "PodDisruptionBudget", "poddisruptionbudgets");
pub const POD: Kind<'static> = v1("", "Pod", "pods");
pub const PV: Kind<'static> = v1("", "PersistentVolume", "persistentvolumes");
pub const PVC: Kind<'static> = v1("", "PersistentVolumeClaim", "persistentvolumeclaims");
pub const REPLICA_SET: Kind<'static> = v1("apps", "ReplicaSet", "replicasets");
pub const SECRET: Kind<'static> = v1("", "Secret", "secrets");
pub const SERVICE: Kind<'static> = v1("", "Service", "services");
pub const STATEFUL_SET: Kind<'static> = v1("apps", "StatefulSet", "statefulsets");
pub const STORAGE_CLASS: Kind<'static> = v1("storage.k8s.io", "StorageClass", "storageclasses");
pub const VALIDATING_WEBHOOKS: Kind<'static> =
    v1("admissionregistration.k8s.io", "ValidatingWebhookConfiguration", "validatingwebhookconfigurations");

//! The resource table: one row per kind. Routing, discovery, OpenAPI, storage keys, printed tables and RBAC verbs
//! are all derived from it; adding a kind touches no handler and no router.

mod cell;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;

use crate::conversion::Conversion;
use crate::jsonpath::JsonPath;
use crate::names::NameRule;
use crate::status::GroupResource;
pub use cell::{Cell, EncodedCells};

/// A string in the resource table. It is static for built-in kinds, and owned for custom resources.
pub type Text = Cow<'static, str>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    Namespaced,
    Cluster,
}

/// How a subresource behaves; the handler is chosen by this, never by the kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Sub {
    /// The `status` subresource, with get, patch and update.
    Status,
    /// The `scale` subresource, which exposes `spec.replicas` as an `autoscaling/v1` Scale.
    Scale,
    Binding,
    Eviction,
    EphemeralContainers,
    Resize,
    Log,
    Exec,
    Attach,
    PortForward,
    Proxy,
    /// The `token` subresource of ServiceAccounts.
    Token,
    /// The `finalize` subresource of Namespaces.
    Finalize,
    /// The `approval` subresource of CertificateSigningRequests.
    Approval,
}

impl Sub {
    pub fn name(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Scale => "scale",
            Self::Binding => "binding",
            Self::Eviction => "eviction",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
            Self::Log => "log",
            Self::Exec => "exec",
            Self::Attach => "attach",
            Self::PortForward => "portforward",
            Self::Proxy => "proxy",
            Self::Token => "token",
            Self::Finalize => "finalize",
            Self::Approval => "approval",
        }
    }

    /// Returns the subresource's verbs as discovery lists them.
    pub fn verbs(self) -> &'static [&'static str] {
        match self {
            Self::Status | Self::Scale | Self::EphemeralContainers | Self::Resize | Self::Approval => {
                &["get", "patch", "update"]
            }
            Self::Binding | Self::Eviction | Self::Token => &["create"],
            Self::Finalize => &["update"],
            Self::Log => &["get"],
            Self::Exec | Self::Attach | Self::PortForward => &["create", "get"],
            Self::Proxy => &["create", "delete", "get", "patch", "update"],
        }
    }

    /// Returns the group, version and kind of the subresource's objects.
    pub fn kind(self, of: &Resource) -> (Text, Text, Text) {
        let own = || (of.group.clone(), of.version.clone(), of.kind.clone());
        let other = |g: &'static str, v: &'static str, k: &'static str| (g.into(), v.into(), k.into());
        match self {
            Self::Status | Self::EphemeralContainers | Self::Resize | Self::Log | Self::Finalize | Self::Approval => {
                own()
            }
            Self::Scale => other("autoscaling", "v1", "Scale"),
            Self::Binding => other("", "v1", "Binding"),
            Self::Eviction => other("policy", "v1", "Eviction"),
            Self::Token => other("authentication.k8s.io", "v1", "TokenRequest"),
            Self::Exec => other("", "v1", "PodExecOptions"),
            Self::Attach => other("", "v1", "PodAttachOptions"),
            Self::PortForward => other("", "v1", "PodPortForwardOptions"),
            Self::Proxy => (of.group.clone(), of.version.clone(), format!("{}ProxyOptions", of.kind).into()),
        }
    }
}

/// The verbs that a resource supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verbs {
    /// All verbs: create, delete, deletecollection, get, list, patch, update and watch.
    Stored,
    /// Only get and list, for objects that are computed on request.
    Read,
    /// A review: only `create`, nothing is stored (TokenReview, SubjectAccessReview, ...).
    Create,
}

impl Verbs {
    pub fn names(self) -> &'static [&'static str] {
        match self {
            Self::Stored => &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"],
            Self::Read => &["get", "list"],
            Self::Create => &["create"],
        }
    }
}

/// One column of a printed table.
#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    pub name: Text,
    /// OpenAPI type: `string`, `integer`, `date`, ...
    pub kind: Text,
    /// The OpenAPI format: `name` for the first column, and empty for most others.
    pub format: Text,
    pub description: Text,
    /// A column of priority 0 is always shown, and one of priority 1 only with `-o wide`.
    pub priority: i32,
}

/// Makes the cells of one object.
pub(crate) type CellMaker = fn(object: &Value) -> Vec<Cell>;

#[derive(Clone, Debug)]
pub enum CellSource {
    Builtin(CellMaker),
    /// The name, followed by one cell for each path.
    Paths(Vec<CellPath>),
}

/// Where a cell comes from, and the type of its column.
#[derive(Clone, Debug)]
pub struct CellPath {
    pub path: Option<JsonPath>,
    pub kind: Text,
}

/// Reads a selectable field such as `spec.nodeName`. An absent field is the empty string. Lists may have been removed
/// from the object, so it must not read them.
pub(crate) type FieldReader = fn(object: &Value) -> String;

#[derive(Clone, Debug)]
pub enum FieldGetter {
    Builtin(FieldReader),
    Path(JsonPath),
}

impl FieldGetter {
    pub fn read(&self, object: &Value) -> String {
        match self {
            Self::Builtin(read) => read(object),
            Self::Path(path) => path.first(object).map(as_text).unwrap_or_default(),
        }
    }
}

/// Formats a value: a string as it is, and anything else as JSON.
pub(crate) fn as_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// The printed form of a kind.
#[derive(Clone, Debug)]
pub struct Printer {
    pub columns: Vec<Column>,
    pub cells: CellSource,
}

/// A row of the resource table, which describes one kind in one version.
#[derive(Clone, Debug)]
pub struct Resource {
    pub group: Text,
    pub version: Text,
    pub kind: Text,
    pub plural: Text,
    pub singular: Text,
    pub short_names: Vec<Text>,
    pub categories: Vec<Text>,
    pub scope: Scope,
    pub name_rule: NameRule,
    pub verbs: Verbs,
    /// Whether all objects of a namespace can be deleted at once; namespaces cannot.
    pub delete_collection: bool,
    pub subresources: Vec<Sub>,
    /// The fields that field selectors can use, in addition to `metadata.name` and `metadata.namespace`.
    pub selectable: Vec<(Text, FieldGetter)>,
    pub printer: Option<Printer>,
    /// The warning that every request for this kind receives.
    pub deprecated: Option<Text>,
    /// Set if the objects are stored in another version.
    pub conversion: Option<Conversion>,
    /// Set for a kind that a CRD defines.
    pub custom: Option<Arc<CrdVersion>>,
}

/// The additional settings of one version of a CRD.
#[derive(Clone, Debug)]
pub struct CrdVersion {
    pub list_kind: Text,
    /// The OpenAPI v3 schema as it was written.
    pub schema: Option<Value>,
    pub scale: Option<ScalePaths>,
    /// The selectable fields that this version declares. [`Resource::selectable`] has those of all versions.
    pub selectable: Vec<Text>,
}

/// Where the `scale` of a custom resource reads and writes.
#[derive(Clone, Debug)]
pub struct ScalePaths {
    pub spec: JsonPath,
    pub status: JsonPath,
    pub selector: Option<JsonPath>,
}

impl Resource {
    /// Returns the `apiVersion`, such as `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_string() } else { format!("{}/{}", self.group, self.version) }
    }

    /// Sets an object's `apiVersion` and `kind` to those of this row.
    pub fn set_type(&self, object: &mut Value) {
        let root = crate::meta::as_object(object);
        root.insert("apiVersion".to_owned(), self.api_version().into());
        root.insert("kind".to_owned(), self.kind.clone().into_owned().into());
    }

    pub fn group_resource(&self) -> GroupResource<'_> {
        GroupResource { group: &self.group, resource: &self.plural }
    }

    pub fn namespaced(&self) -> bool {
        self.scope == Scope::Namespaced
    }

    pub fn has_subresource(&self, sub: Sub) -> bool {
        self.subresources.contains(&sub)
    }

    pub fn subresource(&self, name: &str) -> Option<Sub> {
        self.subresources.iter().copied().find(|sub| sub.name() == name)
    }

    /// The verbs as discovery lists them.
    pub fn verb_names(&self) -> Vec<&'static str> {
        let allowed = |verb: &&str| self.delete_collection || *verb != "deletecollection";
        self.verbs.names().iter().copied().filter(allowed).collect()
    }

    /// Returns the kind of a list, such as `DeploymentList`.
    pub fn list_kind(&self) -> String {
        self.custom.as_ref().map_or_else(|| format!("{}List", self.kind), |custom| custom.list_kind.to_string())
    }

    /// Whether a deletion answers with the object and not with a Status.
    pub fn returns_deleted_object(&self) -> bool {
        match &*self.group {
            "" => matches!(
                &*self.plural,
                "pods"
                    | "podtemplates"
                    | "persistentvolumes"
                    | "persistentvolumeclaims"
                    | "serviceaccounts"
                    | "resourcequotas"
                    | "services"
            ),
            "storage.k8s.io" => self.plural != "csistoragecapacities",
            group => group == "resource.k8s.io",
        }
    }

    /// Reads a selectable field; `None` when the kind cannot be selected by it.
    pub fn selectable_field_value(&self, object: &Value, field: &str) -> Option<String> {
        match field {
            "metadata.name" => Some(crate::meta::name(object).to_owned()),
            "metadata.namespace" => Some(crate::meta::namespace(object).to_owned()),
            _ => self.selectable.iter().find(|(name, _)| name == field).map(|(_, field)| field.read(object)),
        }
    }
}

/// The rows, found by (group, version, plural) and by (group, version, kind). Immutable: a kind that is added at run
/// time makes a new table.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// The resources, in the order in which discovery lists them.
    rows: Vec<Arc<Resource>>,
    by_plural: Vec<u32>,
    by_kind: Vec<u32>,
}

impl Table {
    pub fn new(rows: impl IntoIterator<Item = Resource>) -> Self {
        Self::from_shared(rows.into_iter().map(Arc::new).collect())
    }

    pub fn from_shared(rows: Vec<Arc<Resource>>) -> Self {
        let sorted = |key: fn(&Resource) -> Key<'_>| {
            let mut order: Vec<u32> = (0..u32::try_from(rows.len()).expect("fewer than 2^32 kinds")).collect();
            order.sort_by(|&a, &b| key(&rows[a as usize]).cmp(&key(&rows[b as usize])));
            order
        };
        Self { by_plural: sorted(plural_key), by_kind: sorted(kind_key), rows }
    }

    pub fn rows(&self) -> &[Arc<Resource>] {
        &self.rows
    }

    pub fn by_plural(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.find(&self.by_plural, plural_key, (group, version, plural))
    }

    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Resource>> {
        self.find(&self.by_kind, kind_key, (group, version, kind))
    }

    /// Returns every group and version, in row order. Discovery and OpenAPI have one document for each.
    pub fn group_versions(&self) -> Vec<(&str, &str)> {
        let mut seen = BTreeSet::new();
        self.rows.iter().map(|row| (&*row.group, &*row.version)).filter(|pair| seen.insert(*pair)).collect()
    }

    pub fn in_group_version<'a>(&'a self, group: &'a str, version: &'a str) -> impl Iterator<Item = &'a Arc<Resource>> {
        self.rows.iter().filter(move |row| row.group == group && row.version == version)
    }

    fn find(&self, order: &[u32], key: fn(&Resource) -> Key<'_>, wanted: Key<'_>) -> Option<&Arc<Resource>> {
        let at = order.binary_search_by(|&i| -> Ordering { key(&self.rows[i as usize]).cmp(&wanted) }).ok()?;
        Some(&self.rows[order[at] as usize])
    }
}

type Key<'a> = (&'a str, &'a str, &'a str);

fn plural_key(row: &Resource) -> Key<'_> {
    (&row.group, &row.version, &row.plural)
}

fn kind_key(row: &Resource) -> Key<'_> {
    (&row.group, &row.version, &row.kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_group_versions_are_listed_once_in_row_order() {
        let base = Resource { printer: None, ..Resource::clone(&Table::builtin().rows()[0]) };
        let row = |n: usize| Resource { version: format!("v{n}").into(), ..base.clone() };
        let table = Table::new((0..40_000).chain([7]).map(row));
        let found = table.group_versions();
        assert_eq!((found.len(), found[2].1), (40_000, "v2"));
    }
}

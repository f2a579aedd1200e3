//! The served kinds. Each has a row of the resource table, a strategy and a storage path.

pub mod converter;
mod custom_strategy;
mod default_strategy;
pub mod documents;
pub(crate) mod packed_document;
pub mod packed_schema;
mod reset_fields;

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, OnceLock, Weak};

use api::conversion::Conversion;
use api::table::{Resource, Table, Verbs};
use bytes::Bytes;
use features::Features;
use registry::Erased;
use schema::{Custom, Node, Schemas};
use serde_json::Value;

use self::converter::Converter;
use self::custom_strategy::CustomStrategy;
use self::default_strategy::DefaultStrategy;
use self::documents::{CustomDocuments, Documents};
use self::packed_schema::PackedSchema;
use self::reset_fields::ResetFields;
use crate::object;
use crate::object_schema::ObjectSchema;

pub struct Kind {
    pub row: Arc<Resource>,
    pub strategy: Strategy,
    /// Relative to the store's prefix, as upstream lays it out: `pods`, `services/specs`, `minions`.
    pub storage_path: String,
    pub resets: ResetFields,
    /// The schema of the kind's protobuf message, if it has one.
    pub message: Option<Node>,
    /// The storage version, if it is another one, and how objects are converted from it.
    pub stored_as: Option<(Arc<Kind>, VersionConversion)>,
    pub custom: Option<Arc<Custom>>,
    /// The conversion webhook, which all versions of a kind share.
    pub converter: Option<Arc<Converter>>,
    /// The version and gates that its strategy follows. Custom resources have the default.
    pub features: Features,
    /// All versions of the kind, if it has several.
    siblings: OnceLock<Vec<Weak<Kind>>>,
    /// The OpenAPI data of a custom resource.
    documents: CustomDocuments,
}

/// The defaulting and validation rules of a kind.
pub enum Strategy {
    Builtin(&'static dyn Erased),
    Custom(CustomStrategy),
}

impl Deref for Strategy {
    type Target = dyn Erased;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Builtin(rules) => *rules,
            Self::Custom(rules) => rules,
        }
    }
}

impl Kind {
    /// Links the versions of one kind to each other, unless they are linked already.
    pub fn link_versions(versions: &[Arc<Kind>]) {
        let all: Vec<Weak<Kind>> = versions.iter().map(Arc::downgrade).collect();
        versions.iter().for_each(|kind| drop(kind.siblings.set(all.clone())));
    }

    /// Returns the given version of this kind, if it has several.
    pub fn in_api_version(&self, api_version: &str) -> Option<Arc<Kind>> {
        self.siblings.get()?.iter().filter_map(Weak::upgrade).find(|kind| kind.row.api_version() == api_version)
    }
}

/// How objects are converted to and from the storage version.
pub enum VersionConversion {
    Builtin(Conversion),
    /// Only `apiVersion` differs.
    Renamed,
    /// The conversion webhook converts the object before any other code sees it.
    Webhook,
}

impl Kind {
    fn converted(row: &Arc<Resource>, stored_as: &Arc<Kind>, conversion: Conversion) -> Self {
        let features = stored_as.features;
        let stored_as = (stored_as.clone(), VersionConversion::Builtin(conversion));
        Self { storage_path: stored_as.0.storage_path.clone(), stored_as: Some(stored_as), ..Self::new(row, features) }
    }

    fn new(row: &Arc<Resource>, features: Features) -> Self {
        let strategy =
            registry::strategy_for(features, &row.group, &row.version, &row.kind).unwrap_or(&DefaultStrategy);
        let strategy = Strategy::Builtin(strategy);
        let storage_path = storage_path(&row.group, &row.plural);
        let schemas = Schemas::builtin();
        let node = schemas.kind(&row.group, &row.version, &row.kind);
        let message = node.filter(|node| protobuf::has_message(node)).cloned();
        Self {
            row: row.clone(),
            strategy,
            storage_path,
            resets: ResetFields::of(row),
            message,
            stored_as: None,
            custom: None,
            converter: None,
            features,
            siblings: OnceLock::new(),
            documents: CustomDocuments::default(),
        }
    }

    /// Creates one version of a custom resource. `stored_as` is the storage version, if that is another one.
    pub fn custom(
        row: Resource,
        custom: Arc<Custom>,
        stored_as: Option<Arc<Kind>>,
        converter: Option<Arc<Converter>>,
    ) -> Self {
        let conversion = || if converter.is_some() { VersionConversion::Webhook } else { VersionConversion::Renamed };
        Self {
            storage_path: format!("{}/{}", row.group, row.plural),
            resets: ResetFields::of(&row),
            strategy: Strategy::Custom(CustomStrategy::new(&row, custom.clone())),
            row: Arc::new(row),
            message: None,
            stored_as: stored_as.map(|stored_as| (stored_as, conversion())),
            custom: Some(custom),
            converter,
            features: Features::DEFAULT,
            siblings: OnceLock::new(),
            documents: CustomDocuments::default(),
        }
    }

    /// Makes OpenAPI describe a custom resource by this schema, so that its row need not hold one.
    #[must_use]
    pub fn with_schema(self, schema: PackedSchema) -> Self {
        Self { documents: CustomDocuments::new(schema), ..self }
    }

    /// Returns the schema with which request bodies are decoded.
    pub fn object_schema(&self) -> ObjectSchema<'_> {
        match &self.custom {
            Some(custom) => ObjectSchema::custom(&self.row, custom),
            None => ObjectSchema::builtin(&self.row),
        }
    }

    /// Applies the current CRD to a stored object, and returns it if that changes it. An object that only the webhook
    /// can convert stays in its version.
    pub fn apply_current_schema(&self, stored: &Value) -> Option<Value> {
        let custom = self.custom.as_ref()?;
        let same_version = stored["apiVersion"] == *self.row.api_version();
        if same_version && stored["kind"] == *self.row.kind && custom.is_pruned_and_defaulted(stored) {
            return None;
        }
        let own = stored["apiVersion"].as_str().filter(|_| !same_version);
        let own = own.and_then(|own| self.in_api_version(own)?.custom.clone());
        if !same_version && self.converter.is_some() {
            return own.map(|own| own.prune_and_default(stored)).filter(|object| object != stored);
        }
        let mut object = own.as_ref().unwrap_or(custom).prune_and_default(stored);
        if own.is_some() {
            custom.prune(&mut object);
        }
        self.row.set_type(&mut object);
        (object != *stored).then_some(object)
    }

    /// The key of an object relative to the storage path.
    pub fn key(&self, namespace: &str, name: &str) -> String {
        if self.row.namespaced() { format!("{namespace}/{name}") } else { name.to_owned() }
    }

    /// Returns whether the server stops serving while an object of this kind is unreadable. These kinds configure the
    /// whole cluster, and only administrators write them.
    pub fn is_critical(&self) -> bool {
        let is_of_nodes =
            matches!(&*self.row.plural, "nodes" | "csinodes" | "resourceslices" | "certificatesigningrequests");
        self.custom.is_none() && !self.row.namespaced() && !is_of_nodes
    }

    pub fn unreadable_error(&self, key: &str) -> api::ApiError {
        let resource = self.row.group_resource();
        api::ApiError::internal(format!(
            "{resource} {key:?} is stored and cannot be read; see the API server log for the cause"
        ))
    }

    /// Returns whether the kind's CRD is being deleted.
    pub fn is_terminating(&self) -> bool {
        matches!(&self.strategy, Strategy::Custom(rules) if rules.is_terminating())
    }

    pub fn storage_kind(&self) -> &Kind {
        self.stored_as.as_ref().map_or(self, |(stored_as, _)| stored_as)
    }

    /// Returns the storage version if writes are validated in it. Custom resources are validated in the version of the
    /// request.
    pub fn validation_kind(&self) -> Option<&Kind> {
        self.stored_as.as_ref().filter(|_| self.custom.is_none()).map(|(stored_as, _)| &**stored_as)
    }

    /// Returns whether objects are stored in another version, and converted without a webhook.
    pub fn converts_locally(&self) -> bool {
        self.stored_as.as_ref().is_some_and(|(_, conversion)| !matches!(conversion, VersionConversion::Webhook))
    }

    /// Converts a stored object to the version of this kind.
    pub fn served(&self, stored: Value) -> Value {
        match &self.stored_as {
            Some((_, VersionConversion::Builtin(conversion))) => (conversion.from_storage)(stored),
            Some((_, VersionConversion::Renamed)) => {
                let mut object = stored;
                if let Some(custom) = &self.custom {
                    custom.prune(&mut object);
                }
                self.row.set_type(&mut object);
                object
            }
            Some((_, VersionConversion::Webhook)) | None => stored,
        }
    }

    pub fn to_storage(&self, served: Value) -> Value {
        match &self.stored_as {
            Some((_, VersionConversion::Builtin(conversion))) => (conversion.to_storage)(served),
            Some((stored_as, VersionConversion::Renamed)) => {
                let mut object = served;
                stored_as.row.set_type(&mut object);
                object
            }
            Some((_, VersionConversion::Webhook)) | None => served,
        }
    }

    /// Like [`Self::served`], for an encoded object.
    pub fn served_bytes(&self, stored: &Bytes) -> Bytes {
        if !self.converts_locally() {
            return stored.clone();
        }
        let value: Value = serde_json::from_slice(stored).unwrap_or_default();
        object::encode_served(&self.served(value))
    }

    pub fn is(&self, group: &str, plural: &str) -> bool {
        self.row.group == group && self.row.plural == plural
    }
}

/// Returns upstream's storage path, with its historical irregularities, so that tools written for upstream can read the
/// store.
fn storage_path(group: &str, plural: &str) -> String {
    match (group, plural) {
        ("", "nodes") => "minions".to_owned(),
        ("", "services") => "services/specs".to_owned(),
        ("", "endpoints") => "services/endpoints".to_owned(),
        ("", "replicationcontrollers") => "controllers".to_owned(),
        ("networking.k8s.io", "ingresses") => "ingress".to_owned(),
        ("apiextensions.k8s.io" | "apiregistration.k8s.io", _) => format!("{group}/{plural}"),
        _ => plural.to_owned(),
    }
}

/// An immutable set of all kinds. Adding or removing a kind makes a new catalog.
pub struct Catalog {
    pub table: Table,
    pub documents: Documents,
    /// The server's emulated version and feature gates.
    pub features: Features,
    by_plural: HashMap<String, Vec<Arc<Kind>>>,
    /// The versions of each kind that has several, by storage path.
    versions: HashMap<String, Vec<Arc<Kind>>>,
    /// The built-in kinds that are stored but not served.
    disabled: Vec<Arc<Kind>>,
}

impl Catalog {
    /// Returns the catalog of the kinds that are served by default.
    pub fn builtin() -> Self {
        Self::new(Table::builtin(), Features::DEFAULT)
    }

    /// Returns the catalog of the kinds that `features` serve without `--runtime-config`.
    pub fn for_features(features: Features) -> Self {
        Self::new(
            Table::new(api::resources::all_in(features.version()).into_iter().chain(api::resources::gated(features))),
            features,
        )
    }

    /// Returns the catalog of built-in kinds, with the rules that `features` select.
    pub fn new(table: Table, features: Features) -> Self {
        let (converted, own): (Vec<_>, Vec<_>) = table.rows().iter().partition(|row| row.conversion.is_some());
        let mut kinds: Vec<_> = own.into_iter().map(|row| Arc::new(Kind::new(row, features))).collect();
        for (row, conversion) in converted.into_iter().filter_map(|row| Some((row, row.conversion?))) {
            let (group, version, plural) = conversion.storage;
            let stored_as = kinds.iter().find(|kind| kind.is(group, plural) && kind.row.version == version);
            kinds.push(Arc::new(Kind::converted(row, stored_as.expect("it is in the table"), conversion)));
        }
        Self {
            table,
            documents: Documents::new(features.version()),
            features,
            by_plural: by_plural(&kinds),
            versions: versions(kinds.into_iter()),
            disabled: Vec::new(),
        }
    }

    /// Stops serving the kinds that `is_disabled` selects. They stay among the [stored](Self::stored_kinds) kinds.
    #[must_use]
    pub fn without_disabled(mut self, is_disabled: impl Fn(&Resource) -> bool) -> Self {
        for kinds in self.by_plural.values_mut() {
            self.disabled.extend(kinds.extract_if(.., |kind| is_disabled(&kind.row)));
        }
        self.table = Table::from_shared(self.table.rows().iter().filter(|row| !is_disabled(row)).cloned().collect());
        self
    }

    /// Returns the stored kinds that are served in no version.
    pub fn unserved_kinds(&self) -> impl Iterator<Item = &Arc<Kind>> {
        let is_served = |kind: &Kind| self.table.rows().iter().any(|row| kind.is(&row.group, &row.plural));
        self.disabled.iter().filter(move |kind| kind.stored_as.is_none() && !is_served(kind))
    }

    pub fn with<'a>(&self, custom_kinds: &[Arc<Kind>], unserved: impl IntoIterator<Item = &'a Arc<Kind>>) -> Self {
        let rows = self.table.rows().iter().chain(custom_kinds.iter().map(|kind| &kind.row));
        let kinds: Vec<_> = self.by_plural.values().flatten().chain(custom_kinds).cloned().collect();
        let by_plural = by_plural(&kinds);
        let table = Table::from_shared(rows.cloned().collect());
        let versions = versions(kinds.into_iter().chain(unserved.into_iter().cloned()).chain(self.disabled.clone()));
        let disabled = self.disabled.clone();
        Self {
            table,
            documents: self.documents.with_custom_kinds(custom_kinds),
            features: self.features,
            by_plural,
            versions,
            disabled,
        }
    }

    /// Every version of a kind, served or not, when there are several.
    pub fn versions(&self, kind: &Kind) -> &[Arc<Kind>] {
        self.versions.get(&kind.storage_path).map_or(&[], Vec::as_slice)
    }

    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Kind>> {
        self.by_plural.get(plural)?.iter().find(|kind| kind.row.group == group && kind.row.version == version)
    }

    /// Finds a kind by the `apiVersion` and `kind` of its objects.
    pub fn by_type(&self, api_version: &str, kind: &str) -> Option<&Arc<Kind>> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        self.find(group, version, &self.table.by_kind(group, version, kind)?.plural)
    }

    /// Returns every stored kind, in its storage version.
    pub fn stored_kinds(&self) -> impl Iterator<Item = Arc<Kind>> + '_ {
        self.by_plural
            .values()
            .flatten()
            .chain(&self.disabled)
            .filter(|k| k.row.verbs == Verbs::Stored && k.stored_as.is_none())
            .cloned()
    }
}

fn by_plural(kinds: &[Arc<Kind>]) -> HashMap<String, Vec<Arc<Kind>>> {
    let mut found: HashMap<String, Vec<Arc<Kind>>> = HashMap::new();
    kinds.iter().for_each(|kind| found.entry(kind.row.plural.to_string()).or_default().push(kind.clone()));
    found
}

fn versions(kinds: impl Iterator<Item = Arc<Kind>>) -> HashMap<String, Vec<Arc<Kind>>> {
    let mut found: HashMap<String, Vec<Arc<Kind>>> = HashMap::new();
    for kind in kinds {
        found.entry(kind.storage_path.clone()).or_default().push(kind);
    }
    found.retain(|_, versions| versions.len() > 1);
    for versions in found.values_mut() {
        versions.sort_by(|a, b| (&a.row.group, &a.row.version).cmp(&(&b.row.group, &b.row.version)));
        Kind::link_versions(versions);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_where_upstream_keeps_them() {
        let catalog = Catalog::builtin();
        let check = |group: &str, version: &str, plural: &str, expected: &str| {
            let kind = catalog.find(group, version, plural).expect("a built-in kind");
            assert_eq!(format!("{}/{}", kind.storage_path, kind.key("ns", "x")), expected);
        };
        check("", "v1", "pods", "pods/ns/x");
        check("", "v1", "nodes", "minions/x");
        check("", "v1", "services", "services/specs/ns/x");
        check("apps", "v1", "deployments", "deployments/ns/x");
        check("coordination.k8s.io", "v1", "leases", "leases/ns/x");
    }

    #[test]
    fn no_two_kinds_share_a_place() {
        let catalog = Catalog::builtin();
        let mut paths: Vec<_> = catalog.stored_kinds().map(|k| k.storage_path.clone()).collect();
        let all = paths.len();
        paths.sort();
        paths.dedup();
        assert_eq!(paths.len(), all);
    }
}

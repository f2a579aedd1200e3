//! The objects that a list or watch selects: a namespace, label and field selectors. Evaluated on the cached index
//! alone.

use api::ApiError;
use api::selector::{FieldSelector, Selector};
use api::table::Resource;
use apiserver_model::http::query::Query;

use super::Entry;
use super::entry::index::Index;
use super::watch_notifier::Topic;

/// The combined text length up to which selectors are considered cheap. Longer ones can be arbitrarily slow.
const MAX_CHEAP_SELECTOR_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub struct Selection {
    /// Empty for all namespaces, or for a cluster-scoped kind.
    pub namespace: String,
    labels: Selector,
    fields: Vec<Field>,
    pub(super) is_long: bool,
}

/// One term of a field selector, resolved against the resource's row.
#[derive(Clone, Debug, PartialEq)]
struct Field {
    source: Source,
    value: String,
    negated: bool,
}

/// A value that a field selector can test. The most selective come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// Namespace and name together.
    Key,
    Name,
    Selectable(usize),
    Namespace,
}

impl Source {
    pub fn read(self, entry: &Entry) -> &str {
        match self {
            Self::Key => &entry.key,
            Self::Name => entry.name(),
            Self::Selectable(i) => entry.fields.get(i).map_or("", |f| f),
            Self::Namespace => entry.namespace(),
        }
    }
}

impl Default for Selection {
    fn default() -> Self {
        Self { namespace: String::new(), labels: Selector::everything(), fields: Vec::new(), is_long: false }
    }
}

impl Selection {
    /// Selects all objects in a namespace.
    pub fn in_namespace(namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), ..Self::default() }
    }

    pub fn parse(row: &Resource, namespace: &str, query: &Query) -> Result<Self, ApiError> {
        let labels = query.get("labelSelector").unwrap_or_default();
        let fields = query.get("fieldSelector").unwrap_or_default();
        let is_long = labels.len() + fields.len() > MAX_CHEAP_SELECTOR_BYTES;
        let labels = Selector::parse(labels).map_err(|e| ApiError::bad_request(e.to_string()))?;
        let fields = FieldSelector::parse(fields).map_err(|e| ApiError::bad_request(e.to_string()))?;
        fields.check_for(row).map_err(|e| ApiError::bad_request(e.to_string()))?;
        let fields = fields.terms().iter().filter_map(|term| {
            let source = source(row, &term.field)?;
            Some(Field { source, value: term.value.clone(), negated: term.negated })
        });
        Ok(Self { namespace: namespace.to_owned(), labels, fields: fields.collect(), is_long })
    }

    /// Selects the single object that the path of a watch names. A field selector on the name must agree with it.
    pub fn with_object_name(mut self, name: &str) -> Result<Self, ApiError> {
        let named = Field { source: Source::Name, value: name.to_owned(), negated: false };
        if !self.fields.is_empty() && !self.fields.contains(&named) {
            return Err(ApiError::bad_request("fieldSelector metadata.name doesn't match requested name"));
        }
        self.fields.push(named);
        Ok(self)
    }

    pub fn selects_content(&self) -> bool {
        self.fields.iter().any(|field| matches!(field.source, Source::Selectable(_)))
    }

    /// Returns the part of the selection that holds in every API version, which omits kind-specific fields.
    #[must_use]
    pub fn without_versioned_fields(&self) -> Self {
        let fields = self.fields.iter().filter(|field| !matches!(field.source, Source::Selectable(_)));
        Self { fields: fields.cloned().collect(), ..self.clone() }
    }

    /// Returns whether there are no label or field selectors.
    pub fn has_no_selectors(&self) -> bool {
        self.labels.is_everything() && self.fields.is_empty()
    }

    /// Returns whether the object with this key could be selected.
    pub fn may_select(&self, key: &str) -> bool {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let allows = |field: &Field| match field.source {
            Source::Name => (field.value == name) != field.negated,
            Source::Namespace => (field.value == namespace) != field.negated,
            Source::Key | Source::Selectable(_) => true,
        };
        key.starts_with(&self.key_prefix()) && self.fields.iter().all(allows)
    }

    pub fn key_prefix(&self) -> String {
        if self.namespace.is_empty() { String::new() } else { format!("{}/", self.namespace) }
    }

    pub(super) fn required_value(&self, source: Source) -> Option<&str> {
        self.fields.iter().find(|field| field.source == source && !field.negated).map(|field| &*field.value)
    }

    /// Returns the key, if the selection names one object in a namespace.
    pub(super) fn only_key(&self) -> Option<String> {
        self.required_value(Source::Name).filter(|_| !self.namespace.is_empty()).map(|name| self.key_prefix() + name)
    }

    /// Returns the key and value of a label that every selected object has.
    pub(super) fn required_label(&self) -> Option<(&str, &str)> {
        use api::selector::Operator::{DoubleEquals, Equals, In};
        self.labels.requirements().iter().find_map(|it| match (&it.operator, &it.values[..]) {
            (Equals | DoubleEquals | In, [value]) => Some((it.key.as_str(), value.as_str())),
            _ => None,
        })
    }

    /// Returns a field value that all selected objects have.
    pub(super) fn watch_topic(&self) -> Topic {
        if let Some(value) = self.only_key() {
            return Topic { source: Some(Source::Key), value };
        }
        let fields = self.fields.iter().filter(|field| !field.negated).map(|field| (field.source, &field.value));
        let namespace = (!self.namespace.is_empty()).then_some((Source::Namespace, &self.namespace));
        let narrowest = fields.chain(namespace).min();
        narrowest.map(|(source, value)| Topic { source: Some(source), value: value.clone() }).unwrap_or_default()
    }

    /// Like [`Self::matches`], for a compressed object.
    pub(super) fn matches_index(&self, key: &str, index: &Index) -> bool {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let read = |source| match source {
            Source::Key => key,
            Source::Name => name,
            Source::Selectable(field) => index.field(field),
            Source::Namespace => namespace,
        };
        (self.namespace.is_empty() || namespace == self.namespace)
            && self.fields.iter().all(|field| (read(field.source) == field.value) != field.negated)
            && (self.labels.is_everything() || self.labels.matches_by(|key| index.label(key)))
    }

    pub fn matches(&self, entry: &Entry) -> bool {
        (self.namespace.is_empty() || entry.namespace() == self.namespace)
            && self.fields.iter().all(|field| field.matches(entry))
            && (self.labels.is_everything() || self.labels.matches_by(|key| entry.label(key)))
    }
}

impl Field {
    fn matches(&self, entry: &Entry) -> bool {
        (self.source.read(entry) == self.value) != self.negated
    }
}

pub(super) fn source(row: &Resource, field: &str) -> Option<Source> {
    match field {
        "metadata.name" => Some(Source::Name),
        "metadata.namespace" => Some(Source::Namespace),
        _ => row.selectable.iter().position(|(name, _)| name == field).map(Source::Selectable),
    }
}

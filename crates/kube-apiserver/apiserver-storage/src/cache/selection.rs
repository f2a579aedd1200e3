//! What a list or watch takes: a namespace, label and field selectors, answered from the cached index alone.

use api::ApiError;
use api::selector::{FieldSelector, Selector};
use api::table::Resource;
use apiserver_model::http::query::Query;

use super::Entry;
use super::entry::index::Index;
use super::watch_notifier::Topic;

/// Of both selectors together, as text. Longer ones may take any time to apply.
const SHORT_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub struct Selection {
    /// Empty: all of them, or a kind without.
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

/// What of an object a field selector can ask for; what fewer objects have in common comes first.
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
    /// Everything in a namespace.
    pub fn within(namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), ..Self::default() }
    }

    pub fn parse(row: &Resource, namespace: &str, query: &Query) -> Result<Self, ApiError> {
        let labels = query.get("labelSelector").unwrap_or_default();
        let fields = query.get("fieldSelector").unwrap_or_default();
        let is_long = labels.len() + fields.len() > SHORT_BYTES;
        let labels = Selector::parse(labels).map_err(|e| ApiError::bad_request(e.to_string()))?;
        let fields = FieldSelector::parse(fields).map_err(|e| ApiError::bad_request(e.to_string()))?;
        fields.check_for(row).map_err(|e| ApiError::bad_request(e.to_string()))?;
        let fields = fields.terms().iter().filter_map(|term| {
            let source = source(row, &term.field)?;
            Some(Field { source, value: term.value.clone(), negated: term.negated })
        });
        Ok(Self { namespace: namespace.to_owned(), labels, fields: fields.collect(), is_long })
    }

    /// A single object, as the path of a watch names it. A field selector beside that must ask for the same.
    pub fn named(mut self, name: &str) -> Result<Self, ApiError> {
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

    /// What of it holds in every version of an object: all but what it asks of the object's content.
    #[must_use]
    pub fn of_any_version(&self) -> Self {
        let fields = self.fields.iter().filter(|field| !matches!(field.source, Source::Selectable(_)));
        Self { fields: fields.cloned().collect(), ..self.clone() }
    }

    /// Nothing but a namespace.
    pub fn is_plain(&self) -> bool {
        self.labels.is_everything() && self.fields.is_empty()
    }

    /// As far as the key of an object tells.
    pub fn may_take(&self, key: &str) -> bool {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let allows = |field: &Field| match field.source {
            Source::Name => (field.value == name) != field.negated,
            Source::Namespace => (field.value == namespace) != field.negated,
            Source::Key | Source::Selectable(_) => true,
        };
        key.starts_with(&self.key_prefix()) && self.fields.iter().all(allows)
    }

    /// Where the keys of the namespace begin.
    pub fn key_prefix(&self) -> String {
        if self.namespace.is_empty() { String::new() } else { format!("{}/", self.namespace) }
    }

    pub(super) fn demands(&self, source: Source) -> Option<&str> {
        self.fields.iter().find(|field| field.source == source && !field.negated).map(|field| &*field.value)
    }

    /// If it names one object of a namespace.
    pub(super) fn only_key(&self) -> Option<String> {
        self.demands(Source::Name).filter(|_| !self.namespace.is_empty()).map(|name| self.key_prefix() + name)
    }

    /// Returns the key and value of a label that every selected object has.
    pub(super) fn required_label(&self) -> Option<(&str, &str)> {
        use api::selector::Operator::{DoubleEquals, Equals, In};
        self.labels.requirements().iter().find_map(|it| match (&it.operator, &it.values[..]) {
            (Equals | DoubleEquals | In, [value]) => Some((it.key.as_str(), value.as_str())),
            _ => None,
        })
    }

    /// Something that all of its objects have.
    pub(super) fn topic(&self) -> Topic {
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

//! `metadata.managedFields`: the fields that each manager owns, with the operation, subresource and time.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Map, Value};

use super::set::FieldSet;

/// The limit of `Update` entries. Beyond it, the oldest are merged under one manager name.
const MAX_UPDATERS: usize = 10;
const ANCIENT: &str = "ancient-changes";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Apply,
    Update,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// The fields that one manager owns through one operation and subresource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub manager: String,
    pub operation: Operation,
    pub api_version: String,
    pub subresource: String,
    /// The time in RFC 3339, in whole seconds and UTC, so that comparing the strings compares the times.
    pub time: Option<String>,
    pub fields: FieldSet,
}

impl Entry {
    /// Returns whether two entries have the same manager, operation and subresource. The API version counts only for
    /// updates.
    pub(crate) fn is_same_manager(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }

    fn identity(&self) -> (&str, Operation, &str, &str) {
        let version = if self.operation == Operation::Apply { "" } else { self.api_version.as_str() };
        (&self.manager, self.operation, &self.subresource, version)
    }

    fn decode(entry: &Value, at: usize) -> Result<Self, ManagedError> {
        let text = |field: &str| entry.get(field).and_then(Value::as_str).unwrap_or_default();
        let operation = match text("operation") {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return Err(ManagedError("operation must be `Apply` or `Update`".to_owned())),
        };
        if text("apiVersion").is_empty() {
            return Err(ManagedError("apiVersion must not be empty".to_owned()));
        }
        match text("fieldsType") {
            "FieldsV1" => {}
            "" => return Err(ManagedError(format!("missing fieldsType in managed fields entry {at}"))),
            other => return Err(ManagedError(format!("invalid fieldsType {other:?} in managed fields entry {at}"))),
        }
        let fields = match entry.get("fieldsV1") {
            None | Some(Value::Null) => FieldSet::default(),
            Some(fields) => FieldSet::decode(fields)
                .ok_or_else(|| ManagedError(format!("error decoding set in managed fields entry {at}")))?,
        };
        Ok(Self {
            manager: text("manager").to_owned(),
            operation,
            api_version: text("apiVersion").to_owned(),
            subresource: text("subresource").to_owned(),
            time: entry.get("time").and_then(Value::as_str).map(str::to_owned),
            fields,
        })
    }

    fn encode(self) -> Value {
        let mut entry = Map::new();
        if !self.manager.is_empty() {
            entry.insert("manager".to_owned(), self.manager.into());
        }
        entry.insert("operation".to_owned(), self.operation.name().into());
        entry.insert("apiVersion".to_owned(), self.api_version.into());
        if let Some(time) = self.time {
            entry.insert("time".to_owned(), time.into());
        }
        entry.insert("fieldsType".to_owned(), "FieldsV1".into());
        entry.insert("fieldsV1".to_owned(), self.fields.encode());
        if !self.subresource.is_empty() {
            entry.insert("subresource".to_owned(), self.subresource.into());
        }
        Value::Object(entry)
    }
}

/// Formats the manager as conflict errors do: `"kubectl" using apps/v1`.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.manager)?;
        if !self.subresource.is_empty() {
            write!(f, " with subresource {:?}", self.subresource)?;
        }
        if self.operation == Operation::Update {
            write!(f, " using {}", self.api_version)?;
        }
        Ok(())
    }
}

/// Why a list of managed fields cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ManagedError(String);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagedFields(pub Vec<Entry>);

impl ManagedFields {
    /// Reads the entries of an object. The list is empty if it has no `managedFields`.
    pub fn of(object: &Value) -> Result<Self, ManagedError> {
        match object["metadata"].get("managedFields") {
            Some(Value::Array(entries)) => entries
                .iter()
                .enumerate()
                .map(|(at, entry)| Entry::decode(entry, at))
                .collect::<Result<_, _>>()
                .map(Self),
            _ => Ok(Self::default()),
        }
    }

    /// Removes duplicate managers that a client sent, and keeps the last entry of each.
    pub fn distinct(mut self) -> Self {
        self.0.reverse();
        self.0.sort_by(|a, b| a.identity().cmp(&b.identity()));
        self.0.dedup_by(|a, b| a.is_same_manager(b));
        self
    }

    /// Sets the object's `metadata.managedFields` to these entries.
    pub fn write(mut self, object: &mut Value) {
        let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
        if self.0.is_empty() {
            metadata.remove("managedFields");
            return;
        }
        self.0.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        metadata.insert("managedFields".to_owned(), self.0.into_iter().map(Entry::encode).collect());
    }

    pub(super) fn find(&mut self, like: &Entry) -> Option<&mut Entry> {
        self.0.iter_mut().find(|entry| entry.is_same_manager(like))
    }

    pub fn drop_empty(&mut self) {
        self.0.retain(|entry| !entry.fields.is_empty());
    }

    /// Merges the oldest `Update` entries until at most [`MAX_UPDATERS`] remain.
    pub(super) fn merge_oldest_updates(&mut self) {
        let updaters = self.0.iter().filter(|entry| entry.operation == Operation::Update).count();
        let mut excess = updaters.saturating_sub(MAX_UPDATERS);
        if excess == 0 {
            return;
        }
        self.0.sort_by(|a, b| (a.manager != ANCIENT, sort_key(a)).cmp(&(b.manager != ANCIENT, sort_key(b))));
        let mut oldest: BTreeMap<String, Entry> = BTreeMap::new();
        for entry in std::mem::take(&mut self.0) {
            if excess == 0 || entry.operation == Operation::Apply {
                self.0.push(entry);
            } else if let Some(bucket) = oldest.get_mut(&entry.api_version) {
                bucket.fields.add(&entry.fields);
                (bucket.manager, bucket.subresource, bucket.time) = (ANCIENT.to_owned(), String::new(), entry.time);
                excess -= 1;
            } else {
                oldest.insert(entry.api_version.clone(), entry);
            }
        }
        self.0.extend(oldest.into_values());
    }
}

/// Sorts `Apply` entries first, then older entries, then by manager name.
fn sort_key(entry: &Entry) -> (Operation, &str, &str, &str, &str) {
    let time = entry.time.as_deref().unwrap_or_default();
    (entry.operation, time, &entry.manager, &entry.api_version, &entry.subresource)
}

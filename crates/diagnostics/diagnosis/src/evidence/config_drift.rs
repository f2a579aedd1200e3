//! Compares a ConfigMap or Secret with the one that a container started with.

use crate::cluster::object::Object as _;
use crate::cluster::source::{Kind, Source};
use jiff::Timestamp;
use serde_json::Value;

/// When the data was last written. `managedFields` records no time for the removal of a key.
pub fn last_write(object: &Value) -> Option<Timestamp> {
    let has_data = |write: &&Value| write.has("/fieldsV1/f:data") || write.has("/fieldsV1/f:stringData");
    let writes = object.items("/metadata/managedFields").filter(has_data);
    writes.filter_map(|write| write.time("/time")).max().max(object.created())
}

/// The object as it was at `time`, if the history has it. A Secret has its keys, but not its values.
pub fn object_at_time(source: &dyn Source, kind: Kind<'_>, object: &Value, time: Timestamp) -> Option<Value> {
    let versions = source.object_history(kind, object.namespace(), object.name()).ok()?;
    let written = |version: &Value| version.time("/time").or_else(|| last_write(&version["object"]));
    let version = versions.iter().rfind(|version| written(version).is_some_and(|written| written <= time))?;
    (version["operation"] != "Deleted").then(|| version["object"].clone())
}

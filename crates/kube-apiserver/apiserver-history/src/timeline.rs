//! Turns the records of one object into its list of versions.

use api::meta;
use apiserver_model::catalog::Kind;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::segment::{Record, Role};
use crate::{content, field_manager, redaction};

/// Appends the versions to `out` as comma-separated JSON objects. `records` must be sorted by revision and role.
///
/// Each version is encoded at once, because decoded objects take many times their encoded size.
pub fn write_versions(out: &mut Vec<u8>, kind: &Kind, records: &[Record<'_>], current: Option<Value>) {
    let mut timeline = Timeline { out, kind, last: None };
    for change in records.chunk_by(|a, b| a.revision == b.revision) {
        let state = |role| {
            let record = change.iter().find(|record| record.role == role)?;
            serde_json::from_slice::<Value>(&[&record.body[..], b"}"].concat()).ok()
        };
        let time = Timestamp::from_second(change[0].time).ok().map(meta::format_time);
        match (state(Role::BeforeUpdate), state(Role::AfterUpdate), state(Role::BeforeDeletion)) {
            (Some(before), Some(after), _) => {
                let manager = field_manager::of_update(&before, &after).into();
                timeline.observe(before);
                timeline.add("Updated", after, time.into(), manager);
            }
            (_, _, Some(mut last)) => {
                timeline.observe(last.clone());
                meta::set_resource_version(&mut last, change[0].revision);
                timeline.add("Deleted", last, time.into(), Value::Null);
            }
            (Some(state), ..) | (_, Some(state), _) => timeline.observe(state),
            (None, None, None) => {}
        }
    }
    if let Some(mut current) = current {
        if redaction::applies_to(kind) {
            redaction::redact(&mut current);
        }
        timeline.observe(current);
    }
}

struct Timeline<'a> {
    out: &'a mut Vec<u8>,
    kind: &'a Kind,
    /// The last version written.
    last: Option<Value>,
}

impl Timeline<'_> {
    /// Returns the previous content of the object with this UID.
    fn previous(&self, uid: &str) -> Option<&Value> {
        self.last.as_ref().filter(|last| last["uid"] == uid).map(|last| &last["object"])
    }

    /// Adds a version for an object state that was seen, although the change that led to it may have no record.
    fn observe(&mut self, object: Value) {
        if self.previous(meta::uid(&object)).is_some() {
            return self.add("Unrecorded", object, Value::Null, Value::Null);
        }
        let entry = field_manager::latest_entry(&object).unwrap_or(&Value::Null);
        let time = entry.get("time").unwrap_or(&object["metadata"]["creationTimestamp"]).clone();
        let manager = field_manager::last_writer(&object).into();
        self.add("Earliest", object, time, manager);
    }

    /// Adds a version, unless it repeats the previous one.
    fn add(&mut self, operation: &str, object: Value, time: Value, manager: Value) {
        let (uid, revision) = (meta::uid(&object).to_owned(), meta::resource_version(&object).to_owned());
        let mut object = self.kind.served(object);
        content::strip_untracked(&mut object, content::omits_status(self.kind.storage_kind()));
        if let Some(previous) = self.previous(&uid) {
            if redaction::applies_to(self.kind) {
                redaction::inherit_placeholders(&mut object, previous);
            }
            if object == *previous && operation != "Deleted" {
                return;
            }
        }
        let mut version =
            json!({"operation": operation, "uid": uid, "resourceVersion": revision, "time": time, "manager": manager});
        version["object"] = object;
        if self.last.is_some() {
            self.out.push(b',');
        }
        self.out.extend_from_slice(version.to_string().as_bytes());
        self.last = Some(version);
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;

    use super::*;

    #[test]
    fn a_gap_is_not_attributed_to_the_next_update() {
        let record = |(revision, role, data): (u64, Role, u8)| {
            let body = format!(r#"{{"metadata":{{"uid":"u"}},"data":{data}"#).into();
            Record { name: "a", revision, time: 0, role, body }
        };
        let (before, after) = (Role::BeforeUpdate, Role::AfterUpdate);
        let records = [(1, after, 1), (2, before, 1), (2, after, 2), (2, after, 2), (4, before, 3), (4, after, 4)];
        let (catalog, mut out) = (Catalog::builtin(), b"[".to_vec());
        let current = json!({"metadata": {"uid": "recreated"}, "data": 4});
        write_versions(
            &mut out,
            catalog.find("", "v1", "configmaps").expect("built in"),
            &records.map(record),
            Some(current),
        );
        out.push(b']');
        let versions: Vec<Value> = serde_json::from_slice(&out).expect("JSON");
        let found: Value = versions.iter().map(|v| json!([v["operation"], v["object"]["data"]])).collect();
        assert_eq!(found, json!([["Earliest", 1], ["Updated", 2], ["Unrecorded", 3], ["Updated", 4], ["Earliest", 4]]));
    }
}

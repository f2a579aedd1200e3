//! Turns the records of one change into an entry of the timeline.

use std::collections::BTreeMap;

use api::meta;
use apiserver_model::catalog::Kind;
use bytes::Bytes;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::field_diff::FieldDiff;
use crate::author::{self, Author};
use crate::segment::{Record, Role};
use crate::{content, field_manager, redaction};

const COMPONENT_MANAGERS: [&str; 4] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet"];

/// The records of one change, which may come from several segments.
pub struct StoredChange<'a> {
    kind: &'a Kind,
    namespace: &'a str,
    name: String,
    revision: u64,
    time: i64,
    author: Option<Author>,
    before: Option<Bytes>,
    after: Option<Bytes>,
    deleted: Option<Bytes>,
    /// Whether the change is a deletion. This is set even if the object's body was not kept.
    is_deletion: bool,
}

/// Returns the entries of `changes`, which must be newest first, with their revisions.
///
/// A controller finishes a deletion that waits for dependents, a finalizer or a grace period. If that write is hidden,
/// the deletion gets an entry of the user who requested it. Such entries are out of order.
pub fn timeline_entries<'a>(
    changes: impl Iterator<Item = &'a StoredChange<'a>>,
    shows_controllers: bool,
) -> impl Iterator<Item = (u64, Value)> {
    let mut hidden_deletions = BTreeMap::new();
    changes.flat_map(move |change| {
        let object = (change.kind.storage_path.as_str(), change.namespace, change.name.as_str());
        let entry = change.entry(shows_controllers);
        let completion = match &entry {
            None if change.is_deletion => {
                hidden_deletions.insert(object, change);
                None
            }
            Some(entry) if entry["operation"] != "Updated" => {
                hidden_deletions.remove(&object).and_then(|deletion| deletion.deletion_entry_for(entry))
            }
            _ => None,
        };
        completion.into_iter().chain(entry.map(|entry| (change.revision, entry)))
    })
}

impl<'a> StoredChange<'a> {
    /// Creates the change that `record` belongs to, without adding the record.
    pub fn new(kind: &'a Kind, namespace: &'a str, record: &Record<'_>) -> Self {
        let (name, revision, time) = (record.name.to_owned(), record.revision, record.time);
        let (author, before, after, deleted) = (None, None, None, None);
        Self { kind, namespace, name, revision, time, author, before, after, deleted, is_deletion: false }
    }

    /// Adds a record to the change, but discards its body.
    pub fn add_without_body(&mut self, record: &Record<'_>) {
        self.is_deletion |= record.role == Role::BeforeDeletion;
    }

    pub fn add(&mut self, record: Record<'_>) {
        match record.role {
            Role::BeforeUpdate => self.before = Some(record.body),
            Role::AfterUpdate => self.after = Some(record.body),
            Role::BeforeDeletion => self.deleted = Some(record.body),
            Role::Author => self.author = serde_json::from_slice(&record.body).ok(),
        }
    }

    pub fn is_by_component(&self) -> bool {
        self.author.as_ref().is_some_and(|author| author::is_component(&author.user))
    }

    /// Returns the entry of this deletion, if `request` started it.
    fn deletion_entry_for(&self, request: &Value) -> Option<(u64, Value)> {
        let mut entry = (request["operation"] == "Terminating").then(|| request.clone())?;
        entry["operation"] = "Deleted".into();
        entry["time"] = meta::format_time(Timestamp::from_second(self.time).ok()?).into();
        entry["resourceVersion"] = self.revision.to_string().into();
        Some((self.revision, entry))
    }

    /// Returns `None` if the change is hidden, lacks a record, or changed no tracked field.
    fn entry(&self, shows_controllers: bool) -> Option<Value> {
        let decode = |body: &Bytes| serde_json::from_slice::<Value>(&[&body[..], b"}"].concat()).ok();
        let (operation, before, object) = match (&self.before, &self.after, &self.deleted) {
            (Some(before), Some(after), _) => {
                let (before, after) = (decode(before)?, decode(after)?);
                let starts_deletion = meta::is_deleting(&after) && !meta::is_deleting(&before);
                if starts_deletion { ("Terminating", None, after) } else { ("Updated", Some(before), after) }
            }
            (_, _, Some(last)) => ("Deleted", None, decode(last)?),
            _ => ("Created", None, json!({"metadata": {"uid": self.author.as_ref()?.created.as_ref()?}})),
        };
        let user = self.author.as_ref().map(|author| author.user.as_str());
        let manager = before.as_ref().and_then(|before| field_manager::of_update(before, &object)).map(str::to_owned);
        let is_controller = is_controller_write(user, manager.as_deref(), &object);
        if is_controller && !shows_controllers {
            return None;
        }
        let uid = meta::uid(&object).to_owned();
        let diff =
            before.map(|before| FieldDiff::new(&self.tracked(before), &self.tracked(object))).unwrap_or_default();
        if operation == "Updated" && diff.fields.is_empty() {
            return None;
        }
        Some(json!({
            "time": meta::format_time(Timestamp::from_second(self.time).ok()?),
            "resourceVersion": self.revision.to_string(),
            "operation": operation,
            "apiVersion": self.kind.row.api_version(),
            "kind": &*self.kind.row.kind,
            "resource": &*self.kind.row.plural,
            "namespace": self.namespace,
            "name": self.name,
            "uid": uid,
            "user": user,
            "manager": manager,
            "controller": is_controller,
            "redacted": redaction::applies_to(self.kind),
            "fields": diff.fields,
            "omittedFields": diff.omitted,
        }))
    }

    fn tracked(&self, object: Value) -> Value {
        let mut object = self.kind.served(object);
        content::strip_untracked(&mut object, content::omits_status(self.kind.storage_kind()));
        object
    }
}

/// Clients can choose any field manager name, so `manager` is considered only if the user is unknown.
fn is_controller_write(user: Option<&str>, manager: Option<&str>, object: &Value) -> bool {
    let is_owned = meta::controller(object).is_some();
    let last_manager = || field_manager::last_writer(object);
    match (user, manager) {
        (Some(user), _) => author::is_component(user) || (is_owned && user.starts_with("system:serviceaccount:")),
        (None, Some(manager)) => COMPONENT_MANAGERS.contains(&manager),
        (None, None) => is_owned || last_manager() == Some("kube-apiserver"),
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;

    use super::*;

    #[test]
    fn a_deletion_that_a_controller_finishes_is_shown_if_its_request_is() {
        const COLLECTOR: &str = "system:serviceaccount:kube-system:generic-garbage-collector";
        let catalog = Catalog::builtin();
        let kind = catalog.find("", "v1", "configmaps").expect("built in");
        let (live, marked) = (r#"{"metadata":{}"#, r#"{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}"#);
        let edited = format!(r#"{marked},"data":{{"k":"v"}}"#);
        let request = [(Role::BeforeUpdate, live), (Role::AfterUpdate, marked)];
        let edit = [(Role::BeforeUpdate, marked), (Role::AfterUpdate, edited.as_str())];
        let removal = [(Role::BeforeDeletion, marked)];
        let writes = [
            ("a", "ann", &request[..]),
            ("stuck", "ann", &request),
            ("a", "bob", &edit),
            ("a", COLLECTOR, &removal),
            ("a", COLLECTOR, &request),
            ("a", COLLECTOR, &removal),
            ("dependent", COLLECTOR, &removal),
        ];
        let changes = Vec::from_iter((1..).zip(writes).map(|(revision, (name, user, states))| {
            let record = |role, body: &str| Record { name, revision, time: 0, role, body: body.to_owned().into() };
            let author = record(Role::Author, &json!({"user": user}).to_string());
            let mut change = StoredChange::new(kind, "n", &author);
            change.add(author);
            for &(role, body) in states {
                change.add_without_body(&record(role, body));
                change.add(record(role, body));
            }
            change
        }));
        let line = |(_, it): (u64, Value)| json!([it["resourceVersion"], it["operation"], it["name"], it["user"]]);
        let expected = json!([
            ["3", "Updated", "a", "bob"],
            ["2", "Terminating", "stuck", "ann"],
            ["4", "Deleted", "a", "ann"],
            ["1", "Terminating", "a", "ann"],
        ]);
        assert_eq!(Value::from_iter(timeline_entries(changes.iter().rev(), false).map(line)), expected);
        assert_eq!(timeline_entries(changes.iter().rev(), true).count(), changes.len());
    }

    #[test]
    fn people_and_pipelines_are_not_controllers() {
        for (user, manager, is_owned, expected) in [
            (Some("ann"), Some("kube-controller-manager"), true, false),
            (Some("system:serviceaccount:ci:deploy-controller"), None, false, false),
            (Some("system:serviceaccount:kube-system:admin"), None, false, false),
            (Some("system:serviceaccount:db:operator"), None, true, true),
            (Some("system:serviceaccount:kube-system:generic-garbage-collector"), None, false, true),
            (Some("system:node:a"), None, false, true),
            (None, Some("kubectl-edit"), true, false),
            (None, Some("kubelet"), false, true),
            (None, None, true, true),
            (None, None, false, false),
        ] {
            let object = json!({"metadata": {"ownerReferences": [{"controller": is_owned}]}});
            assert_eq!(is_controller_write(user, manager, &object), expected, "{user:?} {manager:?}");
        }
    }
}

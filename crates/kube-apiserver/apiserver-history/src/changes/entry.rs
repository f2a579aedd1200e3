//! Turns the records of one change into an entry of the timeline.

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
}

impl<'a> StoredChange<'a> {
    /// Creates the change that `record` belongs to, without adding the record.
    pub fn new(kind: &'a Kind, namespace: &'a str, record: &Record<'_>) -> Self {
        let (name, revision, time) = (record.name.to_owned(), record.revision, record.time);
        Self { kind, namespace, name, revision, time, author: None, before: None, after: None, deleted: None }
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

    /// Returns `None` if the change is hidden, lacks a record, or changed no tracked field.
    pub fn entry(&self, shows_controllers: bool) -> Option<Value> {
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
        content::strip(&mut object, content::omits_status(self.kind.kept_as()));
        object
    }
}

/// Clients choose their field manager, so it counts only if the user is unknown.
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
    use super::*;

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

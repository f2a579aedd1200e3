//! An index from users and groups to their RBAC rules. It follows the watch cache object by object, so the cost of a
//! change does not grow with the number of roles and bindings.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_model::user::User;
use apiserver_storage::cache::{Cache, Entry};
use k8s_openapi::api::rbac::v1::{PolicyRule, RoleRef, Subject};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Add-ons such as metrics-server create this ClusterRole, and so did release 0.1.0.
const METRICS_READER: &str = "system:aggregated-metrics-reader";
const BUILT_IN_METRICS_READER: &str = "coxswain:aggregated-metrics-reader";

/// The resources that the index is built from.
pub(super) const RESOURCES: [&str; 4] = ["roles", "clusterroles", "rolebindings", "clusterrolebindings"];

/// The index, and the caches of [`RESOURCES`].
pub(super) struct Rbac {
    caches: Vec<Arc<Cache>>,
    index: RwLock<Index>,
}

impl Rbac {
    pub fn new(caches: Vec<Arc<Cache>>) -> Self {
        Self { caches, index: RwLock::default() }
    }

    /// Returns the index, after applying the changes that the caches have seen.
    pub fn index(&self) -> RwLockReadGuard<'_, Index> {
        let index = self.index.read();
        if self.caches.iter().map(|cache| cache.revision()).eq(index.revisions) {
            return index;
        }
        drop(index);
        let mut index = self.index.write();
        if !index.catch_up(&self.caches) {
            // Each revision is read before the objects, so that a change in between is applied again later.
            *index = Index { revisions: std::array::from_fn(|at| self.caches[at].revision()), ..Index::default() };
            for (resource, cache) in RESOURCES.iter().zip(&self.caches) {
                cache.all().iter().for_each(|entry| index.set(resource, &entry.key, Some(entry)));
            }
        }
        RwLockWriteGuard::downgrade(index)
    }
}

/// The rules of a Role or a ClusterRole.
#[derive(Deserialize)]
struct Role {
    rules: Option<Vec<PolicyRule>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Binding {
    subjects: Option<Vec<Subject>>,
    role_ref: RoleRef,
}

/// A binding, as the index lists it under each of its subjects.
#[derive(Debug)]
pub struct Grant {
    binding: Binding,
    name: Box<str>,
    namespace: Box<str>,
}

impl Grant {
    /// Describes the grant, as in `ClusterRoleBinding "x" of ClusterRole "y" to User "z"`.
    pub fn reason(&self, user: &User) -> String {
        let (kind, name) = match &*self.namespace {
            "" => ("ClusterRoleBinding", self.name.to_string()),
            namespace => ("RoleBinding", format!("{}/{namespace}", self.name)),
        };
        let role = &self.binding.role_ref;
        let to = self.binding.subjects.iter().flatten().find_map(|subject| self.describe_subject(subject, user));
        format!("{kind} {name:?} of {} {:?} to {}", role.kind, role.name, to.unwrap_or_default())
    }

    /// Formats the subject, if it matches the user.
    fn describe_subject(&self, subject: &Subject, user: &User) -> Option<String> {
        let Subject { kind, name, .. } = subject;
        if kind == "ServiceAccount" {
            let namespace = self.namespace_of(subject);
            let account = user.name.strip_prefix("system:serviceaccount:")?.split_once(':')?;
            return (account == (namespace, name.as_str())).then(|| format!("{kind} \"{name}/{namespace}\""));
        }
        let is_meant = if kind == "Group" { user.in_group(name) } else { *name == user.name };
        is_meant.then(|| format!("{kind} {name:?}"))
    }

    fn namespace_of<'a>(&'a self, account: &'a Subject) -> &'a str {
        account.namespace.as_deref().filter(|n| !n.is_empty()).unwrap_or(&self.namespace)
    }

    pub fn missing(&self) -> String {
        let role = &self.binding.role_ref;
        format!("{}.rbac.authorization.k8s.io {:?} not found", role.kind.to_lowercase(), role.name)
    }
}

/// The roles and bindings of one namespace, or the cluster-scoped ones.
#[derive(Debug, Default)]
struct Scope {
    roles: HashMap<Box<str>, Arc<Vec<PolicyRule>>>,
    bindings: HashMap<Box<str>, Arc<Grant>>,
    users: HashMap<String, Vec<Arc<Grant>>>,
    groups: HashMap<String, Vec<Arc<Grant>>>,
}

#[derive(Debug, Default)]
pub struct Index {
    /// The revisions of [`RESOURCES`] that have been applied.
    revisions: [u64; 4],
    cluster: Scope,
    namespaced: HashMap<Box<str>, Scope>,
}

impl Index {
    /// Applies the changes since the last call. Returns false if a cache no longer has all of them.
    fn catch_up(&mut self, caches: &[Arc<Cache>]) -> bool {
        for (at, cache) in caches.iter().enumerate() {
            let (applied, revision) = (self.revisions[at], cache.revision());
            if applied == revision {
                continue;
            }
            let Some(changed) = cache.changed_since(applied).filter(|_| applied < revision) else { return false };
            changed.iter().for_each(|entry| self.set(RESOURCES[at], &entry.key, cache.get(&entry.key).as_deref()));
            self.revisions[at] = revision;
        }
        true
    }

    /// Replaces or removes the object with this key.
    fn set(&mut self, resource: &str, key: &str, entry: Option<&Entry>) {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let scope = match (resource.starts_with("cluster"), namespace) {
            (true, _) => &mut self.cluster,
            (false, "") => return,
            (false, _) => self.namespaced.entry(namespace.into()).or_default(),
        };
        if resource.ends_with("bindings") {
            let grant = |binding| Grant { binding, name: name.into(), namespace: namespace.into() };
            scope.set_binding(name, entry.and_then(decode).map(grant));
        } else if let Some(Role { rules }) = entry.and_then(decode) {
            scope.roles.insert(name.into(), rules.unwrap_or_default().into());
        } else {
            scope.roles.remove(name);
        }
        if scope.roles.is_empty() && scope.bindings.is_empty() {
            self.namespaced.remove(namespace);
        }
    }

    /// Returns the rules of a role. While `system:aggregated-metrics-reader` is absent, the built-in role stands in.
    pub fn role(&self, kind: &str, namespace: &str, name: &str) -> Option<&Arc<Vec<PolicyRule>>> {
        let scope = if kind == "ClusterRole" { &self.cluster } else { self.namespaced.get(namespace)? };
        let has_fallback = kind == "ClusterRole" && name == METRICS_READER;
        let fallback = || scope.roles.get(BUILT_IN_METRICS_READER).filter(|_| has_fallback);
        scope.roles.get(name).or_else(fallback)
    }

    /// Returns the rules that a binding grants, or `None` if the role that it names does not exist.
    pub fn rules(&self, grant: &Grant) -> Option<&Arc<Vec<PolicyRule>>> {
        self.role(&grant.binding.role_ref.kind, &grant.namespace, &grant.binding.role_ref.name)
    }

    /// Returns the user's grants, cluster-wide and in `namespace`.
    pub(crate) fn grants<'a>(&'a self, user: &'a User, namespace: &str) -> impl Iterator<Item = &'a Arc<Grant>> {
        let within = self.namespaced.get(namespace);
        std::iter::once(&self.cluster).chain(within).flat_map(move |scope| scope.grants_of(user))
    }
}

impl Scope {
    fn set_binding(&mut self, name: &str, grant: Option<Grant>) {
        if let Some(old) = self.bindings.remove(name) {
            self.change_subjects(&old, |grants| grants.retain(|other| !Arc::ptr_eq(other, &old)));
        }
        if let Some(new) = grant.map(Arc::new) {
            self.change_subjects(&new, |grants| grants.push(new.clone()));
            self.bindings.insert(name.into(), new);
        }
    }

    /// Changes the list of grants of each subject of a binding.
    fn change_subjects(&mut self, grant: &Grant, change: impl Fn(&mut Vec<Arc<Grant>>)) {
        for subject in grant.binding.subjects.iter().flatten() {
            let (map, name) = match subject.kind.as_str() {
                "User" => (&mut self.users, subject.name.clone()),
                "Group" => (&mut self.groups, subject.name.clone()),
                "ServiceAccount" => {
                    let namespace = grant.namespace_of(subject);
                    (&mut self.users, format!("system:serviceaccount:{namespace}:{}", subject.name))
                }
                _ => continue,
            };
            let mut grants = map.remove(&name).unwrap_or_default();
            change(&mut grants);
            if !grants.is_empty() {
                map.insert(name, grants);
            }
        }
    }

    fn grants_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Arc<Grant>> {
        let own = self.users.get(&user.name).into_iter().flatten();
        own.chain(user.groups.iter().filter_map(|g| self.groups.get(g)).flatten())
    }
}

fn decode<T: DeserializeOwned>(entry: &Entry) -> Option<T> {
    let log = |error: &serde_json::Error| {
        tracing::error!(key = %entry.key, %error, "failed to decode RBAC object; it grants no permissions");
    };
    entry.typed().inspect_err(log).ok()
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::object::{self, EventType};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_changed_or_deleted_binding_leaves_nothing_behind() {
        let catalog = Catalog::builtin();
        let kind = catalog.find("rbac.authorization.k8s.io", "v1", "rolebindings").expect("built in");
        let mut index = Index::default();
        let mut bind = |key: &str, users: Option<&[&str]>| {
            let entry = users.map(|users| {
                let subjects = Vec::from_iter(users.iter().map(|name| json!({"kind": "User", "name": name})));
                let stored = object::encode(&json!({"metadata": {}, "subjects": subjects, "roleRef": {}}));
                Entry::decode(kind, EventType::Added, key, &stored, 1).expect("JSON").0
            });
            index.set("rolebindings", key, entry.as_ref());
            let grants = |name: &str| index.grants(&User { name: name.into(), ..User::default() }, "n").count();
            (["ann", "bob"].map(grants), index.namespaced.get("n").map(|scope| scope.users.len()))
        };
        assert_eq!(bind("n/one", Some(&["ann", "ann", "bob"])), ([2, 1], Some(2)));
        assert_eq!(bind("n/two", Some(&["ann"])), ([3, 1], Some(2)));
        assert_eq!(bind("other/one", Some(&["bob"])), ([3, 1], Some(2)));
        assert_eq!(bind("n/one", Some(&["bob"])), ([1, 1], Some(2)));
        assert_eq!(bind("n/two", None), ([0, 1], Some(1)));
        assert_eq!(bind("n/one", None), ([0, 0], None));
    }

    #[test]
    fn a_reason_names_the_subject_that_is_bound() {
        let subjects = ["User", "ServiceAccount", "Group"].map(|kind| Subject {
            kind: kind.into(),
            name: "x".into(),
            ..Subject::default()
        });
        let binding = Binding { subjects: Some(subjects.into()), role_ref: RoleRef::default() };
        let grant = Grant { binding, name: "b".into(), namespace: "n".into() };
        for (name, end) in
            [("x", r#"User "x""#), ("system:serviceaccount:n:x", r#"ServiceAccount "x/n""#), ("y", r#"Group "x""#)]
        {
            let reason = grant.reason(&User { name: name.into(), groups: vec!["x".into()], ..User::default() });
            assert!(reason.ends_with(end), "{reason}");
        }
    }
}

//! An index from users and groups to their RBAC rules. When an RBAC object changes, only its namespace is rebuilt, and
//! unchanged objects are not decoded again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use apiserver_model::user::User;
use apiserver_storage::cache::{Cache, Entry};
use k8s_openapi::api::rbac::v1::{PolicyRule, RoleRef, Subject};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Add-ons such as metrics-server create this ClusterRole, and so did release 0.1.0.
const METRICS_READER: &str = "system:aggregated-metrics-reader";
const BUILT_IN_METRICS_READER: &str = "coxswain:aggregated-metrics-reader";

pub(crate) struct RbacCaches {
    pub roles: Arc<Cache>,
    pub cluster_roles: Arc<Cache>,
    pub role_bindings: Arc<Cache>,
    pub cluster_role_bindings: Arc<Cache>,
}

impl RbacCaches {
    pub fn versions(&self) -> [u64; 4] {
        [&self.roles, &self.cluster_roles, &self.role_bindings, &self.cluster_role_bindings].map(|c| c.revision())
    }
}

/// By name: a decoded object and the revision it was decoded at.
type DecodedByName<T> = HashMap<Box<str>, (u64, Arc<T>)>;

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
    roles: DecodedByName<Vec<PolicyRule>>,
    bindings: DecodedByName<Grant>,
    users: HashMap<String, Vec<Arc<Grant>>>,
    groups: HashMap<String, Vec<Arc<Grant>>>,
}

#[derive(Clone, Debug, Default)]
pub struct Index {
    pub versions: [u64; 4],
    cluster: Arc<Scope>,
    namespaced: HashMap<Arc<str>, Arc<Scope>>,
}

impl Index {
    /// Returns the index of the current objects. The caller must have read `versions` before this call.
    pub(crate) fn rebuild(&self, sources: &RbacCaches, versions: [u64; 4]) -> Self {
        let (mut next, [roles, cluster_roles, bindings, cluster_bindings]) =
            (Self { versions, ..self.clone() }, self.versions);
        if [cluster_roles, cluster_bindings] != [versions[1], versions[3]] {
            next.cluster =
                self.cluster.rebuilt(&sources.cluster_roles.all(), &sources.cluster_role_bindings.all()).into();
        }
        for namespace in self
            .changed_namespaces(&sources.roles, roles)
            .union(&self.changed_namespaces(&sources.role_bindings, bindings))
        {
            let [roles, bindings] = [&sources.roles, &sources.role_bindings].map(|cache| cache.in_namespace(namespace));
            let old = next.namespaced.remove(namespace).unwrap_or_default();
            if !(namespace.is_empty() || roles.is_empty() && bindings.is_empty()) {
                next.namespaced.insert(namespace.clone(), old.rebuilt(&roles, &bindings).into());
            }
        }
        next
    }

    /// The namespaces in which something may have changed since a revision.
    fn changed_namespaces(&self, cache: &Cache, since: u64) -> BTreeSet<Arc<str>> {
        let namespaces = |entries: Vec<Arc<Entry>>| entries.into_iter().map(|entry| entry.namespace().into());
        match cache.changed_since(since) {
            Some(changed) => namespaces(changed).collect(),
            None => namespaces(cache.all()).chain(self.namespaced.keys().cloned()).collect(),
        }
    }

    /// Returns the rules of a role. While `system:aggregated-metrics-reader` is absent, the built-in role stands in.
    pub fn role(&self, kind: &str, namespace: &str, name: &str) -> Option<&Arc<Vec<PolicyRule>>> {
        let scope = if kind == "ClusterRole" { &self.cluster } else { self.namespaced.get(namespace)? };
        let has_fallback = kind == "ClusterRole" && name == METRICS_READER;
        let fallback = || scope.roles.get(BUILT_IN_METRICS_READER).filter(|_| has_fallback);
        scope.roles.get(name).or_else(fallback).map(|(_, rules)| rules)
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
    fn rebuilt(&self, roles: &[Arc<Entry>], bindings: &[Arc<Entry>]) -> Self {
        let grant =
            |entry: &Entry, binding| Grant { binding, name: entry.name().into(), namespace: entry.namespace().into() };
        let (mut next, bindings) = (Self::default(), decode(bindings, &self.bindings, grant));
        bindings.values().for_each(|(_, grant)| next.add(grant));
        Self { roles: decode(roles, &self.roles, |_, role: Role| role.rules.unwrap_or_default()), bindings, ..next }
    }

    fn add(&mut self, grant: &Arc<Grant>) {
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
            map.entry(name).or_default().push(grant.clone());
        }
    }

    fn grants_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Arc<Grant>> {
        let own = self.users.get(&user.name).into_iter().flatten();
        own.chain(user.groups.iter().filter_map(|g| self.groups.get(g)).flatten())
    }
}

fn decode<T: DeserializeOwned, U>(
    entries: &[Arc<Entry>],
    known: &DecodedByName<U>,
    convert: impl Fn(&Entry, T) -> U,
) -> DecodedByName<U> {
    let one = |entry: &Arc<Entry>| {
        if let Some((revision, decoded)) = known.get(entry.name()).filter(|(r, _)| *r == entry.revision) {
            return Some((entry.name().into(), (*revision, decoded.clone())));
        }
        match entry.typed::<T>() {
            Ok(typed) => Some((entry.name().into(), (entry.revision, Arc::new(convert(entry, typed))))),
            Err(error) => {
                tracing::error!(key = %entry.key, %error, "failed to decode RBAC object; it grants no permissions");
                None
            }
        }
    };
    entries.iter().filter_map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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

//! Reconciles the built-in roles and bindings at startup, and fills aggregated roles once. It adds what is missing and
//! never removes what an administrator added. A role with autoupdate set to `false` is left alone.

use api::{ApiError, meta};
use apiserver_auth::authz::bootstrap::{self, AUTOUPDATE};
use apiserver_auth::authz::rules;
use apiserver_model::object::push;
use apiserver_model::options::Deletion;
use apiserver_request::request::Writer;
use apiserver_storage::objects;
use futures::future::{BoxFuture, FutureExt as _};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule};
use serde::Serialize;
use serde_json::{Value, json};

use crate::write::update::{self, Target};
use crate::write::{WriteContext, create, delete, loopback};

const GROUP: &str = "rbac.authorization.k8s.io";
/// Set on the `cluster-admin` binding after the bindings without autoupdate have been created.
const INITIALIZED: &str = "coxswain.io/initial-bindings-created";

pub fn bootstrap(api: &dyn WriteContext) -> BoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let policy = bootstrap::policy(api.builtin().features);
        ensure_all(api, "clusterroles", &policy.cluster_roles).await?;
        ensure_cluster_bindings(api, &policy.cluster_role_bindings).await?;
        ensure_all(api, "roles", &policy.roles).await?;
        ensure_all(api, "rolebindings", &policy.role_bindings).await?;
        api.caches().wait_until_fresh().await?;
        aggregate_all(api).await;
        api.caches().wait_until_fresh().await?;
        Ok(())
    })
}

/// Creates bindings without autoupdate only once: deleting `kubeadm:cluster-admins` is how `admin.conf` is revoked.
async fn ensure_cluster_bindings(api: &dyn WriteContext, all: &[ClusterRoleBinding]) -> Result<(), ApiError> {
    let (plural, marked) = ("clusterrolebindings", "cluster-admin");
    let (initial, mut others): (Vec<_>, Vec<_>) = all.iter().map(|binding| json!(binding)).partition(is_opted_out);
    let current = objects::current(api, api.kind(GROUP, "v1", plural), "", marked).await?;
    if current.is_none_or(|it| meta::annotation(&it.value, INITIALIZED).is_none() && !is_opted_out(&it.value)) {
        ensure_all(api, plural, &initial).await?;
    }
    for binding in others.iter_mut().filter(|binding| meta::name(binding) == marked) {
        binding["metadata"]["annotations"][INITIALIZED] = "true".into();
    }
    // A missing `system:public-info-viewer` inherits from `system:discovery`, which an admin may have restricted.
    let (kind, viewer) = (api.kind(GROUP, "v1", plural), "system:public-info-viewer");
    if let Some(binding) = others.iter_mut().find(|binding| meta::name(binding) == viewer)
        && objects::current(api, kind, "", viewer).await?.is_none()
        && let Some(discovery) = objects::current(api, kind, "", "system:discovery").await?
    {
        let mut copy = binding.clone();
        copy["subjects"] = discovery.value["subjects"].clone();
        for field in ["labels", "annotations"] {
            copy["metadata"][field] =
                json!(discovery.value["metadata"][field].as_object().cloned().unwrap_or_default());
        }
        *binding = reconciled(&copy, binding);
    }
    ensure_all(api, plural, &others).await
}

async fn ensure_all<T: Serialize + Sync>(api: &dyn WriteContext, plural: &str, wanted: &[T]) -> Result<(), ApiError> {
    loopback::in_batches(wanted.iter().map(|object| ensure(api, plural, object).boxed()).collect()).await
}

async fn ensure(api: &dyn WriteContext, plural: &str, wanted: &impl Serialize) -> Result<(), ApiError> {
    let kind = api.kind(GROUP, "v1", plural);
    let wanted = serde_json::to_value(wanted).map_err(ApiError::internal)?;
    let (namespace, name) = (meta::namespace(&wanted).to_owned(), meta::name(&wanted).to_owned());
    let writer = Writer::loopback();
    let mut current = objects::current(api, kind, &namespace, &name).await?;
    if current.as_ref().is_some_and(|old| is_opted_out(&old.value) || is_opted_out(&wanted)) {
        return Ok(());
    }
    // The built-in subjects, which may include all users, must not get a different role. `roleRef` is immutable, so the
    // binding is recreated.
    if let Some(old) = current.take_if(|old| old.value["roleRef"] != wanted["roleRef"]) {
        let only = Deletion { uid: Some(meta::uid(&old.value).to_owned()), ..Deletion::default() };
        if let Err(error) = delete::one(api, kind, &writer, &namespace, &name, &only).await {
            tracing::warn!(name, %error, "failed to delete default RBAC binding in order to restore its roleRef");
        }
    }
    if current.is_none() {
        return match create::new_object(api, kind, &writer, wanted).await {
            Err(error) if error.reason() != "AlreadyExists" => Err(error),
            _ => Ok(()),
        };
    }
    let target = Target::new(kind, &namespace, &name);
    update::update(api, &writer, &target, &|old| Ok(reconciled(old, &wanted))).await.map(drop)
}

fn is_opted_out(object: &Value) -> bool {
    meta::annotation(object, AUTOUPDATE) == Some("false")
}

/// Returns the existing object, extended by everything in the built-in one.
fn reconciled(old: &Value, wanted: &Value) -> Value {
    let mut new = old.clone();
    if is_opted_out(old) {
        return new;
    }
    for field in ["labels", "annotations"] {
        let members = wanted["metadata"][field].as_object().into_iter().flatten();
        for (key, value) in members {
            if new["metadata"][field].get(key).is_none() {
                new["metadata"][field][key] = value.clone();
            }
        }
    }
    restore_aggregation(&mut new, wanted);
    // The rules of an aggregated role belong to the aggregation controller.
    if wanted["aggregationRule"].is_null() && !wanted["rules"].is_null() {
        let missing = missing_rules(&new["rules"], &wanted["rules"]);
        append(&mut new["rules"], missing);
    }
    let subjects = wanted["subjects"].as_array().cloned().unwrap_or_default();
    let same = |a: &Value, b: &Value| ["kind", "name", "namespace"].iter().all(|f| a[f] == b[f]);
    let have = new["subjects"].as_array().cloned().unwrap_or_default();
    let missing = subjects.into_iter().filter(|s| !have.iter().any(|h| same(h, s))).collect();
    append(&mut new["subjects"], missing);
    new
}

/// Adds the missing built-in selectors. A built-in role with its own rules loses any aggregation rule, which would
/// overwrite them.
fn restore_aggregation(role: &mut Value, wanted: &Value) {
    if let Some(selectors) = wanted["aggregationRule"]["clusterRoleSelectors"].as_array() {
        let have = &mut role["aggregationRule"]["clusterRoleSelectors"];
        let missing =
            selectors.iter().filter(|s| have.as_array().is_none_or(|have| !have.contains(s))).cloned().collect();
        append(have, missing);
    } else if let Some(role) = role.as_object_mut() {
        role.remove("aggregationRule");
    }
}

fn append(list: &mut Value, more: Vec<Value>) {
    more.into_iter().for_each(|item| push(list, item));
}

fn missing_rules(have: &Value, wanted: &Value) -> Vec<Value> {
    let typed = |v: &Value| serde_json::from_value::<Vec<PolicyRule>>(v.clone()).unwrap_or_default();
    let have = typed(have);
    let uncovered = |rule: &PolicyRule| !rules::atoms(rule).iter().all(|atom| rules::covers(&have, atom));
    typed(wanted).iter().filter(|r| uncovered(r)).map(|r| json!(r)).collect()
}

/// Fills the aggregated roles, so that `admin`, `edit` and `view` work before the controller manager runs and takes
/// over. A failed write blocks neither the other roles nor startup.
async fn aggregate_all(api: &dyn WriteContext) {
    let kind = api.kind(GROUP, "v1", "clusterroles");
    let entries = api.cached("clusterroles").all();
    let roles: Vec<ClusterRole> = entries.iter().filter_map(|e| e.typed().ok()).collect();
    for role in roles.iter().filter(|r| r.aggregation_rule.is_some()) {
        let rules = api::rbac::aggregated_rules(role, &Vec::from_iter(&roles));
        if has_same_rules(role.rules.as_deref().unwrap_or_default(), &rules) {
            continue;
        }
        let name = role.metadata.name.clone().unwrap_or_default();
        let writer = Writer::loopback();
        let target = Target::new(kind, "", &name);
        let fill = |old: &Value| {
            let mut new = old.clone();
            if role.metadata.resource_version.as_deref() == Some(api::meta::resource_version(old)) {
                new["rules"] = json!(rules);
            }
            Ok(new)
        };
        if let Err(error) = update::update(api, &writer, &target, &fill).await {
            tracing::warn!(name, %error, "failed to update the rules of aggregated ClusterRole");
        }
    }
}

/// Compares rules ignoring order, because upstream's controller orders them differently for roles that aggregate each
/// other.
fn has_same_rules(have: &[PolicyRule], distinct: &[PolicyRule]) -> bool {
    have.len() == distinct.len() && distinct.iter().all(|rule| have.contains(rule))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_administrator_added_stays() {
        let rule = |verb: &str| json!({"verbs": [verb], "apiGroups": [""], "resources": ["pods"]});
        let wanted = json!({"metadata": {"annotations": {AUTOUPDATE: "true"}}, "rules": [rule("get")]});
        let old = json!({"metadata": {"labels": {"a": "b"}}, "rules": [rule("delete")]});
        let new = reconciled(&old, &wanted);
        assert_eq!(new["rules"], json!([rule("delete"), rule("get")]));
        assert_eq!(new["metadata"]["labels"]["a"], "b");
        assert_eq!(reconciled(&new, &wanted), new);
        let frozen = json!({"metadata": {"annotations": {AUTOUPDATE: "false"}}});
        assert_eq!(reconciled(&frozen, &wanted), frozen);
    }

    #[test]
    fn a_built_in_role_is_aggregated_or_not_as_it_was_made() {
        let aggregated = json!({"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"a": "b"}}]}});
        let plain = json!({});
        for (old, wanted) in [(&plain, &aggregated), (&aggregated, &aggregated), (&aggregated, &plain)] {
            assert_eq!(reconciled(old, wanted)["aggregationRule"], wanted["aggregationRule"]);
        }
    }

    #[test]
    fn reordered_rules_are_not_rewritten() {
        let rules =
            |verbs: [&str; 2]| verbs.map(|verb| PolicyRule { verbs: vec![verb.into()], ..PolicyRule::default() });
        assert!(has_same_rules(&rules(["b", "a"]), &rules(["a", "b"])));
        assert!(!has_same_rules(&rules(["a", "a"]), &rules(["a", "b"])));
    }
}

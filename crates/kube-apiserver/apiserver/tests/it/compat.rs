//! Code written against the crate before it was split into layers still runs.

#![allow(deprecated)]

use apiserver::admission::dynamic::Asking;
use apiserver::admission::{self, Attributes, Operation, Plugin};
use apiserver::authn::User;
use apiserver::rest::own;
use apiserver::rest::write::{self, Swapped, Writer};
use apiserver::state::Api;
use apiserver::store::Over;
use serde_json::json;

use crate::harness::{Harness, config_map};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_paths_and_signatures_work() {
    let h = Harness::start().await;
    let (api, kind) = (&h.api, h.api.kind("", "v1", "configmaps"));
    assert!(api.config.admission.is_on(Plugin::ResourceQuota));
    let store_key: fn(&Api, &apiserver::catalog::Kind, &str, &str) -> String = write::store_key;
    assert!(store_key(api, kind, "default", "old").ends_with("/configmaps/default/old"));

    let mut object = config_map("old", json!({"a": "1"}));
    object["metadata"]["namespace"] = "default".into();
    own::ensure(api, kind, object.clone(), &|old, _| old.clone()).await.expect("created");
    let again = Box::pin(write::swap(api, kind, &object, Over { at: 0, beside: None }, false)).await;
    assert!(matches!(again, Ok(Swapped::Clash(Some(stored))) if stored.value["data"] == object["data"]));

    let (user, operation) = (User::loopback(), Operation::Create);
    let writer = &Writer { user: &user, now: jiff::Timestamp::now(), dry_run: false, request: None };
    let attributes = Attributes { api, kind, writer, operation, subresource: "", old: None, options: None };
    assert!(Asking::of(&attributes, &object).await.expect("no error").is_none());
    let charge = admission::charge(api, kind, writer, operation, "", None, &object).await.expect("no quota");
    charge.give_back(api).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_metrics_role_name_grants_the_built_in_role_until_an_add_on_takes_it() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    const OLD: &str = "system:aggregated-metrics-reader";
    let h = Harness::start().await;
    let role = |name: &str, resource: &str| {
        let rule = json!({"apiGroups": ["metrics.k8s.io"], "resources": [resource], "verbs": ["list"]});
        json!({"metadata": {"name": name}, "rules": [rule]})
    };
    let binding = json!({
        "metadata": {"name": "reader"}, "subjects": [{"kind": "User", "name": "jane"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": OLD},
    });
    for (path, object, is_allowed) in [
        ("namespaces/default/rolebindings", binding, false),
        ("clusterroles", role("coxswain:aggregated-metrics-reader", "pods"), true),
        ("clusterroles", role(OLD, "nodes"), false),
    ] {
        assert_eq!(h.admin().post(&format!("{RBAC}/{path}"), &object).await.0, 201);
        let (code, _) = h.user("jane", None).get("/apis/metrics.k8s.io/v1beta1/namespaces/default/pods").await;
        assert_eq!(code != 403, is_allowed, "{code} after {object}");
    }
}

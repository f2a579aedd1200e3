//! ServiceAccount: gives every pod a ServiceAccount, and mounts its token unless the pod or the ServiceAccount opts
//! out.

use std::time::Duration;

use api::{ApiError, meta, names};
use apiserver_model::object::{items, push};
use apiserver_storage::cache::Entry;
use serde_json::{Value, json};

use crate::operation::Operation;
use crate::plugin::Attributes;

const DEFAULT: &str = "default";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const MIRROR: &str = "kubernetes.io/config.mirror";
/// The extra seven seconds distinguish the tokens of this volume from others.
const TOKEN_SECONDS: i64 = 3607;
/// How long to wait for the controller to create the default ServiceAccount of a new namespace.
const DEFAULT_WAIT: Duration = Duration::from_secs(2);

pub async fn admit(a: &Attributes<'_>, pod: &mut Value) -> Result<(), ApiError> {
    let updates_ephemeral = a.operation == Operation::Update && a.subresource == "ephemeralcontainers";
    if updates_ephemeral || !a.is(Operation::Create, "pods") || !pod.get("spec").is_some_and(Value::is_object) {
        return Ok(());
    }
    if meta::annotation(pod, MIRROR).is_some() {
        return Ok(());
    }
    let given = pod["spec"].get("serviceAccountName").and_then(Value::as_str).unwrap_or_default();
    let name = if given.is_empty() { DEFAULT.to_owned() } else { given.to_owned() };
    let account = find_service_account(a, pod, &name).await?;
    pod["spec"]["serviceAccountName"] = name.as_str().into();
    pod["spec"]["serviceAccount"] = name.as_str().into();
    if automounts(pod, &account) {
        mount_token(pod, rand::random());
    }
    let has_secrets = pod["spec"].get("imagePullSecrets").and_then(Value::as_array).is_some_and(|s| !s.is_empty());
    if let (false, Some(secrets)) = (has_secrets, account.get("imagePullSecrets").filter(|s| !s.is_null())) {
        pod["spec"]["imagePullSecrets"] = secrets.clone();
    }
    Ok(())
}

async fn find_service_account(a: &Attributes<'_>, pod: &Value, name: &str) -> Result<Value, ApiError> {
    let namespace = meta::namespace(pod);
    let key = format!("{namespace}/{name}");
    let cache = a.listers.cached("serviceaccounts");
    a.listers.caches().wait_for_own_writes(cache).await?;
    if let Some(found) = cache.get(&key) {
        return Ok(inherited_settings(&found));
    }
    a.listers.caches().wait_until_fresh().await?;
    let mut changed = cache.subscribe();
    let wait = if name == DEFAULT { DEFAULT_WAIT } else { Duration::ZERO };
    let deadline = tokio::time::Instant::now() + wait;
    loop {
        if let Some(found) = cache.get(&key) {
            return Ok(inherited_settings(&found));
        }
        if !matches!(tokio::time::timeout_at(deadline, changed.changed()).await, Ok(Ok(()))) {
            return Err(not_found_error(a, pod, name));
        }
    }
}

/// Decodes a ServiceAccount, or returns null if it sets neither field that pods inherit.
fn inherited_settings(account: &Entry) -> Value {
    let has_settings =
        account.body_contains("automountServiceAccountToken") || account.body_contains("imagePullSecrets");
    if has_settings { account.value() } else { Value::Null }
}

pub fn not_found_error(a: &Attributes<'_>, pod: &Value, name: &str) -> ApiError {
    let namespace = meta::namespace(pod);
    let why = format!("error looking up service account {namespace}/{name}: serviceaccount {name:?} not found");
    a.forbidden(meta::name_or_prefix(pod), &why)
}

fn automounts(pod: &Value, account: &Value) -> bool {
    let says = |v: Option<&Value>| v.and_then(Value::as_bool);
    says(pod["spec"].get("automountServiceAccountToken"))
        .or_else(|| says(account.get("automountServiceAccountToken")))
        .unwrap_or(true)
}

/// Adds the volume, and a mount of it to every container that has none at that path.
fn mount_token(pod: &mut Value, seed: u64) {
    let volume = existing_volume(pod).unwrap_or_else(|| names::generate("kube-api-access-", seed));
    let mut used = false;
    for list in ["initContainers", "containers"] {
        let containers = pod["spec"].get_mut(list).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten().filter(|c| c.is_object()) {
            if items(&container["volumeMounts"]).any(|m| m["mountPath"] == MOUNT_PATH) {
                continue;
            }
            push(&mut container["volumeMounts"], json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH}));
            used = true;
        }
    }
    if used && existing_volume(pod).is_none() {
        push(&mut pod["spec"]["volumes"], token_volume(&volume));
    }
}

fn existing_volume(pod: &Value) -> Option<String> {
    let volumes = pod["spec"].get("volumes")?.as_array()?;
    let names = volumes.iter().filter_map(|v| v["name"].as_str());
    // The name has not been validated yet, and a long one would be copied into every container.
    names
        .into_iter()
        .find(|n| n.starts_with("kube-api-access-") && names::dns_1123_label(n).is_empty())
        .map(str::to_owned)
}

fn token_volume(name: &str) -> Value {
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
                {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                {"downwardAPI": {"items": [
                    {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
                ]}},
            ],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_mounted_where_there_is_none() {
        let own = json!([{"name": "own", "mountPath": MOUNT_PATH}]);
        let mut pod = json!({"spec": {"containers": [{"name": "a"}, {"name": "b", "volumeMounts": own}]}});
        mount_token(&mut pod, 1);
        let volume = pod["spec"]["volumes"][0]["name"].as_str().expect("a volume").to_owned();
        assert!(volume.starts_with("kube-api-access-") && volume.len() == "kube-api-access-".len() + 5, "{volume}");
        assert_eq!(pod["spec"]["containers"][0]["volumeMounts"][0]["name"], volume);
        assert_eq!(pod["spec"]["containers"][1]["volumeMounts"], own);
        let once = pod.clone();
        mount_token(&mut pod, 2);
        assert_eq!(pod, once);
    }

    #[test]
    fn the_pod_overrides_the_service_account() {
        let check = |pod: Value, account: Value, expected| assert_eq!(automounts(&pod, &account), expected);
        check(json!({}), json!({}), true);
        check(json!({}), json!({"automountServiceAccountToken": false}), false);
        check(
            json!({"spec": {"automountServiceAccountToken": true}}),
            json!({"automountServiceAccountToken": false}),
            true,
        );
    }
}

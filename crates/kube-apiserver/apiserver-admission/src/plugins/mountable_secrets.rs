//! The validating phase of the ServiceAccount plugin. A mirror pod may have no ServiceAccount or Secrets, and a
//! ServiceAccount can restrict its pods to the Secrets that it lists.

use apiserver_model::object::items;
use std::collections::HashSet;

use api::{ApiError, meta};
use serde_json::Value;

use super::{node_restriction, service_account};
use crate::operation::Operation;
use crate::plugin::Attributes;

const ENFORCE_ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

pub async fn validate(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    let is_new = a.is(Operation::Create, "pods");
    if !is_new && a.subresource != "ephemeralcontainers" {
        return Ok(());
    }
    let (spec, refuse) = (&pod["spec"], |why: &str| Err(a.forbidden(meta::name(pod), why)));
    if is_new && meta::annotation(pod, node_restriction::MIRROR).is_some() {
        return match node_restriction::referenced_api_kind(spec) {
            Some("a service account") => refuse("a mirror pod may not reference service accounts"),
            Some("secrets") => refuse("a mirror pod may not reference secrets"),
            _ => Ok(()),
        };
    }
    let name = spec["serviceAccountName"].as_str().unwrap_or_default();
    let account = a.listers.cached("serviceaccounts").find(&format!("{}/{name}", meta::namespace(pod)))?;
    let account = account.ok_or_else(|| service_account::not_found_error(a, pod, name))?;
    let account = if account.body_contains(ENFORCE_ANNOTATION) { account.value() } else { Value::Null };
    if meta::annotation(&account, ENFORCE_ANNOTATION).and_then(gosyntax::boolean) != Some(true) {
        return Ok(());
    }
    // An update here can only add ephemeral containers.
    let used =
        if is_new { secret_uses(spec) } else { env_secrets(&spec["ephemeralContainers"], "ephemeral container") };
    let named = |list: &'static str| items(&account[list]).map(move |own| (list, &own["name"]));
    let listed: HashSet<_> = named("secrets").chain(named("imagePullSecrets")).collect();
    match used.into_iter().find(|(_, list, secret)| !secret.is_null() && !listed.contains(&(*list, *secret))) {
        Some((place, _, secret)) => refuse(&format!(
            "{place}={secret} is not allowed because service account {name} does not reference that secret"
        )),
        None => Ok(()),
    }
}

/// Returns each place that can name a Secret: its description, the ServiceAccount's list for it, and the name or null.
fn secret_uses(spec: &Value) -> Vec<(String, &'static str, &Value)> {
    let mut found = Vec::new();
    for volume in items(&spec["volumes"]) {
        found.push(("volume with secret.secretName".to_owned(), "secrets", &volume["secret"]["secretName"]));
    }
    found.extend(env_secrets(&spec["initContainers"], "init container"));
    found.extend(env_secrets(&spec["containers"], "container"));
    for (at, secret) in items(&spec["imagePullSecrets"]).enumerate() {
        found.push((format!("imagePullSecrets[{at}].name"), "imagePullSecrets", &secret["name"]));
    }
    found
}

fn env_secrets<'a>(containers: &'a Value, sort: &str) -> Vec<(String, &'static str, &'a Value)> {
    let name = |of: &Value| api::field::shortened(of["name"].as_str().unwrap_or_default()).to_owned();
    let mut found = Vec::new();
    for container in items(containers) {
        let place = |by: &str| format!("{sort} {} with {by} referencing secret.secretName", name(container));
        for env in items(&container["env"]) {
            found.push((place(&format!("envVar {}", name(env))), "secrets", &env["valueFrom"]["secretKeyRef"]["name"]));
        }
        found
            .extend(items(&container["envFrom"]).map(|from| (place("envFrom"), "secrets", &from["secretRef"]["name"])));
    }
    found
}

//! The validating half of ServiceAccount: a mirror pod has neither account nor Secrets, and an account may keep its pods to
//! the Secrets that it lists.

use api::{ApiError, meta};
use serde_json::Value;

use super::{Attributes, Operation, items, node_restriction};

const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";

pub fn check(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    let is_new = a.is(Operation::Create, "pods");
    if !is_new && a.subresource != "ephemeralcontainers" {
        return Ok(());
    }
    let (spec, refuse) = (&pod["spec"], |why: &str| Err(a.refuse(meta::name(pod), why)));
    if is_new && meta::annotation(pod, node_restriction::MIRROR).is_some() {
        return match node_restriction::referenced(spec) {
            Some("a service account") => refuse("a mirror pod may not reference service accounts"),
            Some("secrets") => refuse("a mirror pod may not reference secrets"),
            _ => Ok(()),
        };
    }
    let name = spec["serviceAccountName"].as_str().unwrap_or_default();
    let account = a.api.cached("serviceaccounts").find(&format!("{}/{name}", meta::namespace(pod)))?;
    let account =
        account.filter(|account| account.mentions(ENFORCE)).map(|account| account.value()).unwrap_or_default();
    if !matches!(meta::annotation(&account, ENFORCE), Some("1" | "t" | "T" | "true" | "True" | "TRUE")) {
        return Ok(());
    }
    let listed =
        |list: &str, secret: &Value| secret.is_null() || items(&account[list]).any(|own| own["name"] == *secret);
    match uses(spec).into_iter().find(|(_, list, secret)| !listed(list, secret)) {
        Some((place, _, secret)) => refuse(&format!(
            "{place}={secret} is not allowed because service account {name} does not reference that secret"
        )),
        None => Ok(()),
    }
}

/// Each place that may name a Secret: in words, the account's list for it, and the name or null.
fn uses(spec: &Value) -> Vec<(String, &'static str, &Value)> {
    let name = |of: &Value| of["name"].as_str().unwrap_or_default().to_owned();
    let mut found = Vec::new();
    for volume in items(&spec["volumes"]) {
        found.push(("volume with secret.secretName".to_owned(), "secrets", &volume["secret"]["secretName"]));
    }
    for container in ["initContainers", "containers", "ephemeralContainers"].iter().flat_map(|list| items(&spec[list]))
    {
        let place = |by: &str| format!("container {} with {by} referencing secret.secretName", name(container));
        for env in items(&container["env"]) {
            found.push((place(&format!("envVar {}", name(env))), "secrets", &env["valueFrom"]["secretKeyRef"]["name"]));
        }
        found
            .extend(items(&container["envFrom"]).map(|from| (place("envFrom"), "secrets", &from["secretRef"]["name"])));
    }
    for (at, secret) in items(&spec["imagePullSecrets"]).enumerate() {
        found.push((format!("imagePullSecrets[{at}].name"), "imagePullSecrets", &secret["name"]));
    }
    found
}

//! The legacy token cleaner: invalidates, and later deletes, unused token Secrets that Kubernetes generated before 1.24.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccount};
use serde_json::{Value, json};

use crate::meta::Meta;
use crate::plan::{Op, PatchType, Plan, Target};
use crate::service_account_token::ACCOUNT_UID;

/// The ConfigMap in `kube-system` with the date since which the API server has recorded the use of tokens.
pub const TRACKING_MAP: &str = "kube-apiserver-legacy-service-account-token-tracking";
/// The label that makes the API server reject a token.
pub const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// The longest time between two checks of a generated token.
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Invalidates a token that has been unused for `period`, and deletes it after another `period`. Before executing the
/// plan, the caller must check that no pod uses the Secret ([`uses_secret`]).
pub fn plan(secret: &Secret, account: &ServiceAccount, tracking: &ConfigMap, period: Duration, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let invalidated = secret.label(INVALID_SINCE).and_then(end_of_day);
    let idle_since =
        last_possible_use(secret, tracking).filter(|_| is_generated(secret, account) && !secret.deleting());
    match idle_since.and_then(|since| since.max(invalidated.unwrap_or(since)).checked_add(period).ok()) {
        None => {}
        Some(due) if due > now => {
            plan.requeue_at(due, now);
            plan.requeue(RECHECK_INTERVAL);
        }
        Some(_) if invalidated.is_some() => plan.push(Op::delete_unchanged(secret)),
        Some(_) => {
            let labels = json!({INVALID_SINCE: now.strftime("%F").to_string()});
            let metadata = json!({"resourceVersion": secret.metadata.resource_version, "labels": labels});
            plan.push(Op::patch(Target::of(secret), PatchType::Merge, json!({"metadata": metadata})));
        }
    }
    plan
}

/// A ServiceAccount lists its generated tokens, but not those that users create.
fn is_generated(secret: &Secret, account: &ServiceAccount) -> bool {
    secret.annotation(ACCOUNT_UID).is_none_or(|uid| uid.is_empty() || uid == account.uid())
        && account.secrets.iter().flatten().any(|listed| listed.name == secret.metadata.name)
}

/// Returns `None` if a date is malformed.
fn last_possible_use(secret: &Secret, tracking: &ConfigMap) -> Option<Timestamp> {
    let tracked = end_of_day(tracking.data.as_ref()?.get("since")?)?;
    let used = secret.label(LAST_USED).map_or(Some(tracked), end_of_day)?;
    Some(tracked.max(used).max(secret.created()))
}

fn end_of_day(date: &str) -> Option<Timestamp> {
    Offset::UTC.to_timestamp(date.parse::<Date>().ok()?.tomorrow().ok()?.into()).ok()
}

/// Whether a volume, environment variable or image pull secret of an untrimmed pod refers to the Secret.
pub fn uses_secret(pod: &Pod, secret: &str) -> bool {
    codec::to_value(pod).ok().is_none_or(|pod| refers_to("spec", &pod["spec"], secret))
}

fn refers_to(field: &str, value: &Value, secret: &str) -> bool {
    const REFERENCES: [&str; 5] = ["imagePullSecrets", "nodePublishSecretRef", "secret", "secretKeyRef", "secretRef"];
    match value {
        Value::Array(items) => items.iter().any(|item| refers_to(field, item, secret)),
        Value::Object(_) if REFERENCES.contains(&field) && value["name"] == secret => true,
        Value::Object(fields) => fields.iter().any(|(field, value)| refers_to(field, value, secret)),
        _ => field == "secretName" && value == secret,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, writes};

    #[test]
    fn only_generated_tokens_that_stay_unused_are_cleaned_up() {
        const OLD: &str = "2020-01-20";
        const RECENT: &str = "2020-01-21";
        let account = object(json!({"metadata": {"uid": "u"}, "secrets": [{"name": "t"}]}));
        for (since, metadata, expected) in [
            (OLD, json!({"name": "t"}), "patch secrets/t"),
            (RECENT, json!({"name": "t"}), ""),
            ("never", json!({"name": "t"}), ""),
            (OLD, json!({"name": "manual"}), ""),
            (OLD, json!({"name": "t", "annotations": {ACCOUNT_UID: "other"}}), ""),
            (OLD, json!({"name": "t", "creationTimestamp": "2020-01-21T00:00:01Z"}), ""),
            (OLD, json!({"name": "t", "labels": {LAST_USED: OLD}}), "patch secrets/t"),
            (OLD, json!({"name": "t", "labels": {LAST_USED: RECENT}}), ""),
            (OLD, json!({"name": "t", "labels": {LAST_USED: "x"}}), ""),
            (OLD, json!({"name": "t", "labels": {INVALID_SINCE: "x"}}), "patch secrets/t"),
            (OLD, json!({"name": "t", "labels": {INVALID_SINCE: RECENT}}), ""),
            (OLD, json!({"name": "t", "labels": {INVALID_SINCE: OLD, LAST_USED: RECENT}}), ""),
            (OLD, json!({"name": "t", "labels": {INVALID_SINCE: OLD}}), "delete secrets/t"),
        ] {
            let (secret, tracking) = (object(json!({"metadata": metadata})), object(json!({"data": {"since": since}})));
            let plan = plan(
                &secret,
                &account,
                &tracking,
                10 * RECHECK_INTERVAL,
                "2020-01-31T00:00:00Z".parse().expect("a time"),
            );
            assert_eq!(writes(&plan).concat(), expected, "{since} {metadata}");
        }
    }

    #[test]
    fn every_kind_of_reference_is_a_use() {
        let named = json!({"name": "t"});
        for spec in [
            json!({"imagePullSecrets": [named]}),
            json!({"volumes": [{"name": "v", "secret": {"secretName": "t"}}]}),
            json!({"volumes": [{"projected": {"sources": [{"secret": named}]}}]}),
            json!({"volumes": [{"csi": {"nodePublishSecretRef": named}}]}),
            json!({"initContainers": [{"envFrom": [{"secretRef": named}]}]}),
            json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": named}}]}]}),
        ] {
            let pod = object(json!({"spec": spec}));
            assert!(uses_secret(&pod, "t") && !uses_secret(&pod, "v"), "{spec}");
        }
    }
}

//! Finds running API servers that would ignore a move, even if they have no clients.

use apiserver_storage::store::lease_location::SUPPORT_ANNOTATION;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::store::LeaseStore;

/// Coxswain's API servers renew their identity Leases every minute.
const IDENTITY_TIMEOUT: SignedDuration = SignedDuration::from_mins(3);

/// Describes one such server. Identity Leases show those that have another `--endpoint-reconciler-type`.
pub async fn find(source: &LeaseStore, target: &LeaseStore) -> anyhow::Result<Option<String>> {
    let main = if source.state.is_main { source } else { target };
    let endpoints = main.objects("masterleases/").await?;
    if let Some((key, _)) = endpoints.iter().find(|(_, lease)| move_support_annotation(lease).is_null()) {
        return Ok(Some(format!("{key} shows that an unsupported API server ran in the last 15 seconds")));
    }
    let identities = source.objects("leases/kube-system/apiserver-").await?;
    let found = identities.iter().find(|(_, lease)| is_of_old_server(lease, Timestamp::now()));
    Ok(found.map(|(key, _)| format!("{key} shows that an unsupported API server ran in the last {IDENTITY_TIMEOUT:#}")))
}

fn move_support_annotation(object: &Value) -> &Value {
    &object["metadata"]["annotations"][SUPPORT_ANNOTATION]
}

/// Encrypted and protobuf Leases are skipped. `--quiet-period` catches upstream's servers, which renew every 10 s.
fn is_of_old_server(lease: &Value, now: Timestamp) -> bool {
    let renewed = lease["spec"]["renewTime"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
    lease["metadata"]["labels"]["apiserver.kubernetes.io/identity"] == "kube-apiserver"
        && *move_support_annotation(lease) != lease["spec"]["holderIdentity"]
        && renewed.is_some_and(|at| now.duration_since(at) < IDENTITY_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_current_holder_can_declare_support() {
        for (declared_by, age, expected) in
            [(Some("b"), 0, false), (Some("a"), 0, true), (None, 61, true), (None, 180, false)]
        {
            let labels = json!({"apiserver.kubernetes.io/identity": "kube-apiserver"});
            let lease = json!({
                "metadata": {"labels": labels, "annotations": {SUPPORT_ANNOTATION: declared_by}},
                "spec": {"holderIdentity": "b", "renewTime": "1970-01-01T00:00:00.000000Z"},
            });
            assert_eq!(is_of_old_server(&lease, Timestamp::constant(age, 0)), expected, "{declared_by:?} {age}");
        }
    }
}

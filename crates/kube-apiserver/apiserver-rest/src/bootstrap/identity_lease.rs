//! The identity Lease of each running API server in `kube-system`, by which other components count them (KEP-1965).

use std::time::Duration;

use api::{ApiError, meta};
use apiserver_model::identity::{COMPONENT, host, identity_for_host};
use apiserver_storage::store::lease_location::SUPPORT_ANNOTATION;
use daemon::CancellationToken;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::write::{WriteContext, loopback};

const NAMESPACE: &str = "kube-system";
const LABEL: &str = "apiserver.kubernetes.io/identity";
/// Upstream's identity Leases have the same duration.
const LEASE_DURATION_SECONDS: i64 = 3600;
const RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// Renews this server's Lease, and deletes those of servers that have stopped.
pub async fn run(api: &dyn WriteContext, stop: CancellationToken) {
    let host = host();
    let holder = format!("{}_{}", identity_for_host(&host), uuid::Uuid::new_v4());
    loop {
        if let Err(error) = renew(api, &host, &holder).await {
            tracing::warn!(%error, "failed to renew the API server identity Lease");
        }
        if stop.run_until_cancelled(tokio::time::sleep(RENEW_INTERVAL)).await.is_none() {
            return;
        }
    }
}

async fn renew(api: &dyn WriteContext, host: &str, holder: &str) -> Result<(), ApiError> {
    let (leases, now) = (api.kind("coordination.k8s.io", "v1", "leases"), Timestamp::now());
    let mut labels = json!({LABEL: COMPONENT});
    if api::names::label_value(host).is_empty() {
        labels["kubernetes.io/hostname"] = host.into();
    }
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {
            "name": identity_for_host(host), "namespace": NAMESPACE, "labels": labels, "annotations": {SUPPORT_ANNOTATION: holder},
        },
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": LEASE_DURATION_SECONDS, "renewTime": format!("{now:.6}")},
    });
    loopback::ensure(api, leases, lease, &|old, wanted| {
        let mut new = old.clone();
        new["spec"] = wanted["spec"].clone();
        new["metadata"]["annotations"][SUPPORT_ANNOTATION] = holder.into();
        new
    })
    .await?;
    for lease in api.cached("leases").in_namespace(NAMESPACE).iter().map(|entry| entry.value()) {
        if is_expired(&lease, now) && meta::name(&lease) != identity_for_host(host) {
            loopback::remove(api, leases, NAMESPACE, meta::name(&lease)).await?;
        }
    }
    Ok(())
}

fn is_expired(lease: &Value, now: Timestamp) -> bool {
    let renewed = lease["spec"]["renewTime"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
    let end = renewed.zip(lease["spec"]["leaseDurationSeconds"].as_i64()).map(|(at, life)| at.as_second() + life);
    lease["metadata"]["labels"][LABEL] == COMPONENT && end.is_none_or(|end| end < now.as_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_servers_that_have_gone_lose_their_leases() {
        let is_left = |labels: Value, now: &str| {
            let spec = json!({"renewTime": "2026-01-01T00:00:00.000000Z", "leaseDurationSeconds": 3600});
            is_expired(&json!({"metadata": {"labels": labels}, "spec": spec}), now.parse().expect("a time"))
        };
        assert!(is_left(json!({LABEL: COMPONENT}), "2026-01-01T01:00:01Z"));
        assert!(!is_left(json!({LABEL: COMPONENT}), "2026-01-01T00:59:00Z"));
        assert!(!is_left(json!({}), "2027-01-01T00:00:00Z"));
    }
}

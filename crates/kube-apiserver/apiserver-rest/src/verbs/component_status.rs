//! ComponentStatus, computed for each request: whether the store responds, and whether the other components have a live
//! leader.

use api::{ApiError, meta};
use apiserver_model::http::reply::Reply;
use apiserver_model::object;
use bytes::Bytes;
use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::read;
use crate::call::Call;
use crate::response;

/// Each component, and the Lease that its leader renews.
const LEADER_LEASES: [(&str, &str); 2] =
    [("controller-manager", "kube-controller-manager"), ("scheduler", "kube-scheduler")];

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    let all = all_statuses(call).await;
    let info = &call.request.info;
    if info.name.is_empty() || info.verb == "list" {
        return read::reply_with_computed(call, &all);
    }
    let found = all.iter().find(|component| meta::name(component) == info.name);
    let found = found.ok_or_else(|| ApiError::not_found(call.kind.row.group_resource(), &info.name))?;
    response::object_reply(call, StatusCode::OK, Bytes::from(object::encode(found)))
}

async fn all_statuses(call: &Call<'_>) -> Vec<Value> {
    let store = call.api.caches().wait_until_fresh().await.map(drop).map_err(|error| error.to_string());
    let leases = call.api.caches().resource(&call.api.cached("leases").kind);
    if !leases.is_in_main_store() {
        // If the Lease store is down, the cached Leases expire.
        drop(leases.feed().wait_until_fresh().await);
    }
    let led = LEADER_LEASES.iter().map(|(name, lease)| {
        let lease = leases.cached("kube-system", lease).map(|entry| entry.value());
        status_object(name, check_leader(lease.as_ref(), call.request.now))
    });
    led.chain([status_object("etcd-0", store)]).collect()
}

fn check_leader(lease: Option<&Value>, now: Timestamp) -> Result<(), String> {
    let lease = lease.map(|lease| &lease["spec"]).ok_or("no leader: the leader election Lease does not exist")?;
    let renewed = lease["renewTime"].as_str().and_then(meta::time).ok_or("no leader: the Lease has no renewTime")?;
    let lasts = SignedDuration::from_secs(lease["leaseDurationSeconds"].as_i64().unwrap_or_default());
    if now.duration_since(renewed) > lasts {
        Err(format!("no leader: the Lease was last renewed at {renewed}"))
    } else {
        Ok(())
    }
}

fn status_object(name: &str, health: Result<(), String>) -> Value {
    let condition = match health {
        Ok(()) => json!({"type": "Healthy", "status": "True", "message": "ok"}),
        Err(why) => json!({"type": "Healthy", "status": "False", "error": why}),
    };
    json!({"kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name}, "conditions": [condition]})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_renews() {
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().expect("a time");
        let check = |renewed: &str, alive: bool| {
            let lease = json!({"spec": {"renewTime": renewed, "leaseDurationSeconds": 15}});
            assert_eq!(check_leader(Some(&lease), now).is_ok(), alive, "{renewed}");
        };
        check("2026-01-01T00:00:50.000000Z", true);
        check("2026-01-01T00:00:40.000000Z", false);
        check("9999-12-30T22:00:00.000000Z", true);
        check("", false);
        assert!(check_leader(None, now).is_err());
    }
}

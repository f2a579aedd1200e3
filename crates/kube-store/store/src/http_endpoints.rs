//! The HTTP endpoints on the client and metrics ports: health, metrics and version.

use std::sync::Arc;

use daemon::health::Health;
use http::StatusCode;

use crate::config::{CLUSTER_VERSION, ETCD_VERSION};
use crate::metrics_exporter;
use crate::pb::etcdserverpb::AlarmType;
use crate::raft_node::Handle;
use crate::shared::SharedState;

const JSON: &str = "application/json";

pub fn build_endpoints(shared: &Arc<SharedState>, quota_bytes: u64) -> Health {
    let health = Health::new();
    let alive = shared.clone();
    health.add_liveness_check(
        "raft",
        move || if alive.status.failed() { Err("the Raft node failed".into()) } else { Ok(()) },
    );
    let ready = shared.clone();
    health.ready("linearizable_read", move || unhealthy_reason(&ready, "").map_or(Ok(()), |why| Err(why.into())));
    let checked = shared.clone();
    health.add_page_with_status("/health", move |query| {
        let why = unhealthy_reason(&checked, query);
        let (code, count) = match why {
            Some(_) => (StatusCode::SERVICE_UNAVAILABLE, &checked.metrics.health_failures),
            None => (StatusCode::OK, &checked.metrics.health_successes),
        };
        count.inc();
        let body = serde_json::json!({ "health": why.is_none().to_string(), "reason": why.unwrap_or_default() });
        (code, JSON, body.to_string())
    });
    health.add_page("/version", || {
        let version = serde_json::json!({ "etcdserver": ETCD_VERSION, "etcdcluster": CLUSTER_VERSION });
        (JSON, version.to_string())
    });
    health.metrics().register(|registry| metrics_exporter::register(registry, shared.clone(), quota_bytes));
    health
}

/// Makes `/health` and `/readyz` run a linearizable read before they respond.
pub fn probe_before_health_checks(health: &Health, shared: &Arc<SharedState>, node: Handle) {
    let shared = shared.clone();
    health.set_request_hook(move |path, query| {
        let reads = matches!(path, "/health" | "/readyz") && !has_parameter(query, ("serializable", "true"));
        let (shared, node) = (shared.clone(), node.clone());
        Box::pin(async move {
            // Skip the read if there is no leader, because the health check then fails anyway.
            if reads && shared.status.leader() != 0 {
                shared.status.set_readable(node.read_index().await.is_ok());
            }
        })
    });
}

fn has_parameter(query: &str, pair: (&str, &str)) -> bool {
    url::form_urlencoded::parse(query.as_bytes()).any(|(k, v)| (&*k, &*v) == pair)
}

/// Returns why the member is unhealthy. In the query, `exclude=NOSPACE` ignores that alarm, and `serializable=true`
/// skips the checks that need a quorum or a working disk.
fn unhealthy_reason(shared: &SharedState, query: &str) -> Option<&'static str> {
    let serializable = has_parameter(query, ("serializable", "true"));
    if shared.status.failed() {
        return Some("RAFT FAILED");
    }
    if shared.status.leader() == 0 && !serializable {
        return Some("RAFT NO LEADER");
    }
    if !shared.status.is_readable() && !serializable {
        return Some("QGET ERROR:etcdserver: request timed out");
    }
    // The health check's linearizable read does not detect a stalled disk, which blocks only writes.
    if !serializable && shared.metrics.stalled_disk().is_some() {
        return Some("DISK HANGS");
    }
    if !serializable && shared.status.are_writes_paused() {
        return Some("DISK TOO SLOW");
    }
    let excluded = |alarm: AlarmType| has_parameter(query, ("exclude", alarm.as_str_name()));
    if !excluded(AlarmType::Nospace) && shared.is_disk_full(0) {
        return Some("DISK FULL");
    }
    let state = shared.state.read();
    let alarms = [(AlarmType::Corrupt, "ALARM CORRUPT"), (AlarmType::Nospace, "ALARM NOSPACE")];
    alarms.into_iter().find_map(|(alarm, why)| (state.has_alarm(alarm) && !excluded(alarm)).then_some(why))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::authenticator::Authenticator;
    use crate::state::State;
    use crate::token;

    #[test]
    fn health_skips_excluded_checks() {
        let tokens = token::Config::parse("simple", Duration::from_secs(1)).expect("etcd's default");
        let shared = SharedState::new(1, State::default(), Authenticator::new(tokens, 4));
        shared.state.write().alarms.insert((1, AlarmType::Nospace.into()));
        let check =
            |query: &str, expected: Option<&str>| assert_eq!(unhealthy_reason(&shared, query), expected, "{query}");
        check("", Some("RAFT NO LEADER"));
        check("exclude=NOSPACE", Some("RAFT NO LEADER"));
        check("serializable=false&exclude=NOSPACE", Some("RAFT NO LEADER"));
        check("serializable=true", Some("ALARM NOSPACE"));
        check("serializable=true&exclude=CORRUPT", Some("ALARM NOSPACE"));
        check("serializable=true&exclude=CORRUPT&exclude=NOSPACE", None);
        shared.status.set_readable(false);
        check("serializable=true&exclude=NOSPACE", None);
        shared.state.write().alarms.insert((1, AlarmType::Corrupt.into()));
        check("serializable=true", Some("ALARM CORRUPT"));
    }

    #[test]
    fn a_stalled_disk_is_unhealthy() {
        let tokens = token::Config::parse("simple", Duration::from_secs(1)).expect("etcd's default");
        let mut state = State::default();
        state.conf.voters = vec![1];
        let shared = SharedState::new(1, state, Authenticator::new(tokens, 4));
        shared.status.set_leader(1);
        assert_eq!(unhealthy_reason(&shared, ""), None);
        for disk in [&shared.metrics.log_disk, &shared.metrics.checkpoint_disk] {
            disk.track(Duration::from_secs(100), || assert_eq!(unhealthy_reason(&shared, ""), None));
            disk.track(Duration::ZERO, || {
                assert_eq!(unhealthy_reason(&shared, ""), Some("DISK HANGS"));
                assert_eq!(unhealthy_reason(&shared, "serializable=true"), None);
            });
            assert_eq!(unhealthy_reason(&shared, ""), None);
        }
        shared.status.set_writes_paused(true);
        assert_eq!(unhealthy_reason(&shared, ""), Some("DISK TOO SLOW"));
    }
}

//! Queues a node when it or its Lease changes, and when its grace period expires.

use std::collections::HashMap;
use std::sync::Arc;

use client::{Change, Key};
use controllers::eviction_rate::{EvictionLimiter, EvictionPermit, Rates};
use controllers::meta::Meta;
use controllers::metrics::{NODE_EVICTIONS, NODE_HEALTH_DURATION, Sample};
use controllers::node_lifecycle::lease_checks::{LeaseChecks, OUTAGE_THRESHOLD};
use controllers::node_lifecycle::{
    self, Config, Heartbeat, Observed, is_ready, needs_eviction_permit, ready_condition, zone_of,
};
use controllers::{Failure, Plan, pods};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod, PodCondition};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Built, Setup, built};
use crate::index::Index;
use crate::indexes::Indexes;
use crate::informers::{Caches, NODE_LEASES, Source};
use crate::work::{Controller, WorkQueue};

struct NodeLifecycleController {
    caches: Caches,
    indexes: Indexes,
    health_index: Index<Node>,
    config: Config,
    heartbeats: Mutex<HashMap<String, Heartbeat>>,
    checks: Arc<Mutex<LeaseChecks>>,
    healthy: Arc<HealthyNodes>,
    rates: Rates,
    limiter: Mutex<EvictionLimiter>,
}

/// Ready nodes whose next plan is already scheduled, with the last Lease renewal since their previous plan.
#[derive(Default)]
struct HealthyNodes(Mutex<HashMap<String, Option<(Timestamp, Instant)>>>);

impl HealthyNodes {
    /// Records the renewal of a healthy node's Lease. Returns false for any other change, which needs a plan.
    fn record_if_renewal(&self, change: &Change<Lease>) -> bool {
        let renew_time = |lease: &Lease| Some(lease.spec.as_ref()?.renew_time.as_ref()?.0);
        let Change::Updated { old, new } = change else { return false };
        let Some(renewed) = renew_time(new).filter(|time| Some(*time) != renew_time(old)) else { return false };
        let mut nodes = self.0.lock();
        let Some(last) = nodes.get_mut(new.name()) else { return false };
        *last = Some((renewed, Instant::now()));
        true
    }

    fn insert(&self, node: &str) {
        self.0.lock().insert(node.to_owned(), None);
    }

    /// Removes the node. Returns the `renewTime` of its last recorded renewal, and when that was seen.
    fn remove(&self, node: &str, now: Timestamp) -> Option<(Timestamp, Timestamp)> {
        let (renew_time, seen) = self.0.lock().remove(node)??;
        Some((renew_time, now.checked_sub(seen.elapsed()).unwrap_or(now)))
    }
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("node_lifecycle_controller");
    let health_index = Index::new(&mut setup.informers.nodes, node_lifecycle::zone_health_keys);
    work.enqueue_on_change(&mut setup.informers.nodes);
    let healthy = Arc::new(HealthyNodes::default());
    let (queue, renewals) = (work.clone(), healthy.clone());
    setup.informers.leases.on_change(move |change| {
        if !renewals.record_if_renewal(change) {
            queue.add(Key::new("", change.object().name()));
        }
    });
    enqueue_unready_nodes(&mut setup.informers.nodes, work.clone());
    setup.informers.nodes.on_change(log_readiness);
    setup.informers.pods.on_change(log_eviction);
    let config =
        Config { grace: setup.flags.node_monitor_grace_period, startup_grace: setup.flags.node_startup_grace_period };
    let (caches, indexes) = (setup.caches.clone(), setup.indexes.clone());
    let rates = Rates {
        normal: setup.flags.node_eviction_rate,
        secondary: setup.flags.secondary_node_eviction_rate,
        unhealthy: setup.flags.unhealthy_zone_threshold,
        large: setup.flags.large_cluster_size_threshold,
    };
    let limiter = Mutex::new(EvictionLimiter::new(config.grace));
    let controller = NodeLifecycleController {
        caches,
        indexes,
        health_index,
        config,
        heartbeats: Mutex::default(),
        checks: Arc::default(),
        healthy,
        rates,
        limiter,
    };
    built(work, 4, controller)
}

/// Returns the Ready condition if its status changed, or if the node is not ready when it is first seen.
fn readiness_change(change: &Change<Node>) -> Option<&NodeCondition> {
    let before = match change {
        Change::Added(_) => "True",
        Change::Updated { old, .. } => ready_condition(old).map_or("", |ready| ready.status.as_str()),
        Change::Deleted(_) => return None,
    };
    ready_condition(change.object()).filter(|ready| ready.status != before)
}

fn log_readiness(change: &Change<Node>) {
    let Some(NodeCondition { status, reason, message: detail, .. }) = readiness_change(change) else { return };
    let node = change.object().name();
    if status == "True" {
        tracing::info!(node, "node is Ready");
    } else {
        tracing::warn!(node, status, reason, detail, "node is NotReady");
    }
}

fn disruption_condition(pod: &Pod) -> Option<&PodCondition> {
    pods::condition(pod, "DisruptionTarget").filter(|condition| condition.status == "True")
}

/// Logs evictions of every origin, once for each pod: all of them set the DisruptionTarget condition.
fn log_eviction(change: &Change<Pod>) {
    if let Change::Updated { old, new } = change
        && let (None, Some(PodCondition { reason, message: detail, .. })) =
            (disruption_condition(old), disruption_condition(new))
    {
        let pod = format!("{}/{}", new.namespace(), new.name());
        tracing::warn!(pod, node = pods::node_name(new), reason, detail, "pod is being evicted");
    }
}

/// Queues all unready nodes when any node's readiness or labels change, because their eviction depends on zone health.
fn enqueue_unready_nodes(nodes: &mut Source<Node>, queue: WorkQueue) {
    let unready = Index::new(nodes, |node| (!is_ready(node)).then(String::new));
    nodes.on_change(move |change| {
        let counts_as = |node: &Node| (is_ready(node), node.meta().labels.clone());
        if !matches!(change, Change::Updated { old, new } if counts_as(old) == counts_as(new)) {
            unready.get("").iter().for_each(|node| queue.add(Key::of(node.as_ref())));
        }
    });
}

impl Controller for NodeLifecycleController {
    fn samples(&self, key: &Key, _plan: &Plan, _code: u16, took: std::time::Duration) -> Vec<Sample> {
        // The counter starts at zero in each zone, so that `increase()` sees the first eviction.
        let evictions = self.caches.nodes.get(key).map(|node| NODE_EVICTIONS.of(0).with("zone", &zone_of(&node)));
        evictions.into_iter().chain([NODE_HEALTH_DURATION.of(took.as_secs_f64())]).collect()
    }

    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        // This comes first, so that a renewal that arrives during this sync queues another.
        let renewal = self.healthy.remove(&key.name, now);
        let Some(node) = self.caches.nodes.get(key) else {
            self.limiter.lock().cancel_request(&key.name);
            let known = self.heartbeats.lock().remove(&key.name);
            return known.map(|_| node_lifecycle::plan_deleted_node(&key.name)).unwrap_or_default();
        };
        let (mut heartbeat, grace) = (self.heartbeats.lock().remove(&key.name), self.config.grace_of(&node));
        if let Some((heartbeat, (renew_time, seen))) = heartbeat.as_mut().zip(renewal) {
            heartbeat.record_renewal(renew_time, seen);
            self.checks.lock().record_renewal(seen, self.config.grace);
        }
        let is_marked = ready_condition(&node).is_some_and(|ready| ready.status == "Unknown");
        let is_confirmed =
            is_marked || heartbeat.as_ref().is_some_and(|beat| self.checks.lock().is_overdue(beat.seen, grace));
        let lease = self.caches.leases.get(&Key::new(NODE_LEASES, &key.name));
        let pods = if is_ready(&node) { Vec::new() } else { self.indexes.pods_by_node.get(&key.name) };
        let observed = Observed { node: &node, lease: lease.as_deref(), pods: &pods, permit: self.permit(&node, now) };
        let mut plan = node_lifecycle::plan(&observed, &mut heartbeat, &self.config, is_confirmed, now);
        if let Some(beat) = heartbeat.as_ref().filter(|_| !is_marked) {
            let mut checks = self.checks.lock();
            if !checks.is_overdue(beat.seen, grace) || !is_confirmed {
                plan.requeue(checks.requeue_after(beat.seen, grace, now));
                if checks.start_check_if_due(beat.seen, grace, now) {
                    self.check_leases(now);
                }
            }
        }
        if is_ready(&node) && plan.ops.is_empty() && plan.requeue_after.is_some() {
            self.healthy.insert(&key.name);
        }
        self.heartbeats.lock().extend(heartbeat.map(|beat| (key.name.clone(), beat)));
        plan
    }
}

impl NodeLifecycleController {
    /// Runs a Lease check in the background. The task ends at the latest when the informer stops.
    fn check_leases(&self, now: Timestamp) {
        let (leases, checks, grace) = (self.caches.leases.clone(), self.checks.clone(), self.config.grace);
        let started = tokio::time::Instant::now();
        tokio::spawn(async move {
            leases.refresh_if_responsive(OUTAGE_THRESHOLD).await;
            checks.lock().finish_check(now, started.elapsed(), grace);
        });
    }

    /// Returns whether the node may get a NoExecute taint if it is not ready.
    fn permit(&self, node: &Node, now: Timestamp) -> EvictionPermit {
        let zone = || node_lifecycle::zone_counts(|key| self.health_index.count(key), &zone_of(node));
        let permit = match (!is_ready(node)).then(zone) {
            None => EvictionPermit::Now,
            Some(None) => EvictionPermit::AllNodesUnready,
            Some(Some(_)) if !needs_eviction_permit(node) => EvictionPermit::Later(None),
            Some(Some(zone)) => {
                return self.limiter.lock().request_permit(
                    &zone_of(node),
                    node.name(),
                    self.rates.rate_for_zone(zone),
                    now,
                );
            }
        };
        self.limiter.lock().cancel_request(node.name());
        permit
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::informers::Informers;

    fn node(name: &str, ready: &str) -> Arc<Node> {
        let node = json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        Arc::new(serde_json::from_value(node).expect("a node"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_healthy_nodes_renewal_needs_no_plan_and_counts_from_its_arrival() {
        let lease = |second: u8| {
            let spec = json!({"renewTime": format!("1970-01-01T00:00:{second:02}.000000Z")});
            Arc::new(serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec})).expect("a Lease"))
        };
        let (healthy, at) = (HealthyNodes::default(), |second| Timestamp::from_second(second).expect("in range"));
        let absorbs = |old, new| healthy.record_if_renewal(&Change::Updated { old: lease(old), new: lease(new) });
        assert!(!absorbs(0, 1));
        healthy.insert("a");
        assert!(absorbs(1, 2));
        tokio::time::advance(std::time::Duration::from_secs(30)).await;
        assert!(!absorbs(2, 2));
        assert_eq!(healthy.remove("a", at(100)), Some((at(2), at(70))));
        assert!(!absorbs(2, 3));
    }

    #[test]
    fn readiness_is_logged_when_it_changes() {
        let is_logged =
            |(old, new)| readiness_change(&Change::Updated { old: node("a", old), new: node("a", new) }).is_some();
        assert_eq!([("True", "Unknown"), ("True", "False"), ("Unknown", "True")].map(is_logged), [true; 3]);
        assert_eq!([("True", "True"), ("Unknown", "Unknown")].map(is_logged), [false; 2]);
        assert_eq!(
            ["True", "False"].map(|ready| readiness_change(&Change::Added(node("a", ready))).is_some()),
            [false, true]
        );
    }

    #[test]
    fn a_recovering_zone_queues_its_unready_nodes() {
        let (mut nodes, work) = (Informers::default().nodes, crate::testing::work());
        enqueue_unready_nodes(&mut nodes, work.clone());
        let woken = |name: &str, ready: &str| {
            nodes.dispatch(&Change::Updated { old: node(name, "Unknown"), new: node(name, ready) });
            work.queue.backlog_len()
        };
        assert_eq!(["a", "b", "c"].map(|name| woken(name, "Unknown")), [Some(0); 3]);
        assert_eq!(woken("a", "True"), Some(2));
    }
}

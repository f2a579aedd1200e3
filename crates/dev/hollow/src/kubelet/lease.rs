//! Renews a node's Lease, with the kubelet's retries.

use std::rc::Rc;
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use super::api::{Failure, Reply, Request};
use super::node::Node;
use super::stats::{STATS, UnhealthyGuard, count_renewal};
use super::wire::{METADATA, SPEC, message, meta, micro_time};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// Updates that are tried without a delay, before the Lease is read again.
const MAX_UPDATE_ATTEMPTS: u32 = 5;
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(7);
const JITTER: f64 = 0.04;
/// The first interval is shortened by up to this much, so that nodes that start together do not renew together.
const MAX_INITIAL_JITTER: Duration = Duration::from_secs(10);

/// Runs forever. `starting` is dropped at the first successful write.
pub async fn run(node: Rc<Node>, node_uid: String, starting: UnhealthyGuard) {
    let period = Duration::from_secs(node.flags.renew_seconds);
    let mut spread = period.min(MAX_INITIAL_JITTER).mul_f64(rand::random());
    let (mut latest, mut unmet) = (None, Some(starting));
    loop {
        let (mut failures, mut backoff) = (0, INITIAL_BACKOFF);
        let due = Instant::now();
        while let Err(failure) = Box::pin(renew(&node, &node_uid, &mut latest)).await {
            STATS.lease_failures.inc();
            unmet.get_or_insert_with(|| node.api.health.mark_unhealthy());
            failures += 1;
            if failures >= MAX_UPDATE_ATTEMPTS || matches!(failure, Failure::Status(404 | 409)) {
                latest = None;
            }
            if failures > MAX_UPDATE_ATTEMPTS {
                sleep(backoff).await;
                backoff = MAX_BACKOFF.min(backoff * 2);
            }
        }
        count_renewal(due.elapsed());
        unmet = None;
        sleep(period.mul_f64(1.0 + JITTER * rand::random::<f64>()).saturating_sub(std::mem::take(&mut spread))).await;
    }
}

async fn renew(node: &Node, node_uid: &str, latest: &mut Option<Reply>) -> Result<(), Failure> {
    let path = format!("{LEASES}/{}", node.name);
    if latest.is_none() {
        *latest = match node.api.heartbeat(Request::get(&path)).await {
            Err(Failure::Status(404)) => None,
            other => Some(other?),
        };
    }
    let (method, path, lease) = match latest {
        // The kubelet sends back all metadata, including managedFields.
        Some(lease) => (Method::PUT, path.as_str(), message().with(METADATA, lease.object().at(METADATA).0)),
        None => {
            let owner = message().with(1, "Node").with(3, &node.name).with(4, node_uid).with(5, "v1");
            let metadata = message().with(meta::NAME, &node.name).with(meta::OWNER_REFERENCES, owner);
            (Method::POST, LEASES, message().with(METADATA, metadata))
        }
    };
    let spec = message()
        .with(1, &node.name) // holderIdentity
        .integer(2, node.flags.renew_seconds * 4) // leaseDurationSeconds
        .with(4, micro_time(Timestamp::now())); // renewTime
    let lease = lease.with(SPEC, spec).envelope("coordination.k8s.io/v1", "Lease");
    *latest = Some(node.api.heartbeat(Request::protobuf(method, path, lease)).await?);
    Ok(())
}

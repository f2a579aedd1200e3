//! Nodes that each have a connection, an identity, and the watches and requests of upstream's kubelet.
//!
//! The load generator shares CPUs with the servers that it measures. It therefore runs on one thread, reads protobuf in
//! place, and caches no objects. [`stats`] lists what it leaves out.

mod api;
mod connection;
mod events;
mod lease;
mod node;
mod objects;
mod pod_spec;
mod pod_status;
mod pod_worker;
mod reflector;
mod stats;
mod wire;

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use daemon::CancellationToken;
use futures::{StreamExt, TryStreamExt, stream};
use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
use tokio::task::spawn_local;

use self::api::Api;
use self::connection::Cluster;
use self::events::Recorder;
use self::node::Node;
use self::objects::ObjectWatches;
use self::pod_worker::Pods;
use self::reflector::Reflector;
use crate::flags::Flags;

const CONCURRENT_STARTS: usize = 32;
/// How long a node whose watches are still syncing delays the start of the next.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL: Duration = Duration::from_millis(20);
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
/// Keeps node addresses within 127.0.0.0/8.
const MAX_NODES: u32 = 16_000_000;
/// Keeps `leaseDurationSeconds` within 32 bits.
const MAX_RENEW_SECONDS: u64 = 500_000_000;
const RESERVED_FILES: u64 = 64;

/// Runs the nodes until `token` is cancelled. Needs a `LocalSet`.
pub async fn run(flags: Flags, token: CancellationToken) -> anyhow::Result<()> {
    let end = u32::try_from(flags.nodes).ok().and_then(|nodes| nodes.checked_add(flags.first_index));
    let end = end.filter(|end| *end <= MAX_NODES);
    let end = end.with_context(|| format!("--first-index plus --nodes must be at most {MAX_NODES}"))?;
    ensure!((1..=MAX_RENEW_SECONDS).contains(&flags.renew_seconds), "--renew-seconds must be 1 to {MAX_RENEW_SECONDS}");
    let (_, files) = getrlimit(RLIMIT_NOFILE).context("failed to read the open file limit")?;
    ensure!(flags.nodes as u64 + RESERVED_FILES <= files, "--nodes is too large for the open file limit of {files}");
    setrlimit(RLIMIT_NOFILE, files, files).context("failed to raise the open file limit")?;
    let cluster = Cluster::load(&flags).await?;
    stats::serve(&flags, token.clone()).await?;

    let flags = Rc::new(flags);
    let starts = stream::iter(flags.first_index..end).map(|index| Box::pin(start(&cluster, flags.clone(), index)));
    if let Some(started) =
        token.run_until_cancelled(starts.buffer_unordered(CONCURRENT_STARTS).try_collect::<()>()).await
    {
        started?;
        tracing::info!(nodes = flags.nodes, "hollow nodes registered");
    }
    token.cancelled().await;
    Ok(())
}

async fn start(cluster: &Cluster, flags: Rc<Flags>, index: u32) -> anyhow::Result<()> {
    let name = format!("{}-{index}", flags.prefix);
    let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + index);
    let api = Rc::new(Api::new(cluster.connection_pool(&name, address)?, flags.kubelet.watch_list));
    let events = Recorder::start(api.clone(), name.clone(), flags.kubelet.kubelet_events);
    let node = Rc::new(Node { api: api.clone(), events, flags: flags.clone(), name, index, address });
    let uid = node.register().await?;
    spawn_local(lease::run(node.clone(), uid, api.health.mark_unhealthy()));

    let reflector = |path: String| Reflector::new(api.clone(), path);
    let (own_node, own_pods) = (
        reflector(format!("/api/v1/nodes?fieldSelector=metadata.name%3D{}&", node.name)),
        reflector(format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}&", node.name)),
    );
    spawn_local(node.clone().report_status(own_node));
    let mut pods = Pods::new(node, is_sampled(index, flags.kubelet.object_watch_percent).then(ObjectWatches::default));
    spawn_local(own_pods.run(move |update| pods.apply(update)));
    let services = is_sampled(index, flags.kubelet.service_watch_percent)
        .then_some("/api/v1/services?fieldSelector=spec.clusterIP%21%3DNone&");
    for path in
        ["/apis/storage.k8s.io/v1/csidrivers?", "/apis/node.k8s.io/v1/runtimeclasses?"].into_iter().chain(services)
    {
        spawn_local(reflector(path.to_owned()).run(|_| ()));
    }

    let started = tokio::time::Instant::now();
    while !api.health.is_healthy() && started.elapsed() < START_TIMEOUT {
        tokio::time::sleep(START_POLL).await;
    }
    Ok(())
}

/// Selects `percent` of every hundred nodes, evenly spaced.
fn is_sampled(index: u32, percent: u32) -> bool {
    index % 100 * percent % 100 < percent
}

#[cfg(test)]
mod tests {
    #[test]
    fn percentages_are_exact() {
        for percent in 0..=100 {
            assert_eq!((250..350).filter(|index| super::is_sampled(*index, percent)).count(), percent as usize);
        }
    }
}

//! Watch fan-out: the time from one patch until the last affected watcher has the event.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::task::JoinSet;

use super::connection::{ApiRequest, Connection};
use super::connection_for;
use super::pods::{self, Pods};
use crate::arrivals::EventArrivals;
use crate::environment::CONCURRENCY;
use crate::workloads::{Client, Clients};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchScope {
    /// All watch the same pods.
    Same,
    /// Each watches the pods of its own node, as kubelets do.
    ByNode,
}

pub const ROWS: [(&str, WatchScope); 2] = [("watch-fan-out", WatchScope::Same), ("watch-by-node", WatchScope::ByNode)];

pub async fn open_watchers(
    watched: WatchScope,
    pods: &Pods,
    connections: &[Connection],
    count: usize,
) -> Result<Clients> {
    let list = pods::namespace(0) + "/pods";
    let now = connections[0].read(ApiRequest::get(format!("{list}?limit=1"))).await?;
    let revision = now["metadata"]["resourceVersion"].as_str().context("the list has no resourceVersion")?;
    let path = |n: usize| match watched {
        WatchScope::Same => format!("{list}?watch=1&resourceVersion={revision}"),
        WatchScope::ByNode => {
            format!("/api/v1/pods?watch=1&resourceVersion={revision}&fieldSelector=spec.nodeName%3Dnode-{n}")
        }
    };
    let opening = (0..count).map(|n| {
        let (connection, path) = (connection_for(connections, n), path(n));
        async move { connection.open_stream(ApiRequest::get(path)).await }
    });
    let opened: Vec<Incoming> = stream::iter(opening).buffer_unordered(CONCURRENCY).try_collect().await?;
    let arrivals = Arc::new(EventArrivals::new(if watched == WatchScope::Same { count } else { 1 }));
    let mut reading = JoinSet::new();
    for watch in opened {
        reading.spawn(count_events(watch, arrivals.clone()));
    }
    Ok(vec![Box::new(Writer {
        connection: connections[0].clone(),
        path: pods.path(0),
        sequence: 0,
        arrivals,
        reading,
    })])
}

/// Counts events, which are one per line.
async fn count_events(mut watch: Incoming, arrivals: Arc<EventArrivals>) -> Result<()> {
    while let Some(frame) = watch.frame().await {
        let lines = frame?.data_ref().map_or(0, |data| data.iter().filter(|byte| **byte == b'\n').count());
        if lines > 0 {
            arrivals.record_events(lines);
        }
    }
    bail!("a watch closed unexpectedly")
}

struct Writer {
    connection: Connection,
    path: String,
    sequence: u64,
    arrivals: Arc<EventArrivals>,
    reading: JoinSet<Result<()>>,
}

#[async_trait::async_trait]
impl Client for Writer {
    async fn request(&mut self) -> Result<u64> {
        self.sequence += 1;
        self.arrivals.reset();
        let body = format!(r#"{{"metadata":{{"annotations":{{"example.com/told":"{}"}}}}}}"#, self.sequence);
        let patch = ApiRequest::json(Method::PATCH, self.path.clone(), body);
        self.connection.send(ApiRequest { content_type: "application/merge-patch+json", ..patch }).await?;
        tokio::select! {
            () = self.arrivals.wait_for_all() => Ok(1),
            Some(ended) = self.reading.join_next() => {
                ended??;
                bail!("a watcher exited unexpectedly")
            }
        }
    }
}

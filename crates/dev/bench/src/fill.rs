//! Measures the cost of many keys. One member is filled, killed and restarted, and then nine tenths of its keys are
//! deleted. Memory and disk use are measured after each stage.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::time::Instant;

use crate::cluster::{Cluster, StoreBinary};
use crate::connection::Connection;
use crate::environment::{CONCURRENCY, Environment};
use crate::flags::{FillSize, Flags};
use crate::pb::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op};
use crate::workloads::value;

/// The servers' default limit is 128.
const OPS_PER_TXN: usize = 100;
/// One in this many keys is kept.
const KEEP_ONE_IN: usize = 10;
/// Once the disk usage is unchanged for this long, no more compacted space will be released.
const STABLE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(120);

/// The measurements of one store after a stage.
#[derive(Debug, Serialize)]
pub struct StageResult {
    side: &'static str,
    stage: &'static str,
    keys: usize,
    value_bytes: usize,
    seconds: f64,
    peak_memory_mib: f64,
    memory_mib: f64,
    disk_mib: f64,
}

const TABLE_HEADER: &str = "side        stage          seconds  peak MiB  memory MiB  disk MiB";

impl StageResult {
    fn line(&self) -> String {
        let StageResult { side, stage, seconds, peak_memory_mib: peak, memory_mib: memory, disk_mib: disk, .. } = self;
        format!("{side:<11} {stage:<12} {seconds:>9.2} {peak:>9.0} {memory:>11.0} {disk:>9.0}")
    }
}

/// Measures the stores one after the other, so that they do not compete for memory.
pub async fn run(flags: &Flags, load: FillSize, dir: &Path, print: impl Fn(&str)) -> Result<()> {
    print(&format!("{} keys of {} B, one member", load.keys, load.value_bytes));
    print(TABLE_HEADER);
    let mut stages = Vec::new();
    for (name, binary) in [("kube-store", &flags.ours), ("etcd", &flags.peer)] {
        let program = StoreBinary::from_help_output(name, binary)?;
        let cluster = Cluster::start(&program, 1, dir, None).await?;
        let mut side = MeasuredStore { name, cluster, load };
        for stage in [side.fill().await, side.restart().await, side.delete_most().await] {
            let stage = stage.with_context(|| name.to_owned())?;
            print(&stage.line());
            stages.push(stage);
        }
    }
    for stage in &stages {
        println!("{}", serde_json::to_string(stage)?);
    }
    Ok(())
}

struct MeasuredStore {
    name: &'static str,
    cluster: Cluster,
    load: FillSize,
}

impl MeasuredStore {
    async fn fill(&mut self) -> Result<StageResult> {
        let (environment, start) = (self.cluster.connect_clients(CONCURRENCY).await?, Instant::now());
        let value = value(self.load.value_bytes);
        let put = |n: usize| {
            let put = PutRequest { key: key(n), value: value.clone(), ..PutRequest::default() };
            request_op::Request::RequestPut(put)
        };
        write(&environment, (0..self.load.keys).map(put)).await?;
        let seconds = start.elapsed();
        compact(&environment.connection(0)).await?;
        self.measure("written", seconds).await
    }

    /// Kills and restarts the store.
    async fn restart(&mut self) -> Result<StageResult> {
        let start = Instant::now();
        self.cluster.kill_and_start().await?;
        let seconds = start.elapsed();
        self.measure("restarted", seconds).await
    }

    async fn delete_most(&mut self) -> Result<StageResult> {
        let (environment, start) = (self.cluster.connect_clients(CONCURRENCY).await?, Instant::now());
        let deleted = (0..self.load.keys).filter(|n| n % KEEP_ONE_IN != 0);
        let delete = |n: usize| {
            request_op::Request::RequestDeleteRange(DeleteRangeRequest { key: key(n), ..DeleteRangeRequest::default() })
        };
        write(&environment, deleted.map(delete)).await?;
        compact(&environment.connection(0)).await?;
        let seconds = start.elapsed();
        self.measure("nine tenths gone", seconds).await
    }

    /// Measures memory and disk use, once background work has finished.
    async fn measure(&self, stage: &'static str, took: Duration) -> Result<StageResult> {
        let deadline = Instant::now() + TIMEOUT;
        let (mut disk, mut since) = (self.cluster.disk_bytes()?, Instant::now());
        while since.elapsed() < STABLE_TIME && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = self.cluster.disk_bytes()?;
            if now != disk {
                (disk, since) = (now, Instant::now());
            }
        }
        let usage = self.cluster.usage()?;
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        Ok(StageResult {
            side: self.name,
            stage,
            keys: self.load.keys,
            value_bytes: self.load.value_bytes,
            seconds: took.as_secs_f64(),
            peak_memory_mib: mib(usage.peak_memory_bytes),
            memory_mib: mib(usage.memory_bytes),
            disk_mib: mib(disk),
        })
    }
}

fn key(n: usize) -> Bytes {
    format!("/registry/pods/many/pod-{n:08}").into()
}

async fn write(environment: &Environment, ops: impl Iterator<Item = request_op::Request>) -> Result<()> {
    let mut ops = ops.map(|op| RequestOp { request: Some(op) }).peekable();
    let mut n = 0;
    let txns = std::iter::from_fn(|| {
        ops.peek()?;
        n += 1;
        let txn = TxnRequest { success: ops.by_ref().take(OPS_PER_TXN).collect(), ..TxnRequest::default() };
        let store = environment.connection(n);
        Some(async move {
            let answer = store.txn(&txn).await?;
            ensure!(answer.succeeded, "a transaction without a condition did not succeed");
            Ok(())
        })
    });
    stream::iter(txns).buffer_unordered(CONCURRENCY).try_collect().await
}

async fn compact(store: &Connection) -> Result<()> {
    let header = store.txn(&TxnRequest::default()).await?.header.context("the response has no header")?;
    store.compact(&CompactionRequest { revision: header.revision, physical: false }).await.map(drop)
}

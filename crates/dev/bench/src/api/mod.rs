//! Benchmarks an API server with many pods: request throughput, memory use and watch latency.
//!
//! It runs as in production, with TLS, client certificates and RBAC, on one kube-store member that syncs its disk.

mod chart;
pub(crate) mod connection;
pub mod flags;
pub mod history;
mod limits;
pub(crate) mod pods;
mod report;
pub(crate) mod requests;
pub(crate) mod server;
pub(crate) mod watchers;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::Instant;

use self::connection::Connection;
use self::flags::Flags;
use self::limits::UsageCounters;
use self::pods::Pods;
use self::report::{Memory, Row};
use self::server::Server;
use crate::interrupts::run_until_signal;
use crate::load;
use crate::process::Usage;
use crate::progress::Progress;
use crate::run::write;
use crate::workloads::Clients;

/// Runs all planned benchmarks. On a termination signal, it cleans up and ends early.
pub async fn run(flags: Flags) -> Result<()> {
    run_until_signal(measure_all(&flags)).await
}

async fn measure_all(flags: &Flags) -> Result<()> {
    let each = flags.kinds.len() * flags.clients.len() + watchers::ROWS.len() * flags.watchers.len();
    let progress = Progress::new(flags.objects.len() * each * (1 + usize::from(flags.peer.is_some())));
    let (mut rows, mut memory) = (Vec::new(), Vec::new());
    for &objects in &flags.objects {
        let (mut ours, used) = measure(flags, &flags.bin.join("kube-apiserver"), objects, &progress).await?;
        memory.push(used);
        if let Some(peer) = &flags.peer {
            progress.println("the peer:");
            let (theirs, used) = measure(flags, peer, objects, &progress).await?;
            ours.iter_mut().zip(theirs).for_each(|(row, theirs)| row.peer = Some(theirs.round));
            memory.push(Memory { of_peer: true, ..used });
        }
        rows.append(&mut ours);
    }
    drop(progress);
    println!("\n{}", report::table(&rows, &memory));
    for line in rows.iter().map(Row::json).chain(memory.iter().map(Memory::json)) {
        println!("{line}");
    }
    if let Some(file) = &flags.chart {
        write(file, &chart::svg(&rows))?;
        write(&file.with_extension("md"), &report::markdown(&rows, &memory, file))?;
    }
    Ok(())
}

async fn measure(flags: &Flags, binary: &Path, objects: usize, progress: &Progress) -> Result<(Vec<Row>, Memory)> {
    let started = Box::pin(Bench::start(flags, binary, objects, progress)).await;
    let mut bench = started.with_context(|| format!("cannot bring up {} with {objects} pods", binary.display()))?;
    Box::pin(bench.measure_requests()).await?;
    Box::pin(bench.measure_fan_outs()).await?;
    Ok((bench.rows, bench.memory))
}

/// One server with its pods, and its results.
struct Bench<'a> {
    flags: &'a Flags,
    progress: &'a Progress,
    server: Server,
    pods: Pods,
    rows: Vec<Row>,
    memory: Memory,
}

impl<'a> Bench<'a> {
    async fn start(flags: &'a Flags, binary: &Path, objects: usize, progress: &'a Progress) -> Result<Bench<'a>> {
        progress.set_message(format!("creating {objects} pods"));
        let server = Server::start_with(binary, &flags.bin, &flags.dir, flags.sync_delay_ms, &[]).await?;
        let empty = server.usage()?.memory_bytes;
        let connections = server.connections(pods::WRITERS).await?;
        let begun = Instant::now();
        let pods = Pods::create(&connections, objects).await?;
        let took = begun.elapsed().as_secs_f64();
        progress.println(&format!("{objects} pods created, {:.0} a second", objects as f64 / took));
        let memory = Memory { objects, empty, full: server.usage()?.memory_bytes, ..Memory::default() };
        Ok(Bench { flags, progress, server, pods, rows: Vec::new(), memory })
    }

    async fn measure_requests(&mut self) -> Result<()> {
        let flags = self.flags;
        for kind in &flags.kinds {
            for &count in &flags.clients {
                let connections = self.server.connections(count).await?;
                let clients = requests::clients(kind, &self.pods, &connections, count).await?;
                self.server.reset_peak_memory()?;
                let before = self.server.usage()?.memory_bytes;
                let counters = UsageCounters::read(&self.server).await?;
                self.row(kind.name, "1/s", count, clients).await?;
                if let Some(row) = self.rows.last_mut().filter(|_| kind.writes) {
                    row.limits = Some(UsageCounters::read(&self.server).await?.since(&counters));
                }
                if kind.lists_all {
                    let rise = self.server.usage()?.peak_memory_bytes.saturating_sub(before);
                    let most = self.memory.listing.entry(count).or_default();
                    *most = rise.max(*most);
                }
            }
        }
        Ok(())
    }

    async fn measure_fan_outs(&mut self) -> Result<()> {
        let flags = self.flags;
        for (name, watched) in watchers::ROWS {
            for &count in &flags.watchers {
                let connections = self.server.connections(count).await?;
                let before = self.server.usage()?.memory_bytes;
                let clients = watchers::open_watchers(watched, &self.pods, &connections, count).await?;
                // Keep the maximum, because new watchers may reuse memory that earlier ones freed.
                let each = self.server.usage()?.memory_bytes.saturating_sub(before) / u64::try_from(count)?;
                self.memory.watcher = self.memory.watcher.max(each);
                self.row(name, "ms", count, clients).await?;
            }
        }
        Ok(())
    }

    async fn row(&mut self, name: &'static str, unit: &'static str, count: usize, mut clients: Clients) -> Result<()> {
        self.progress.set_message(format!("{name}, {count} clients, {} pods", self.memory.objects));
        let usage = || Ok((self.server.usage()?, Usage::of(std::process::id())?));
        // Writes never count as slow: concurrent ones share WAL syncs, so many take no longer than one.
        let writes = self.flags.kinds.iter().any(|kind| kind.name == name && kind.writes);
        let measured = if !writes && is_slow(&mut clients, self.flags.round_duration()).await? {
            load::run_single_requests(&mut clients, usage).await
        } else {
            load::run(&mut clients, self.flags.round_duration(), usage).await
        };
        let round = measured.with_context(|| format!("{name} by {count} clients"))?;
        let row = Row { name, unit, clients: count, objects: self.memory.objects, round, peer: None, limits: None };
        self.progress.println(&row.table_line());
        self.progress.round_done();
        self.rows.push(row);
        Ok(())
    }
}

/// Returns whether one request per client, sent in sequence, would take a third of the window. It tries three times,
/// because one request may be slow by chance or for being the first.
async fn is_slow(clients: &mut Clients, window: Duration) -> Result<bool> {
    for _ in 0..3 {
        let begun = Instant::now();
        tokio::time::timeout(load::REQUEST_TIMEOUT, clients[0].request()).await.context("a request timed out")??;
        if begun.elapsed() * u32::try_from(clients.len())? < window / 3 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the connection that a client shares with others.
fn connection_for(connections: &[Connection], client: usize) -> Connection {
    connections[client % connections.len()].clone()
}

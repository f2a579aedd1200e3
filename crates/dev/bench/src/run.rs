//! Runs the store benchmarks. For each row, both clusters are started, loaded alternately, measured and stopped. All
//! rows are run in several passes, so that a slow minute of the machine affects some rounds of many rows instead of all
//! rounds of one.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use crate::certificates::Certificates;
use crate::cluster::{Cluster, StoreBinary};
use crate::cpus::CpuPin;
use crate::disk::DiskLatency;
use crate::document::{self, BenchmarkSetup};
use crate::environment::Environment;
use crate::flags::Flags;
use crate::interrupts::run_until_signal;
use crate::measure::{Round, StoreMeasurements, has_enough_rounds};
use crate::pb::etcdserverpb::{CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use crate::process::Usage;
use crate::progress::Progress;
use crate::report::{self, Row};
use crate::workloads::{Clients, NamedWorkload};
use crate::{chart, fill, load};

/// A cluster is idle once it uses at most `IDLE_CPU` within this interval.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CPU: Duration = Duration::from_millis(20);
/// etcd commits to its database this often.
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);
const SHRINK_LEASE_TTL_SECONDS: i64 = 60;
/// A cluster that is not idle after this time is measured anyway.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs all planned benchmarks. On a termination signal, it cleans up and ends early.
pub async fn run(flags: Flags) -> Result<()> {
    run_until_signal(measure_all(&flags)).await
}

/// The state that all rows share.
struct Bench<'a> {
    flags: &'a Flags,
    ours: StoreBinary,
    peer: StoreBinary,
    dir: &'a Path,
    tls: Option<Certificates>,
    progress: Progress,
}

async fn measure_all(flags: &Flags) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("store-bench.").tempdir_in(&flags.dir)?;
    let bench = Bench {
        flags,
        ours: StoreBinary::from_help_output("kube-store", &flags.ours)?,
        peer: StoreBinary::from_help_output("etcd", &flags.peer)?,
        dir: dir.path(),
        tls: if flags.tls { Some(Certificates::make(dir.path())?) } else { None },
        progress: Progress::new(planned_rounds(flags)),
    };
    let setup = describe_setup(&bench)?;
    for line in setup.lines(flags) {
        bench.progress.println(&line);
    }
    if let Some(load) = flags.fill_size() {
        return fill::run(flags, load, bench.dir, |line| bench.progress.println(line)).await;
    }
    let (rows, failures) = bench.measure_rows().await;
    drop(bench);
    println!("\n{}", report::table(&rows));
    for row in &rows {
        println!("{}", row.json());
    }
    if let Some(file) = &flags.chart {
        write(file, &chart::svg(&rows))?;
        write(&file.with_extension("md"), &document::markdown(&setup, flags, &rows, file))?;
    }
    ensure!(failures == 0, "{failures} benchmarks failed, see above");
    Ok(())
}

fn planned_rounds(flags: &Flags) -> usize {
    flags.members.len() * flags.kinds.len() * flags.clients.len() * flags.rounds * 2
}

pub(crate) fn write(file: &Path, text: &str) -> Result<()> {
    std::fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}

fn describe_setup(bench: &Bench<'_>) -> Result<BenchmarkSetup> {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    Ok(BenchmarkSetup {
        ours: bench.ours.version(),
        peer: bench.peer.version(),
        cores: std::thread::available_parallelism()?.get(),
        kernel: kernel.trim().to_owned(),
        disk: DiskLatency::probe(bench.dir)?,
        date: jiff::Zoned::now().date().to_string(),
    })
}

/// Returns the order of the two stores. Each goes first equally often, so that a machine that slows down affects both.
fn store_order(rounds: Range<usize>) -> impl Iterator<Item = usize> {
    rounds.flat_map(|round| if round % 2 == 0 { [0, 1] } else { [1, 0] })
}

/// Returns the rounds of one pass. Passes differ by at most one round.
fn rounds_of(pass: usize, flags: &Flags) -> Range<usize> {
    pass * flags.rounds / flags.passes..(pass + 1) * flags.rounds / flags.passes
}

/// A planned row, and its measurements so far.
struct PlannedRow {
    kind: &'static NamedWorkload,
    clients: usize,
    members: usize,
    measured: [StoreMeasurements; 2],
}

impl std::fmt::Display for PlannedRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, {} clients, {} members", self.kind.name, self.clients, self.members)
    }
}

impl PlannedRow {
    fn result_row(&self) -> Row {
        let [ours, peer] = &self.measured;
        Row {
            kind: self.kind,
            clients: self.clients,
            members: self.members,
            ours: ours.summarize(self.kind.unit),
            peer: peer.summarize(self.kind.unit),
        }
    }
}

impl Bench<'_> {
    async fn measure_rows(&self) -> (Vec<Row>, usize) {
        let mut all = self.planned_rows();
        let planned = all.len();
        for pass in 0..self.flags.passes {
            let mut measured = Vec::new();
            for mut row in all {
                match self.run_pass(&mut row, rounds_of(pass, self.flags)).await {
                    Ok(()) => {
                        self.print_row(&row.result_row(), pass);
                        measured.push(row);
                    }
                    Err(error) => self.progress.println(&format!("FAIL {row}: {error:#}")),
                }
            }
            all = measured;
        }
        (all.iter().map(PlannedRow::result_row).collect(), planned - all.len())
    }

    fn planned_rows(&self) -> Vec<PlannedRow> {
        let mut all = Vec::new();
        for &members in &self.flags.members {
            if members > 1 && !self.ours.forms_clusters {
                let line = format!("kube-store does not know --listen-peer-urls: {members} members are left out");
                self.progress.println(&line);
                self.progress.skip(planned_rounds(self.flags) / self.flags.members.len());
                continue;
            }
            for &kind in &self.flags.kinds {
                let row = |&clients: &usize| PlannedRow { kind, clients, members, measured: Default::default() };
                all.extend(self.flags.clients.iter().map(row));
            }
        }
        all
    }

    fn print_row(&self, row: &Row, pass: usize) {
        self.progress.println(&format!(
            "{:<18} {:>5} clients, {} members: {:>10.2} to {:>10.2} {:<3}  ratio {:.2}  pass {} of {}",
            row.kind.name,
            row.clients,
            row.members,
            row.ours.value,
            row.peer.value,
            row.kind.unit.name(),
            row.ratio(),
            pass + 1,
            self.flags.passes,
        ));
    }

    async fn run_pass(&self, row: &mut PlannedRow, rounds: Range<usize>) -> Result<()> {
        self.progress.set_message(row.to_string());
        // Declared first, so that the pinning ends after the clusters have stopped.
        let _pin = if row.clients == 1 && !self.flags.unpinned { Some(CpuPin::start()?) } else { None };
        let mut sides =
            [RunningStore::start(self, &self.ours, row).await?, RunningStore::start(self, &self.peer, row).await?];
        for side_index in store_order(rounds.clone()) {
            self.run_round(row, &mut sides, side_index).await?;
        }
        // Run up to as many rounds again if CPU steal was high. Both stores do, because more load enlarges their files.
        for round in rounds.clone() {
            if sides.iter().all(|side| has_enough_rounds(&side.rounds, rounds.len())) {
                break;
            }
            self.progress.add_rounds(2);
            for side_index in store_order(round..round + 1) {
                self.run_round(row, &mut sides, side_index).await?;
            }
        }
        for (side, measured) in sides.into_iter().zip(&mut row.measured) {
            side.finish(measured, rounds.len()).await?;
        }
        Ok(())
    }

    async fn run_round(&self, row: &PlannedRow, sides: &mut [RunningStore; 2], side_index: usize) -> Result<()> {
        for side in &*sides {
            side.wait_until_idle().await?;
        }
        let name = sides[side_index].name;
        self.progress.set_message(format!("{row}: {name}"));
        sides[side_index].round(self.flags.window()).await.with_context(|| format!("a round of {name} failed"))?;
        self.progress.round_done();
        Ok(())
    }
}

/// One of the two stores in a benchmark: its cluster, the clients that load it, and what was measured.
struct RunningStore {
    name: &'static str,
    clients: Clients,
    environment: Environment,
    cluster: Cluster,
    rounds: Vec<Round>,
    /// The usage after the setup.
    before: Usage,
}

impl RunningStore {
    async fn start(bench: &Bench<'_>, program: &StoreBinary, row: &PlannedRow) -> Result<RunningStore> {
        let cluster = Cluster::start(program, row.members, bench.dir, bench.tls.as_ref()).await?;
        let environment = cluster.connect_clients(row.clients).await?;
        let preparing = row.kind.workload.prepare(&environment, row.clients);
        let clients = preparing.await.with_context(|| format!("cannot prepare {}", program.name))?;
        let mut loaded = RunningStore {
            name: program.name,
            clients,
            environment,
            cluster,
            rounds: Vec::new(),
            before: Usage::default(),
        };
        loaded.shrink_write_buffer().await?;
        loaded.wait_until_idle().await?;
        loaded.before = loaded.cluster.usage()?;
        Ok(loaded)
    }

    async fn round(&mut self, window: Duration) -> Result<()> {
        let cluster = &self.cluster;
        let usage = || Ok((cluster.usage()?, Usage::of(std::process::id())?));
        let round = load::run(&mut self.clients, window, usage).await?;
        if round.writes > 0 {
            self.compact().await.context("cannot compact")?;
        }
        self.rounds.push(round);
        Ok(())
    }

    /// Compacts outside the measured time, as an API server does every few minutes.
    async fn compact(&self) -> Result<()> {
        let store = self.environment.connection(0);
        let range = RangeRequest { key: "/".into(), ..RangeRequest::default() };
        let header = store.range(&range).await?.header.context("the response has no header")?;
        store.compact(&CompactionRequest { revision: header.revision, physical: false }).await?;
        Ok(())
    }

    /// Shrinks a buffer that the setup has enlarged. Every read in etcd 3.4 copies the write buffer at its peak size,
    /// which dominates a read after ten thousand keys were written at once. It shrinks on a commit that writes no key,
    /// such as a lease's.
    async fn shrink_write_buffer(&self) -> Result<()> {
        let store = self.environment.connection(0);
        for _ in 0..2 {
            let granted = store.grant(&LeaseGrantRequest { ttl: SHRINK_LEASE_TTL_SECONDS, id: 0 }).await?;
            store.revoke(&LeaseRevokeRequest { id: granted.id }).await?;
            tokio::time::sleep(2 * COMMIT_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until background work, such as checkpoints and compaction, has finished.
    async fn wait_until_idle(&self) -> Result<()> {
        let deadline = Instant::now() + IDLE_TIMEOUT;
        let mut before = self.cluster.usage()?.cpu;
        while Instant::now() < deadline {
            tokio::time::sleep(IDLE_INTERVAL).await;
            let now = self.cluster.usage()?.cpu;
            if now - before <= IDLE_CPU {
                return Ok(());
            }
            before = now;
        }
        Ok(())
    }

    async fn finish(self, measured: &mut StoreMeasurements, count: usize) -> Result<()> {
        self.wait_until_idle().await?;
        let after = self.cluster.usage()?;
        let disk_bytes = after.written_bytes.saturating_sub(self.before.written_bytes);
        measured.add(self.rounds, count, after.peak_memory_bytes, disk_bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_alternate() {
        assert_eq!(store_order(0..3).collect::<Vec<_>>(), [0, 1, 1, 0, 0, 1]);
        assert_eq!(store_order(3..4).collect::<Vec<_>>(), [1, 0]);
    }
}

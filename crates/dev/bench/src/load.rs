//! A closed-loop load: every client sends its next request when it has a response, during a warm-up and a measured
//! window.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cpus::CpuTimes;
use crate::measure::{CpuTime, Round};
use crate::process::Usage;
use crate::workloads::{Client, Clients};

const MAX_WARM_UP: Duration = Duration::from_millis(500);
/// How long a request may run after the end of the window.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
struct MeasurementWindow {
    start: Instant,
    end: Instant,
}

#[derive(Debug, Default)]
struct Samples {
    /// The latencies of the requests that completed within the window.
    latencies_us: Vec<u32>,
    /// The acknowledged writes, including those outside the window.
    writes: u64,
}

/// Runs one round. `usage` reads what the servers and this process have used so far.
pub async fn run(clients: &mut Clients, length: Duration, usage: impl Fn() -> Result<(Usage, Usage)>) -> Result<Round> {
    let start = Instant::now() + MAX_WARM_UP.min(length);
    let window = MeasurementWindow { start, end: start + length };
    let mut tasks = JoinSet::new();
    for client in clients.drain(..) {
        tasks.spawn(run_client(client, window));
    }
    tokio::time::sleep_until(window.start).await;
    let (cpu_times, (server_before, client_before)) = (CpuTimes::now()?, usage()?);
    tokio::time::sleep_until(window.end).await;
    let (stolen, (server_after, client_after)) = (CpuTimes::now()?.stolen_since(cpu_times), usage()?);
    let mut all = Samples::default();
    let collecting = async {
        while let Some(ended) = tasks.join_next().await {
            let (client, samples) = ended??;
            clients.push(client);
            all.latencies_us.extend(samples.latencies_us);
            all.writes += samples.writes;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(REQUEST_TIMEOUT, collecting).await.context("requests timed out")??;
    let spent = CpuTime {
        server: server_after.cpu.saturating_sub(server_before.cpu),
        client: client_after.cpu.saturating_sub(client_before.cpu),
        stolen,
    };
    Round::new(all.latencies_us, length, all.writes, spent)
}

/// Runs a round of one concurrent request per client, for requests that are too slow to fill a window.
pub async fn run_single_requests(clients: &mut Clients, usage: impl Fn() -> Result<(Usage, Usage)>) -> Result<Round> {
    let (start, cpu_times, (server_before, client_before)) = (Instant::now(), CpuTimes::now()?, usage()?);
    let timeout = REQUEST_TIMEOUT * u32::try_from(clients.len())?;
    let asking = clients.iter_mut().map(async |client| {
        client.request().await?;
        anyhow::Ok(u32::try_from(start.elapsed().as_micros()).unwrap_or(u32::MAX))
    });
    let answered = tokio::time::timeout(timeout, futures::future::try_join_all(asking));
    let latencies_us = answered.await.context("requests timed out")??;
    let (server_after, client_after) = usage()?;
    let spent = CpuTime {
        server: server_after.cpu.saturating_sub(server_before.cpu),
        client: client_after.cpu.saturating_sub(client_before.cpu),
        stolen: CpuTimes::now()?.stolen_since(cpu_times),
    };
    Round::new(latencies_us, start.elapsed(), 0, spent)
}

async fn run_client(mut client: Box<dyn Client>, window: MeasurementWindow) -> Result<(Box<dyn Client>, Samples)> {
    let mut samples = Samples::default();
    loop {
        let sent = Instant::now();
        if sent >= window.end {
            return Ok((client, samples));
        }
        samples.writes += client.request().await?;
        let answered = Instant::now();
        if answered >= window.start && answered < window.end {
            let took = (answered - sent).as_micros();
            samples.latencies_us.push(u32::try_from(took).unwrap_or(u32::MAX));
        }
    }
}

//! Measures what the object history costs: the same load alternates between a server with it and one without.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::connection::ApiRequest;
use super::flags::Flags;
use super::pods::{self, Pods};
use super::requests::{self, Kind};
use super::server::Server;
use crate::interrupts::run_until_signal;
use crate::load;
use crate::measure::{Round, median};
use crate::process::Usage;

/// This pause and the warm-up let a server write its last batch of history before the other server is measured.
const SETTLE_TIME: Duration = Duration::from_millis(600);

/// Runs the selected write benchmarks for `rounds` rounds on each server, and prints the comparison.
pub async fn run(flags: Flags, rounds: u16) -> Result<()> {
    anyhow::ensure!(flags.kinds.iter().any(|kind| kind.writes), "--history needs a write benchmark in --only");
    run_until_signal(Box::pin(compare_all(&flags, rounds))).await
}

async fn compare_all(flags: &Flags, rounds: u16) -> Result<()> {
    println!("Medians of {rounds} rounds with history off and on. CPU is per write, of the API server and the store.");
    println!("benchmark       pods clients   off/s    on/s  ratio  off µs   on µs  recorded  dropped");
    let mut lines = Vec::new();
    for &objects in &flags.objects {
        for kind in flags.kinds.iter().filter(|kind| kind.writes) {
            for &clients in &flags.clients {
                lines.push(compare_benchmark(flags, kind, objects, clients, rounds).await?);
            }
        }
    }
    println!("{}", lines.join("\n"));
    Ok(())
}

/// Prints one table row and returns it as JSON. New servers keep earlier rows from using up the history's write rate.
async fn compare_benchmark(flags: &Flags, kind: &Kind, objects: usize, clients: usize, rounds: u16) -> Result<String> {
    let mut off = Box::pin(MeasuredServer::start(flags, objects, &["--history-retention=0"])).await?;
    let mut on = Box::pin(MeasuredServer::start(flags, objects, &[])).await?;
    for round in 0..rounds {
        for side in if round % 2 == 0 { [&mut off, &mut on] } else { [&mut on, &mut off] } {
            side.measure(flags, kind, clients).await?;
        }
    }
    let ratio = median(on.rounds.iter().zip(&off.rounds).map(|(on, off)| on.per_second / off.per_second));
    let [rate_off, rate_on] = [&off, &on].map(|side| median(side.rounds.iter().map(|round| round.per_second)));
    let [cpu_off, cpu_on] = [&off, &on].map(|side| median(side.rounds.iter().map(|round| round.server_cpu_us)));
    let (name, (recorded, dropped)) = (kind.name, on.history_change_counts().await?);
    println!(
        "{name:<12} {objects:>7} {clients:>7} {rate_off:>7.0} {rate_on:>7.0} {ratio:>6.3} {cpu_off:>7.0} {cpu_on:>7.0} \
         {recorded:>9} {dropped:>8}"
    );
    let row = json!({
        "name": format!("history-{name}"), "objects": objects, "clients": clients, "ratio": ratio,
        "per_second_off": rate_off, "per_second_on": rate_on, "cpu_us_off": cpu_off, "cpu_us_on": cpu_on,
        "recorded": recorded, "dropped": dropped,
    });
    Ok(row.to_string())
}

struct MeasuredServer {
    server: Server,
    pods: Pods,
    rounds: Vec<Round>,
}

impl MeasuredServer {
    async fn start(flags: &Flags, objects: usize, extra: &[&str]) -> Result<Self> {
        let binary = flags.bin.join("kube-apiserver");
        let server = Server::start_with(&binary, &flags.bin, &flags.dir, flags.sync_delay_ms, extra).await?;
        let pods = Pods::create(&server.connections(pods::WRITERS).await?, objects).await?;
        Ok(Self { server, pods, rounds: Vec::new() })
    }

    async fn measure(&mut self, flags: &Flags, kind: &Kind, count: usize) -> Result<()> {
        let server = &self.server;
        let mut clients = requests::clients(kind, &self.pods, &server.connections(count).await?, count).await?;
        let usage = || Ok((server.usage()?.combined_with(server.store_usage()?), Usage::of(std::process::id())?));
        self.rounds.push(load::run(&mut clients, flags.round_duration(), usage).await?);
        tokio::time::sleep(SETTLE_TIME).await;
        Ok(())
    }

    /// Returns how many changes the history recorded and how many it dropped.
    async fn history_change_counts(&self) -> Result<(u64, u64)> {
        let metrics = self.server.connections(1).await?[0].text(ApiRequest::get("/metrics")).await?;
        let sum = |prefix: &str| -> u64 {
            metrics.lines().filter_map(|line| line.strip_prefix(prefix)?.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
        };
        let recorded = sum(r#"apiserver_history_changes_total{result="recorded"}"#);
        Ok((recorded, sum("apiserver_history_changes_total") - recorded))
    }
}

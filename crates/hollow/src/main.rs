//! `hollow`: nodes that register, say that they live, and tell of their pods what kubelets would, without a container.
//!
//! What it costs the API server is what real nodes cost: a Lease renewed by each, a status for each pod that starts, and a
//! deletion for each that goes. Only the watches are fewer: one for all nodes.

mod nodes;
mod pod;
mod pods;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use daemon::{CancellationToken, LogArgs};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Simulates many nodes in one process for scale tests, without running containers
#[derive(Debug, Parser)]
#[command(name = "hollow", version = daemon::build_info::version(), args_override_self = true)]
pub struct Flags {
    /// Path to a kubeconfig file with authorization information
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// Number of nodes to simulate
    #[arg(long, default_value_t = 100)]
    pub nodes: usize,
    /// Prefix of the node names
    #[arg(long, default_value = "hollow")]
    pub prefix: String,
    /// CPU capacity of each node
    #[arg(long, default_value = "4")]
    pub cpu: String,
    /// Memory capacity of each node
    #[arg(long, default_value = "32Gi")]
    pub memory: String,
    /// Maximum number of pods per node
    #[arg(long, default_value_t = 110)]
    pub pods: usize,
    /// Interval between Lease renewals of each node, in seconds
    #[arg(long, default_value_t = 10)]
    pub renew_seconds: u64,
    /// How long a pod with restartPolicy Never or OnFailure runs before it succeeds, in milliseconds
    #[arg(long, default_value_t = 1_000)]
    pub run_milliseconds: u64,
    #[command(flatten)]
    pub log: LogArgs,
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    daemon::telemetry::init(&flags.log);
    // It shares the processors with what is measured, and threads that wake each other take more of them.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = runtime.map_err(anyhow::Error::from).and_then(|runtime| {
        runtime.block_on(async {
            let token = daemon::shutdown::token()?;
            run(flags, token).await
        })
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(flags: Flags, token: CancellationToken) -> anyhow::Result<()> {
    let client = client::connect(&flags.kubeconfig, "hollow")?;
    let run_for = Duration::from_millis(flags.run_milliseconds);
    let nodes = Arc::new(nodes::Nodes::new(client.clone(), flags));
    let names = (0..nodes.flags.nodes).map(|index| nodes.name(index)).collect();
    let pods = tokio::spawn(pods::run(client, names, run_for, token.clone()));
    // Registering thousands of nodes can take longer than the first ones may go without a heartbeat.
    let heartbeats = tokio::spawn(nodes.clone().live());
    nodes.register().await?;
    tracing::info!(nodes = nodes.flags.nodes, "hollow nodes registered");
    tokio::select! { ended = heartbeats => ended?, () = token.cancelled() => {} }
    pods.await?;
    Ok(())
}

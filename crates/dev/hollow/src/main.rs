//! `hollow` simulates nodes and their pods without running containers.
//!
//! By default, all nodes share one client and one pod watch ([`nodes`], [`pods`]). Given a client CA, each node has its own
//! connection and identity, and makes a kubelet's requests ([`kubelet`]).

mod flags;
mod kubelet;
mod nodes;
mod pod;
mod pods;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use daemon::CancellationToken;

use crate::flags::Flags;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let flags = Flags::parse();
    daemon::telemetry::init(&flags.log);
    // A single thread takes the least CPU time from the servers that are measured.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = runtime.map_err(anyhow::Error::from).and_then(|runtime| {
        runtime.block_on(async {
            let token = daemon::shutdown::token()?;
            if flags.kubelet.client_ca_cert_file.is_some() {
                tokio::task::LocalSet::new().run_until(kubelet::run(flags, token)).await
            } else {
                run(flags, token).await
            }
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
    let heartbeats = tokio::spawn(nodes.clone().renew_forever());
    nodes.register().await?;
    tracing::info!(nodes = nodes.flags.nodes, "hollow nodes registered");
    tokio::select! { ended = heartbeats => ended?, () = token.cancelled() => {} }
    pods.await?;
    Ok(())
}

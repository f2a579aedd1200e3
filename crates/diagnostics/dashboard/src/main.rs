//! `kube-dashboard`: the web dashboard.

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser as _};
use dashboard::{Asset, Flags};

static ASSETS: &[Asset] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// Proxying needs little CPU, and each thread keeps its own heap.
const WORKER_THREADS: usize = 2;

fn main() -> ExitCode {
    let flags = Flags::parse();
    if let Err(error) = flags.validate() {
        Flags::command().error(ErrorKind::ValueValidation, format!("{error:#}")).exit();
    }
    daemon::telemetry::init(&flags.log);
    daemon::core_dump::omit_memory();
    let Err(error) = run(flags) else { return ExitCode::SUCCESS };
    eprintln!("error: {}", inspect::escape(&format!("{error:#}")));
    ExitCode::FAILURE
}

fn run(flags: Flags) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build()?;
    let result = runtime.block_on(async { dashboard::run(flags, ASSETS, daemon::shutdown::token()?).await });
    // Do not wait for running tasks, because an exec credential plugin may still be waiting for input.
    runtime.shutdown_background();
    result
}

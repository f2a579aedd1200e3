//! `cluster-bench`: benchmarks that run all four control-plane daemons.

use std::process::ExitCode;

use clap::Parser;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Benchmark a complete control plane. Results are JSON lines on standard output
#[derive(Debug, Parser)]
#[command(name = "cluster-bench", args_override_self = true)]
enum Command {
    Versus(bench::versus::Flags),
    Scale(bench::scale::Flags),
    Capacity(bench::scale::capacity::Flags),
    Steady(bench::versus::steady::Flags),
    Train(bench::train::Flags),
}

fn main() -> ExitCode {
    let Err(error) = run(Command::parse()) else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

fn run(command: Command) -> anyhow::Result<()> {
    // A single thread takes the least CPU time from the daemons.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match command {
        Command::Versus(flags) => runtime.block_on(bench::versus::run(flags)),
        Command::Scale(flags) => runtime.block_on(bench::scale::run(flags)),
        Command::Capacity(flags) => runtime.block_on(bench::scale::capacity::run(flags)),
        Command::Steady(flags) => runtime.block_on(bench::versus::steady::run(flags)),
        Command::Train(flags) => runtime.block_on(bench::train::run(flags)),
    }
}

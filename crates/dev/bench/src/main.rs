//! The `store-bench` binary.

use bench::flags::Flags;
use clap::Parser;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The number of cores of the target machines. More threads would only take CPU time from the servers.
const WORKER_THREADS: usize = 2;

fn main() -> anyhow::Result<()> {
    let flags = Flags::parse().validate()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build()?;
    runtime.block_on(bench::run(flags))
}

//! `scheduler-bench`: the scheduler's throughput in pods per second, without an API server.

use clap::Parser;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<()> {
    bench::scheduler::run(&bench::scheduler::Flags::parse())
}

//! The `api-bench` binary.

use bench::api;
use clap::Parser;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<()> {
    let flags = api::flags::Flags::parse().validate()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    match flags.history_rounds() {
        Some(rounds) => runtime.block_on(api::history::run(flags, rounds)),
        None => runtime.block_on(api::run(flags)),
    }
}

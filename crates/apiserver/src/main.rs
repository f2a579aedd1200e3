//! `kube-apiserver`: flags, telemetry, build, run, drain.

use anyhow::Context as _;
use apiserver::config::Flags;
use apiserver::server::Server;
use tikv_jemallocator::Jemalloc;
use tokio::net::TcpListener;
use zeroizing_alloc::ZeroAlloc;

// A write decodes, copies and encodes its object many times over: docs/design/build.md.
// Any of them may be of a Secret: docs/design/security.md.
#[global_allocator]
static ALLOCATOR: ZeroAlloc<Jemalloc> = ZeroAlloc(Jemalloc);

fn main() -> anyhow::Result<()> {
    // Of a stack only what is used takes memory.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let flags = Flags::read(std::env::args_os());
    runtime.enable_all().thread_stack_size(schema::cel::STACK_BYTES).build()?.block_on(serve(flags))
}

async fn serve(flags: Flags) -> anyhow::Result<()> {
    daemon::telemetry::init(&flags.log);
    daemon::core_dump::omit_memory();
    apiserver_storage::cache::encodings::set_budget_mib(flags.watch_cache_encodings_mib);
    let config = flags.validate()?;
    let stop = daemon::shutdown::token()?;
    let address = config.bind;
    let server = Server::build(config, stop).await?;
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    server.run(listener).await
}

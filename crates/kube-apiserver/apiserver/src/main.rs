//! `kube-apiserver`: flags, telemetry, build, run, drain.

use std::net::SocketAddr;

use anyhow::Context as _;
use apiserver::config::Flags;
use apiserver::server::Server;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tikv_jemallocator::Jemalloc;
use tokio::net::{TcpListener, TcpSocket};
use zeroizing_alloc::ZeroAlloc;

// jemalloc, because a write decodes, copies and encodes its object many times (docs/design/build.md). Freed memory is
// zeroed, because any of those copies may hold a Secret (docs/design/security.md).
#[global_allocator]
static ALLOCATOR: ZeroAlloc<Jemalloc> = ZeroAlloc(Jemalloc);

fn main() -> anyhow::Result<()> {
    // Large stacks are cheap, because only the pages in use take memory.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let flags = Flags::read(std::env::args_os());
    runtime.enable_all().thread_stack_size(schema::cel::STACK_BYTES).build()?.block_on(serve(flags))
}

async fn serve(flags: Flags) -> anyhow::Result<()> {
    daemon::telemetry::init(&flags.log);
    daemon::core_dump::omit_memory();
    apiserver_storage::cache::encodings::set_budget_mib(flags.watch_cache_encodings_mib);
    let config = flags.validate()?;
    daemon::emulation::set_reported_version(config.features.version());
    if config.flags.validate_only {
        return Box::pin(apiserver::validate_only::load_files(config)).await;
    }
    raise_file_limit();
    let stop = daemon::shutdown::token()?;
    let (address, shares_port) = (config.bind, config.flags.permit_port_sharing);
    // Building can wait for an external token signer.
    let built = stop.run_until_cancelled(Box::pin(Server::new(config, stop.clone()))).await;
    let Some(server) = built.transpose()? else { return Ok(()) };
    let listener = listen(address, shares_port).with_context(|| format!("cannot listen on {address}"))?;
    server.run(listener).await
}

/// Raises the soft limit on open files, often 1,024, to the hard limit, as Go programs do.
fn raise_file_limit() {
    let files = Resource::RLIMIT_NOFILE;
    if let Err(error) = getrlimit(files).and_then(|(_, hard)| setrlimit(files, hard, hard)) {
        tracing::warn!(%error, "failed to raise the limit on open files");
    }
}

fn listen(address: SocketAddr, shares_port: bool) -> std::io::Result<TcpListener> {
    /// All nodes connect at once after a restart. The kernel limits this to `net.core.somaxconn`.
    const BACKLOG: u32 = 65_535;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(shares_port)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

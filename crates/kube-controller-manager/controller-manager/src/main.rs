//! `kube-controller-manager`: informers in, one executor out.

use controller_manager::flags::Args;
use daemon::flags::Validatable;
use tikv_jemallocator::Jemalloc;
use zeroizing_alloc::ZeroAlloc;

// Every event of a watch is decoded into many small parts: docs/design/build.md.
// Any of them may be of a Secret: docs/design/security.md.
#[global_allocator]
static ALLOCATOR: ZeroAlloc<Jemalloc> = ZeroAlloc(Jemalloc);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Validatable::<Args> { line: args, validate_only, .. } = daemon::empty_flags::parse();
    daemon::telemetry::init(&args.log);
    daemon::core_dump::omit_memory();
    if validate_only {
        return controller_manager::validate(args);
    }
    daemon::emulation::report(args.features().version());
    let token = daemon::shutdown::token()?;
    Box::pin(controller_manager::run(args, token)).await?;
    client::recorder::flush().await;
    // The runtime would first free what every task holds.
    std::process::exit(0)
}

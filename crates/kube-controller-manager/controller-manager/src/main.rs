//! The `kube-controller-manager` binary.

use controller_manager::flags::Args;
use daemon::flags::WithValidateOnly;
use tikv_jemallocator::Jemalloc;
use zeroizing_alloc::ZeroAlloc;

// jemalloc, because decoding watch events makes many small allocations (docs/design/build.md). Freed memory is zeroed,
// because it may have held a Secret (docs/design/security.md).
#[global_allocator]
static ALLOCATOR: ZeroAlloc<Jemalloc> = ZeroAlloc(Jemalloc);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let WithValidateOnly::<Args> { line: args, validate_only, .. } = daemon::empty_flags::parse();
    daemon::telemetry::init(&args.log);
    daemon::core_dump::omit_memory();
    if validate_only {
        return controller_manager::validate(args);
    }
    daemon::emulation::set_reported_version(args.features().version());
    let token = daemon::shutdown::token()?;
    Box::pin(controller_manager::run(args, token)).await?;
    client::recorder::flush().await;
    // Exit directly, because dropping the runtime would first free the data of every task.
    std::process::exit(0)
}

//! `kube-scheduler`: queues, cache and binding around the pure scheduling core.

use std::process::ExitCode;

use daemon::flags::WithValidateOnly;
use scheduler::config::Config;
use scheduler::flags::Flags;
use scheduling::devices::STACK_BYTES;

// jemalloc, because decoding watch events makes many small allocations (docs/design/build.md).
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<ExitCode> {
    let WithValidateOnly::<Flags> { line: flags, validate_only, .. } = daemon::empty_flags::parse();
    daemon::telemetry::init(&flags.log);
    if validate_only {
        return scheduler::validate(&flags).map(|()| ExitCode::SUCCESS);
    }
    Ok(match start(flags) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    })
}

fn start(flags: Flags) -> anyhow::Result<()> {
    daemon::emulation::set_reported_version(flags.features().version());
    let config = Config::load(flags.config.as_deref(), flags.features())?;
    // CEL device selectors need a large stack. The main thread's size cannot be set, so everything runs on worker
    // threads.
    let runtime = tokio::runtime::Builder::new_multi_thread().thread_stack_size(STACK_BYTES).enable_all().build()?;
    let running = runtime.spawn(async { scheduler::run(flags, config, daemon::shutdown::token()?).await });
    let outcome = runtime.block_on(running)?;
    runtime.block_on(client::recorder::flush());
    outcome
}

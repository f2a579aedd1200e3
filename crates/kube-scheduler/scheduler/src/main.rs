//! `kube-scheduler`: queues, cache and binding around the pure scheduling core.

use std::process::ExitCode;

use daemon::flags::Validatable;
use scheduler::config::Config;
use scheduler::flags::CommandLine;
use scheduling::devices::STACK_BYTES;

// jemalloc, because decoding watch events makes many small allocations (docs/design/build.md).
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<ExitCode> {
    let Validatable::<CommandLine> { line, validate_only, .. } = daemon::empty_flags::parse();
    daemon::telemetry::init(&line.flags.log);
    if validate_only {
        return scheduler::validate(&line).map(|()| ExitCode::SUCCESS);
    }
    Ok(match start(line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    })
}

fn start(CommandLine { flags, options }: CommandLine) -> anyhow::Result<()> {
    daemon::emulation::report(options.features(&flags).version());
    let config = Config::load_with(flags.config.as_deref(), options.features(&flags))?;
    // CEL device selectors need a large stack. The main thread's size cannot be set, so everything runs on worker
    // threads.
    let runtime = tokio::runtime::Builder::new_multi_thread().thread_stack_size(STACK_BYTES).enable_all().build()?;
    let running =
        runtime.spawn(async { scheduler::run_with(flags, options, config, daemon::shutdown::token()?).await });
    let outcome = runtime.block_on(running)?;
    runtime.block_on(client::recorder::flush());
    outcome
}

//! `kubelet`: runs the pods bound to this node.

use std::alloc::System;
use std::process::ExitCode;

use kubelet_config::flags::Flags;
use kubelet_config::settings::Settings;
use nix::sys::stat::{Mode, umask};
use zeroizing_alloc::ZeroAlloc;

// Zeroes freed memory, because it may hold Secrets and tokens. See docs/design/security.md.
#[global_allocator]
static ALLOCATOR: ZeroAlloc<System> = ZeroAlloc(System);

/// Two threads keep two cores busy. More would only cost memory.
const WORKER_THREADS: usize = 2;

fn main() -> ExitCode {
    daemon::heap::configure();
    // Containers of any user must be able to traverse the directories of their volumes.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    let flags: Flags = daemon::empty_flags::parse_overrides();
    let settings = Settings::load(&flags);
    daemon::telemetry::init(
        &settings.as_ref().map_or_else(|_| flags.log.clone(), |settings| settings.merged_log_args(&flags.log)),
    );
    daemon::core_dump::omit_memory();
    daemon::emulation::set_reported_version(flags.emulated_version());
    match settings.and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(settings: Settings) -> anyhow::Result<()> {
    settings.ignored.iter().for_each(|field| tracing::warn!(field, "ignoring unsupported KubeletConfiguration field"));
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", settings.config.oom_score_adj.to_string()) {
        tracing::info!(%error, "failed to apply oomScoreAdj to the kubelet process");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build()?;
    let ran = runtime.block_on(async {
        let token = daemon::shutdown::token()?;
        // Startup is cancellable, because a node can wait a long time for its first certificate.
        let building = Box::pin(kubelet::app::build(settings, &token));
        if let Some(app) = token.run_until_cancelled(building).await {
            app?.run(token).await;
            client::recorder::flush().await;
        }
        Ok(())
    });
    // A blocking thread may hang on a volume whose file server is unreachable.
    runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    ran
}

//! The `kube-store` binary.

use clap::{CommandFactory as _, Parser};
use daemon::flags::WithValidateOnly;
use nix::sys::stat::Mode;
use store::config::{Command, Flags, check_environment, unrecognized_variables, with_environment};

// Requests are allocated by the runtime's threads and freed by the Raft thread, a pattern at which glibc's allocator is
// slow. See docs/design/build.md.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<()> {
    #[cfg(feature = "failpoints")]
    let _failpoints = fail::FailScenario::setup();
    // The files hold Secrets, and their directory may be world-readable, for example if the WAL is at the root of a
    // disk.
    nix::sys::stat::umask(Mode::S_IRWXG | Mode::S_IRWXO);
    let variable = |name: &str| std::env::var_os(name);
    let (line, used) = with_environment(std::env::args_os(), variable);
    let WithValidateOnly { line: flags, validate_only, .. } =
        WithValidateOnly::<Flags>::parse_from(daemon::empty_flags::remove_invalid(&Flags::command(), line));
    let (command, log) = (flags.command.clone(), flags.log.clone());
    if flags.config_file.is_none() {
        check_environment(variable)?;
    }
    let config = flags.validate()?;
    daemon::telemetry::init_to(&log, &config.log_level, config.log_output);
    daemon::core_dump::omit_memory();
    if !used.is_empty() {
        tracing::info!(target: "store::config", variables = used.join(" "), "read flags from environment variables");
    }
    let unknown = unrecognized_variables(std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()));
    if !unknown.is_empty() {
        tracing::warn!(target: "store::config", variables = unknown.join(" "), "unrecognized environment variables");
    }
    if validate_only {
        return Ok(());
    }
    if let Some(Command::Restore { snapshot, skip_hash_check, bump_revision, mark_compacted }) = command {
        anyhow::ensure!(mark_compacted || bump_revision == 0, "--bump-revision requires --mark-compacted");
        return store::restore(&config, &snapshot, skip_hash_check, bump_revision);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop = daemon::shutdown::token()?;
        store::run(config, stop).await
    })
}

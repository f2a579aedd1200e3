//! What every daemon shares: flags, configuration files, tracing, the health and metrics server, signals, readiness
//! notification and certificates that are reloaded when their files change.
//!
//! Nothing here is global except the tracing subscriber, which `telemetry::init` installs once per process, its
//! start-up warnings, the reported version, and the filter of core dumps.

pub mod build_info;
mod cert_chain;
pub mod clock;
pub mod config;
pub mod connection_limit;
pub mod core_dump;
mod crypto;
pub mod empty_flags;
pub mod emulation;
pub mod exposition;
pub mod flags;
pub mod framing;
pub mod gates;
pub mod health;
pub mod heap;
pub mod idle;
pub mod indentation;
pub mod join;
pub mod metrics;
pub mod mount_table;
pub mod notify;
mod null_collections;
pub mod server_verifier;
pub mod shutdown;
pub mod skip_verify;
pub mod telemetry;
pub mod text;
pub mod tls;
pub mod tls_policy;
pub mod watch_file;
pub mod yaml_scalars;
pub mod z_pages;

pub use telemetry::LogArgs;
pub use tokio_util::sync::CancellationToken;

/// The version of a daemon without `--emulated-version`. See [`emulation::reported`].
pub const VERSION: &str = "v1.36.0+coxswain";

/// The CPU architecture of this build, as Kubernetes and OCI images name it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
        other => other,
    }
}

#[test]
fn the_version_is_the_default_emulated_one() {
    assert_eq!(features::Version::default().git_version(), VERSION);
}

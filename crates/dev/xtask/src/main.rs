//! The commands behind the scripts in `hack/`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use xtask::{flag_reference, images, registry, up};

#[derive(Debug, Parser)]
#[command(name = "hack")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create or resume a local cluster with the stand-in test images
    Up {
        #[command(flatten)]
        flags: Box<coxswain::config::UpArgs>,
        /// Data directory of the cluster
        #[arg(long, default_value = "/var/lib/coxswain")]
        dir: PathBuf,
        /// Measure the time to the first running pod, and the daemons' memory
        #[arg(long)]
        bench: bool,
        /// Do not serve the test images to the nodes
        #[arg(long)]
        no_registry: bool,
        #[arg(long, hide = true, default_value = ".")]
        root: PathBuf,
    },
    /// Stop a cluster and keep its data
    Down {
        /// Data directory of the cluster
        #[arg(long, default_value = "/var/lib/coxswain")]
        dir: PathBuf,
        /// Also delete the cluster's data
        #[arg(long)]
        wipe: bool,
        #[command(flatten)]
        grace: coxswain::down::Grace,
    },
    /// Build the pause image and the test images
    Images {
        #[arg(long)]
        dir: PathBuf,
        #[arg(long, hide = true, default_value = ".")]
        root: PathBuf,
    },
    /// Generate the flag reference from the built programs
    Flags {
        /// Directory of the pages
        #[arg(long, default_value = "docs/flags")]
        dir: PathBuf,
        /// Write nothing, and fail if a page is out of date
        #[arg(long)]
        check: bool,
    },
    /// Generate the protobuf, schema and gated field tables from a Kubernetes source tree
    Tables {
        /// Root of the Kubernetes source tree
        #[arg(long, value_name = "DIR")]
        upstream: PathBuf,
        /// Checkout of kubernetes/api at the newest served version, whose additional fields the tables also get
        #[arg(long, value_name = "DIR")]
        newer_api: Option<PathBuf>,
        /// Write nothing, and fail if a table is out of date
        #[arg(long)]
        check: bool,
        /// Directory under which the tables are written or checked, laid out as in the repository
        #[arg(long, value_name = "DIR", default_value = ".")]
        out: PathBuf,
    },
    /// Serve the built images from a read-only registry
    Registry {
        #[arg(long)]
        dir: PathBuf,
        #[arg(long, default_value = "127.0.0.1:5000")]
        listen: SocketAddr,
    },
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Up { flags, dir, bench, no_registry, root } => {
            let options = up::Options { dir, bench, registry: !no_registry, root };
            up::run(&options, &flags)
        }
        Command::Down { dir, wipe, grace } => coxswain::down::run(&dir, wipe, grace).map(drop),
        Command::Flags { dir, check } => flag_reference::run(&coxswain::host::bin_dir()?, &dir, check),
        Command::Images { dir, root } => {
            let exe = std::env::current_exe()?;
            images::build_missing_images(&root, exe.parent().unwrap_or(&root), &dir)
        }
        Command::Tables { upstream, newer_api, check, out } => {
            let run = if check { tablegen::check } else { tablegen::write };
            Ok(run(&upstream, newer_api.as_deref(), &out)?)
        }
        Command::Registry { dir, listen } => registry::serve(&dir, listen),
    }
}

fn main() -> std::process::ExitCode {
    coxswain::host::set_umask();
    match run(Cli::parse().command) {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            std::process::ExitCode::FAILURE
        }
    }
}

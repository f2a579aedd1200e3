//! What is to be run, for how long, against which binary.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

/// Inject faults into a kube-store cluster under load and check the client histories for consistency
#[derive(Debug, Clone, Parser)]
#[command(name = "robustness")]
pub struct Flags {
    /// Path to the kube-store binary to test
    #[arg(long, value_name = "FILE")]
    pub kube_store: PathBuf,
    /// Directory for test disks, logs and failure artifacts
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Duration of fault injection, in minutes
    #[arg(long, default_value_t = 20)]
    pub minutes: u64,
    /// Duration of fault injection, in seconds (instead of --minutes)
    #[arg(long, conflicts_with = "minutes")]
    pub seconds: Option<u64>,
    /// Seed that selects the faults and their order (default: random)
    #[arg(long)]
    pub seed: Option<u32>,
    /// Number of times to kill and restart a store with 100,000 keys under load
    #[arg(long, default_value_t = 200)]
    pub restarts: usize,
    /// Number of cluster members (default: alternate between 3 and 5)
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub members: Option<u8>,
    /// Run one part only: rounds, restarts, or a directed case by name
    #[arg(long, value_name = "PART")]
    pub only: Option<String>,
}

impl Flags {
    pub fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds.unwrap_or(self.minutes.saturating_mul(60)))
    }

    pub fn wants(&self, part: &str) -> bool {
        self.only.as_deref().is_none_or(|only| only == part)
    }
}

//! The flags of `api-bench`, and their validation.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use super::requests::{self, Kind};

/// Benchmark the API server with a large number of pods
#[derive(Debug, Clone, Parser)]
#[command(name = "api-bench")]
pub struct Flags {
    /// Directory that contains the kube-apiserver and kube-store binaries
    #[arg(long, value_name = "DIR")]
    pub(crate) bin: PathBuf,
    /// Second kube-apiserver binary, such as upstream's, to benchmark for comparison
    #[arg(long, value_name = "FILE")]
    pub(crate) peer: Option<PathBuf>,
    /// Directory for the store's temporary data
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Comma-separated pod counts; each is benchmarked separately
    #[arg(long, value_delimiter = ',', default_value = "10000")]
    pub(crate) objects: Vec<usize>,
    /// Comma-separated numbers of concurrent clients
    #[arg(long, value_delimiter = ',', default_value = "1,16,128")]
    pub(crate) clients: Vec<usize>,
    /// Comma-separated watcher counts for the watch fan-out benchmark; 0 skips it
    #[arg(long, value_delimiter = ',', default_value = "1000")]
    pub(crate) watchers: Vec<usize>,
    /// Duration of each benchmark in seconds, excluding warm-up
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Delay in milliseconds added to each WAL sync to simulate a slower disk; requires strace
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub(crate) sync_delay_ms: u8,
    /// Comma-separated benchmarks to run (default: all)
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    only: Vec<String>,

    /// The benchmarks that `--only` selects. `validate` sets them.
    #[arg(skip)]
    pub(crate) kinds: Vec<&'static Kind>,
    /// Write an SVG scaling chart to this file, and the report next to it as .md
    #[arg(long, value_name = "FILE.svg")]
    pub(crate) chart: Option<PathBuf>,
    /// Compare the write benchmarks with the object history on and off
    #[arg(long, conflicts_with_all = ["peer", "chart"])]
    history: bool,
    /// Number of alternating rounds for --history
    #[arg(long, default_value_t = 6, requires = "history", value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
}

impl Flags {
    /// Returns the number of rounds if `--history` is set.
    pub fn history_rounds(&self) -> Option<u16> {
        self.history.then_some(self.rounds)
    }

    pub(crate) fn round_duration(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    pub fn validate(mut self) -> Result<Self> {
        for name in ["kube-apiserver", "kube-store"] {
            ensure!(self.bin.join(name).is_file(), "binary {} not found", self.bin.join(name).display());
        }
        ensure!(self.peer.as_ref().is_none_or(|peer| peer.is_file()), "--peer must name a kube-apiserver binary");
        ensure!(self.dir.is_dir(), "--dir {} is not a directory", self.dir.display());
        ensure!(self.objects.iter().all(|n| (1..=1_000_000).contains(n)), "--objects must be between 1 and 1000000");
        ensure!(self.clients.iter().all(|n| (1..=10_000).contains(n)), "--clients must be between 1 and 10000");
        ensure!(self.watchers.iter().all(|n| *n <= 100_000), "--watchers must be at most 100000");
        ensure!((0.1..=600.0).contains(&self.seconds), "--seconds must be between 0.1 and 600");
        let chart_is_svg = self.chart.as_ref().is_none_or(|file| file.extension().is_some_and(|e| e == "svg"));
        ensure!(chart_is_svg, "--chart must name a file that ends in .svg");
        self.kinds = requests::benchmarks_named(&self.only)?;
        self.watchers.retain(|count| *count > 0);
        Ok(self)
    }
}

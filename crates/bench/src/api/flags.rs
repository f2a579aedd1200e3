//! What to measure, checked before anything is started.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use super::requests::{self, Kind};

/// Measures the API server with many pods in it
#[derive(Debug, Clone, Parser)]
#[command(name = "api-bench")]
pub struct Flags {
    /// Where kube-apiserver and kube-store are
    #[arg(long, value_name = "DIR")]
    bin: PathBuf,
    /// Another kube-apiserver, such as upstream's, to measure after ours in the same way
    #[arg(long, value_name = "FILE")]
    peer: Option<PathBuf>,
    /// Where the store's data is put; it is removed afterwards
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// How many pods there are; each number is measured by itself
    #[arg(long, value_delimiter = ',', default_value = "10000")]
    objects: Vec<usize>,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,16,128")]
    clients: Vec<usize>,
    /// Numbers of watchers that are told of one change; 0 for none
    #[arg(long, value_delimiter = ',', default_value = "1000")]
    watchers: Vec<usize>,
    /// How long each row is measured, after its warm-up
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Makes each sync of the store's log take this much longer, as on a slower disk; needs strace
    #[arg(long, value_name = "MS", default_value_t = 0)]
    sync_delay_ms: u8,
    /// Only these rows
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    only: Vec<String>,
    /// Writes a chart of how the cost grows here, and the report beside it as .md
    #[arg(long, value_name = "FILE.svg")]
    chart: Option<PathBuf>,
}

/// Everything checked.
#[derive(Debug, Clone)]
pub struct Plan {
    pub bin: PathBuf,
    pub peer: Option<PathBuf>,
    pub dir: PathBuf,
    pub objects: Vec<usize>,
    pub clients: Vec<usize>,
    pub watchers: Vec<usize>,
    pub sync_delay_ms: u8,
    pub window: Duration,
    pub kinds: Vec<&'static Kind>,
    pub chart: Option<PathBuf>,
}

impl Flags {
    pub fn validate(self) -> Result<Plan> {
        for name in ["kube-apiserver", "kube-store"] {
            ensure!(self.bin.join(name).is_file(), "there is no {}", self.bin.join(name).display());
        }
        ensure!(self.peer.as_ref().is_none_or(|peer| peer.is_file()), "--peer must name a kube-apiserver binary");
        ensure!(self.dir.is_dir(), "--dir {} is no directory", self.dir.display());
        ensure!(self.objects.iter().all(|n| (1..=1_000_000).contains(n)), "--objects must be between 1 and 1000000");
        ensure!(self.clients.iter().all(|n| (1..=10_000).contains(n)), "--clients must be between 1 and 10000");
        ensure!(self.watchers.iter().all(|n| *n <= 100_000), "--watchers must be at most 100000");
        ensure!((0.1..=600.0).contains(&self.seconds), "--seconds must be between 0.1 and 600");
        let chart_is_svg = self.chart.as_ref().is_none_or(|file| file.extension().is_some_and(|e| e == "svg"));
        ensure!(chart_is_svg, "--chart must name a file that ends in .svg");
        Ok(Plan {
            sync_delay_ms: self.sync_delay_ms,
            chart: self.chart,
            kinds: requests::named(&self.only)?,
            bin: self.bin,
            peer: self.peer,
            dir: self.dir,
            objects: self.objects,
            clients: self.clients,
            watchers: self.watchers.into_iter().filter(|count| *count > 0).collect(),
            window: Duration::from_secs_f64(self.seconds),
        })
    }
}

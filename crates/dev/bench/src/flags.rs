//! The flags of `store-bench`, and their validation.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use crate::workloads::{self, NamedWorkload};

/// The number and size of the keys that the fill benchmark writes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FillSize {
    pub keys: usize,
    pub value_bytes: usize,
}

/// Benchmark kube-store against etcd
#[derive(Debug, Clone, Parser)]
#[command(name = "store-bench")]
pub struct Flags {
    /// Path to the kube-store binary
    #[arg(long, value_name = "FILE")]
    pub(crate) ours: PathBuf,
    /// Path to the etcd binary
    #[arg(long, value_name = "FILE", default_value = "/usr/bin/etcd")]
    pub(crate) peer: PathBuf,
    /// Directory for the temporary data of both stores
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Number of measured rounds per store and benchmark
    #[arg(long, default_value_t = 9)]
    pub(crate) rounds: usize,
    /// Number of passes over all benchmarks. Each pass uses new clusters and runs a share of --rounds
    #[arg(long, default_value_t = 3)]
    pub(crate) passes: usize,
    /// Duration of each round in seconds, excluding warm-up
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Comma-separated cluster sizes: 1, 3 or 5
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    pub(crate) members: Vec<usize>,
    /// Comma-separated numbers of concurrent clients (watchers in the watch fan-out benchmark)
    #[arg(long, value_delimiter = ',', default_value = "1,100,1000")]
    pub(crate) clients: Vec<usize>,
    /// Do not pin single-client benchmarks to one CPU
    #[arg(long)]
    pub(crate) unpinned: bool,
    /// Comma-separated benchmarks to run (default: all)
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    only: Vec<String>,

    /// The benchmarks that `--only` selects. `validate` sets them.
    #[arg(skip)]
    pub(crate) kinds: Vec<&'static NamedWorkload>,
    /// Run only the fill benchmark: write this many keys to one member of each store, restart it, delete most keys
    #[arg(long, value_name = "N")]
    keys: Option<usize>,
    /// Size in bytes of each value written by --keys
    #[arg(long, value_name = "BYTES", default_value_t = 1024, requires = "keys")]
    value_bytes: usize,
    /// Use TLS and client certificates for client connections
    #[arg(long)]
    pub(crate) tls: bool,
    /// Write an SVG chart that compares the two stores to this file, and the report next to it as .md
    #[arg(long, value_name = "FILE.svg")]
    pub(crate) chart: Option<PathBuf>,
}

impl Flags {
    pub(crate) fn fill_size(&self) -> Option<FillSize> {
        self.keys.map(|keys| FillSize { keys, value_bytes: self.value_bytes })
    }

    pub(crate) fn window(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    pub fn validate(mut self) -> Result<Self> {
        for binary in [&self.ours, &self.peer] {
            ensure!(binary.is_file(), "binary {} not found", binary.display());
        }
        ensure!(self.dir.is_dir(), "--dir {} is not a directory", self.dir.display());
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        ensure!(self.passes > 0, "--passes must be at least 1");
        ensure!((0.1..=600.0).contains(&self.seconds), "--seconds must be between 0.1 and 600");
        ensure!(self.members.iter().all(|n| [1, 3, 5].contains(n)), "--members must be 1, 3 or 5");
        ensure!(self.clients.iter().all(|n| (1..=10_000).contains(n)), "--clients must be between 1 and 10000");
        ensure!(self.keys != Some(0), "--keys must be at least 1");
        ensure!((1..=1_000_000).contains(&self.value_bytes), "--value-bytes must be between 1 and 1000000");
        let chart_is_svg = self.chart.as_ref().is_none_or(|file| file.extension().is_some_and(|e| e == "svg"));
        ensure!(chart_is_svg, "--chart must name a file that ends in .svg");
        self.kinds = workloads::workloads_named(&self.only)?;
        self.passes = self.passes.min(self.rounds);
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(flags: &[&str], expected: Result<usize, &str>) {
        let flags = ["store-bench", "--ours", "/proc/self/exe", "--peer", "/proc/self/exe"].iter().chain(flags);
        let got = Flags::try_parse_from(flags).expect("known flags").validate();
        match (got, expected) {
            (Ok(plan), Ok(rows)) => assert_eq!(plan.kinds.len() * plan.clients.len() * plan.members.len(), rows),
            (Err(error), Err(words)) => assert!(format!("{error:#}").contains(words), "{error:#}"),
            (got, expected) => panic!("{got:?} is not {expected:?}"),
        }
    }

    #[test]
    fn mistakes_are_named() {
        check(&[], Ok(7 * 3 * 2));
        check(&["--only", "put,mixed", "--members", "1", "--clients", "100"], Ok(2));
        check(&["--only", "putt"], Err("putt is not one of put"));
        check(&["--rounds", "0"], Err("--rounds"));
        check(&["--passes", "0"], Err("--passes"));
        check(&["--members", "2"], Err("--members"));
        check(&["--clients", "0"], Err("--clients"));
        check(&["--chart", "store.png"], Err(".svg"));
        check(&["--keys", "0"], Err("--keys"));
        check(&["--keys", "5", "--value-bytes", "0"], Err("--value-bytes"));
        check(&["--dir", "/nowhere"], Err("/nowhere"));
    }
}

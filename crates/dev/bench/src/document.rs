//! Formats the report as a documentation page, and for the terminal.

use std::fmt::Write;
use std::path::Path;

use crate::disk::DiskLatency;
use crate::environment::CLIENTS_PER_CONNECTION;
use crate::flags::Flags;
use crate::report::{COLUMN_HEADERS, Row};

/// The machine and the versions that were measured.
#[derive(Debug)]
pub struct BenchmarkSetup {
    pub ours: String,
    pub peer: String,
    pub cores: usize,
    pub kernel: String,
    pub disk: DiskLatency,
    pub date: String,
}

impl BenchmarkSetup {
    pub fn lines(&self, flags: &Flags) -> Vec<String> {
        let transport = if flags.tls { "TLS with client certificates" } else { "plaintext" };
        let mut lines = vec![
            format!("ours: {}; peer: {}", self.ours, self.peer),
            format!(
                "{} cores, Linux {}, an append of 4 KiB with fdatasync takes {:.2} ms",
                self.cores,
                self.kernel,
                self.disk.sync.as_secs_f64() * 1e3
            ),
            format!(
                "{} rounds of {} s per side after a warm-up, in turns, spread over {} passes through all rows; closed loop, \
                 {transport}, one connection per {CLIENTS_PER_CONNECTION} clients; medians over the rounds",
                flags.rounds,
                flags.window().as_secs_f64(),
                flags.passes,
            ),
        ];
        if flags.clients.contains(&1) && !flags.unpinned {
            lines.push("rows of a single client: it and the members of both sides run on one processor".to_owned());
        }
        if self.disk.in_memory {
            lines.push("the data lay in memory (tmpfs): syncs cost nothing, so this says little of a disk".to_owned());
        }
        lines
    }
}

pub fn markdown(setup: &BenchmarkSetup, flags: &Flags, rows: &[Row], chart: &Path) -> String {
    let chart = chart.file_name().unwrap_or_default().to_string_lossy();
    let mut text = format!(
        "# kube-store and etcd side by side\n\n\
         Written by `hack/bench store --chart`, {}. Both run on the same disk under the same client, never both under\n\
         load at once. A ratio above 1 is in kube-store's favour, whatever the unit.\n\n![ratios]({chart})\n\n",
        setup.date
    );
    for line in setup.lines(flags) {
        let _ = writeln!(text, "- {line}");
    }
    let _ = writeln!(text, "\nPairs are kube-store / etcd.\n\n| {} |", COLUMN_HEADERS.join(" | "));
    let _ = writeln!(text, "|{}", "---|".repeat(COLUMN_HEADERS.len()));
    for row in rows {
        let _ = writeln!(text, "| {} |", row.cells().join(" | "));
    }
    text.push_str("\n## What the rows are\n\n");
    let mut described = Vec::new();
    for row in rows {
        if !described.contains(&row.kind.name) {
            described.push(row.kind.name);
            let _ = writeln!(text, "- **{}** ({}): {}", row.kind.name, row.kind.unit.name(), row.kind.about);
        }
    }
    text.push_str(COLUMNS);
    text
}

const COLUMNS: &str = "
## What the columns are

- **p50, p99**: of single requests, medians over the rounds.
- **peak MiB**: the largest resident memory of any member since its start (`VmHWM`); every row starts new processes. Pages
  of etcd's database file count as far as they are mapped.
- **disk B/write**: `write_bytes` of all members for each write that was acknowledged, checkpoints and compaction included.
  After each round with writes both sides compact their history, as an API server has them do.
- **server µs/request**: processor time of all members. Unlike the rates it does not depend on what the client takes.
- **client CPU**: the client's part of the processor time it and the servers took together.
- **stolen**: the median CPU steal time of a round. It delays the wakeup of an idle virtual CPU by a millisecond or more,
  which affects single-client rows most. A round with more than 10 % is repeated on both sides, at most doubling the
  number of rounds, and those with the least steal time count.
";

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::Parser as _;

    use super::*;
    use crate::report::tests::row;

    #[test]
    fn the_page_has_a_line_per_row_and_says_what_they_are() {
        let setup = BenchmarkSetup {
            ours: "kube-store 1".to_owned(),
            peer: "etcd 2".to_owned(),
            cores: 2,
            kernel: "6".to_owned(),
            disk: DiskLatency { sync: Duration::from_micros(250), in_memory: false },
            date: "2026-01-01".to_owned(),
        };
        let flags = Flags::parse_from(["store-bench", "--ours=a", "--rounds=3", "--seconds=2", "--clients=100"]);
        let rows = [row(3.0, 1.0), row(4.0, 1.0)];
        let text = markdown(&setup, &flags, &rows, Path::new("docs/store.svg"));
        assert_eq!(text.matches("\n| put |").count(), 2);
        assert_eq!(text.matches("\n- **put**").count(), 1);
        assert!(text.contains("(store.svg)") && text.contains("takes 0.25 ms") && text.contains("3 rounds of 2 s"));
    }
}

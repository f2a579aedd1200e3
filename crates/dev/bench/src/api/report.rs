//! Formats the results as a table, JSON and Markdown.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;

use super::limits::Utilization;
use crate::measure::{Round, ratio};
use crate::workloads::Unit;

#[derive(Debug, Clone)]
pub struct Row {
    pub name: &'static str,
    pub unit: &'static str,
    pub clients: usize,
    pub objects: usize,
    pub round: Round,
    pub peer: Option<Round>,
    /// Set only for rows that write.
    pub limits: Option<Utilization>,
}

impl Row {
    fn value(&self) -> f64 {
        self.value_of(&self.round)
    }

    fn value_of(&self, round: &Round) -> f64 {
        if self.unit == "ms" { round.p50_ms } else { round.per_second }
    }

    /// Returns the value of the other API server, and how many times better ours is.
    fn compared(&self) -> Option<(f64, f64)> {
        let unit = if self.unit == "ms" { Unit::Milliseconds } else { Unit::PerSecond };
        let peer = self.value_of(self.peer.as_ref()?);
        Some((peer, ratio(unit, self.value(), peer)))
    }

    pub fn table_line(&self) -> String {
        let Round { p50_ms, p99_ms, server_cpu_us, client_share, .. } = &self.round;
        format!(
            "{:<15} {:>7} pods {:>6} clients {:>10.1} {:<3}  p50 {p50_ms:>8.2} ms  p99 {p99_ms:>8.2} ms  server {server_cpu_us:>9.0} µs  \
             client {:>3.0} %{}{}",
            self.name,
            self.objects,
            self.clients,
            self.value(),
            self.unit,
            client_share * 1e2,
            self.compared().map(|(peer, ratio)| format!("  peer {peer:>8.1}  ratio {ratio:.2}")).unwrap_or_default(),
            self.limits.map(|limits| format!("  {limits}")).unwrap_or_default(),
        )
    }

    pub fn json(&self) -> String {
        let Round { p50_ms, p99_ms, server_cpu_us, client_share, stolen, .. } = &self.round;
        let (peer, ratio) = self.compared().unzip();
        let line = json!({
            "bench": self.name, "clients": self.clients, "objects": self.objects, "ours": self.value(), "unit": self.unit,
            "ours_p50_ms": p50_ms, "ours_p99_ms": p99_ms, "ours_cpu_us_per_request": server_cpu_us,
            "ours_client_cpu_share": client_share, "ours_stolen_share": stolen, "peer": peer, "ratio": ratio,
            "limits": self.limits,
        });
        line.to_string()
    }
}

/// The memory use of the API server, in bytes.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    pub of_peer: bool,
    pub objects: usize,
    pub empty: u64,
    pub full: u64,
    /// The largest increase during a full list, by the number of clients.
    pub listing: BTreeMap<usize, u64>,
    /// The increase per watcher.
    pub watcher: u64,
}

impl Memory {
    fn per_object(&self) -> u64 {
        self.full.saturating_sub(self.empty) / u64::try_from(self.objects.max(1)).expect("usize fits u64")
    }

    fn table_line(&self) -> String {
        let mib = |bytes: u64| bytes >> 20;
        let rises: Vec<_> =
            self.listing.iter().map(|(clients, rise)| format!("by {clients} +{} MiB", mib(*rise))).collect();
        format!(
            "{}memory with {} pods: {} MiB, {} B each; empty {} MiB; while all were listed {}; {} B per watcher",
            if self.of_peer { "the peer's " } else { "" },
            self.objects,
            mib(self.full),
            self.per_object(),
            mib(self.empty),
            rises.join(", "),
            self.watcher,
        )
    }

    pub fn json(&self) -> String {
        let side = if self.of_peer { "peer" } else { "ours" };
        let line = json!({
            "bench": "memory", "objects": self.objects, side: self.full, "unit": "B", "empty": self.empty,
            "per_object": self.per_object(), "rise_while_listing": self.listing, "per_watcher": self.watcher,
        });
        line.to_string()
    }
}

pub fn table(rows: &[Row], memory: &[Memory]) -> String {
    let lines = rows.iter().map(Row::table_line).chain(memory.iter().map(Memory::table_line));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the report as a Markdown page, with the chart.
pub fn markdown(rows: &[Row], memory: &[Memory], chart: &Path) -> String {
    let chart = chart.file_name().unwrap_or_default().to_string_lossy();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let mut page = format!(
        "# The API server with many pods\n\nWritten by `hack/bench api --chart`, {}, on {cores} cores that the server shares with \
         the store and the clients. TLS, client certificates, RBAC; one member of kube-store.\n\n![cost]({chart})\n\n",
        jiff::Zoned::now().date()
    );
    page.push_str(
        "| bench | pods | clients | ours | unit | p50 ms | p99 ms | server µs/request | client CPU | peer | ratio | busy |\n",
    );
    page.push_str("|---|---|---|---|---|---|---|---|---|---|---|---|\n");
    for row in rows {
        let Round { p50_ms, p99_ms, server_cpu_us, client_share, .. } = &row.round;
        let (value, client) = (row.value(), client_share * 1e2);
        let Row { name, unit, clients, objects, .. } = row;
        let peer = row.compared().map_or("- | -".to_owned(), |(peer, ratio)| format!("{peer:.1} | {ratio:.2}"));
        let busy = row.limits.map(|limits| limits.to_string()).unwrap_or_default();
        page += &format!(
            "| {name} | {objects} | {clients} | {value:.1} | {unit} | {p50_ms:.2} | {p99_ms:.2} | {server_cpu_us:.0} | {client:.0} % | {peer} | {busy} |\n"
        );
    }
    page.push('\n');
    memory.iter().for_each(|memory| page += &format!("- {}\n", memory.table_line()));
    page
}

//! The policy table in the kernel. It is replaced in one transaction, and only if it differs.

use std::fmt::Write;

use anyhow::Context;
use netfilter::{LastCheck, nft};

use super::render::{FAMILY, TABLE};

#[derive(Debug, Default)]
pub struct Table {
    /// What was last written. `None` before the first sync, after a failed one, and after another process changed it.
    known: Option<AppliedTable>,
    last_check: LastCheck,
}

#[derive(Debug)]
struct AppliedTable {
    text: Option<String>,
    /// The table as nft lists it, which differs from the text that was written.
    listing: Option<String>,
}

impl Table {
    /// Writes the table `wanted`, or removes it. Returns whether anything had to be changed.
    pub async fn sync(&mut self, wanted: Option<String>) -> anyhow::Result<bool> {
        if self.known.as_ref().is_some_and(|known| known.text == wanted) {
            return Ok(false);
        }
        self.known = None;
        let script = update_script(read_table().await?.as_deref(), wanted.as_deref());
        if let Some(script) = &script {
            nft::apply(script).await.context("failed to write the NetworkPolicy nftables table")?;
        }
        let listing = read_table().await?;
        anyhow::ensure!(
            listing.is_some() == wanted.is_some(),
            "another process is modifying the NetworkPolicy nftables table"
        );
        self.known = Some(AppliedTable { text: wanted, listing });
        Ok(script.is_some())
    }

    /// Returns whether the table is unchanged. If not, the next sync writes it again.
    pub async fn is_intact(&mut self) -> anyhow::Result<bool> {
        let Some(AppliedTable { listing: Some(written), text: Some(text) }) = &self.known else { return Ok(true) };
        let check = async {
            let (is_same, probe) = (read_table().await?.as_ref() == Some(written), map_check_script(text));
            anyhow::Ok(is_same && (probe.is_empty() || nft::all_exist(&probe).await?))
        };
        if !self.last_check.unless_unchanged(check).await? {
            self.known = None;
        }
        Ok(self.known.is_some())
    }
}

pub(super) async fn read_table() -> anyhow::Result<Option<String>> {
    nft::list_table(FAMILY, TABLE).await.context("failed to read the NetworkPolicy nftables table")
}

/// Returns input for `nft --check` that fails if a map was flushed, which the table's listing does not show. It deletes
/// the first element of each map.
fn map_check_script(table: &str) -> String {
    let check = |map: &str| {
        let (_, elements) = table.split_once(&format!("map {map} {{"))?.1.split_once("elements = { ")?;
        Some(format!("delete element {FAMILY} {TABLE} {map} {{ {} }}\n", elements.split_once(" :")?.0))
    };
    declared_names(table, "map").filter_map(check).collect()
}

/// Returns the commands that turn the table `present` into `wanted`.
fn update_script(present: Option<&str>, wanted: Option<&str>) -> Option<String> {
    match (present, wanted) {
        (None, wanted) => wanted.map(str::to_owned),
        (Some(_), None) => Some(format!("delete table {FAMILY} {TABLE}\n")),
        (Some(present), Some(wanted)) => Some(flush_commands(present, wanted) + wanted),
    }
}

/// Base chains are flushed and refilled, never replaced. During a replacement both chains are hooked, and a packet
/// could pass the new one before it has rules and the old one after it has lost them.
fn flush_commands(present: &str, wanted: &str) -> String {
    let mut script = format!("flush table {FAMILY} {TABLE}\n");
    let stays = |name: &str| name.starts_with("filter-") && declared_names(wanted, "chain").any(|other| other == name);
    // Maps refer to chains, so they go first.
    for kind in ["map", "set", "chain"] {
        for name in declared_names(present, kind).filter(|name| !stays(name)) {
            let _ = writeln!(script, "delete {kind} {FAMILY} {TABLE} {name}");
        }
    }
    script
}

fn declared_names<'a>(table: &'a str, kind: &'a str) -> impl Iterator<Item = &'a str> {
    table.lines().filter_map(move |line| line.trim().strip_prefix(kind)?.strip_prefix(' ')?.strip_suffix(" {"))
}

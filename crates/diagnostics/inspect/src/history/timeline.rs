//! `coxswain history` without an object: the recent changes in a namespace or in the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use diagnosis::escape;
use jiff::SignedDuration;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;

use super::change::{Change, Field};
use super::helm::{self, Operation};
use crate::target::valid_namespace;
use crate::transport::{Error, Transport, get_json};

// A doc comment would replace the command's help.
#[derive(Debug, clap::Args)]
#[group(id = "timeline", conflicts_with = "object")]
pub struct Args {
    /// Without an object: list the changes in all namespaces, and those of cluster-scoped objects
    #[arg(short = 'A', long)]
    pub(super) all_namespaces: bool,
    /// Without an object: list only changes newer than this, for example 10m
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    since: Option<i64>,
    /// Without an object: also list the updates and deletions that controllers and nodes made
    #[arg(long)]
    controllers: bool,
    /// Without an object: list at most this many of the newest changes, up to 5000 [default: 500]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=5000))]
    limit: Option<u16>,
}

fn seconds(text: &str) -> Result<i64, String> {
    match gosyntax::duration::parse(text).map_err(|error| error.to_string())? {
        duration if duration < Duration::from_secs(1) => Err("must be at least 1s".to_owned()),
        duration => Ok(duration.as_secs().cast_signed()),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Timeline {
    retention_seconds: i64,
    pub warnings: Vec<String>,
    changes: Vec<Change>,
}

/// Requests the timeline that `args` select.
pub async fn fetch(api: &dyn Transport, namespace: &str, args: &Args) -> Result<Value, Error> {
    let mut path = "/apis/history.coxswain.io/v1".to_owned();
    if !args.all_namespaces {
        path += &format!("/namespaces/{}", utf8_percent_encode(valid_namespace(namespace)?, NON_ALPHANUMERIC));
    }
    path += &format!("/timeline?controllers={}", args.controllers);
    path.extend(args.since.map(|seconds| format!("&sinceSeconds={seconds}")));
    path.extend(args.limit.map(|limit| format!("&limit={limit}")));
    match get_json(api, &path).await {
        Ok(response) if response["kind"] == "Timeline" => Ok(response),
        Ok(_) | Err(Error::Api { code: 404, .. }) => {
            let message =
                "the API server has no timeline; it needs Coxswain's kube-apiserver 0.1.1 or later".to_owned();
            Err(Error::Api { code: 404, message })
        }
        Err(error) => Err(error),
    }
}

impl Timeline {
    /// Formats the changes for the terminal, oldest first.
    pub fn render(&self, namespace: &str, args: &Args) -> String {
        let scope = if args.all_namespaces { "the cluster".to_owned() } else { format!("namespace {namespace}") };
        let period = SignedDuration::from_secs(args.since.unwrap_or(i64::MAX).min(self.retention_seconds));
        let title = if self.changes.is_empty() { "No changes" } else { "Changes" };
        let mut lines = vec![format!("{title} in {scope} in the last {period:#}"), String::new()];
        let operations = helm::operations(&self.changes);
        let grouped = BTreeSet::from_iter(operations.values().flat_map(|it| it.members.iter().chain(&it.records)));
        for (index, change) in self.changes.iter().enumerate().filter(|(index, _)| !grouped.contains(index)) {
            let Some(operation) = operations.get(&index) else {
                lines.push(change.heading(args.all_namespaces));
                lines.extend(change.field_lines("    "));
                continue;
            };
            lines.push(change.helm_heading(operation, args.all_namespaces));
            for member in operation.members.iter().map(|index| &self.changes[*index]) {
                let action = member.action(member.namespace != change.namespace);
                lines.push(format!("    Revision {}  {action}", member.resource_version));
                lines.extend(member.field_lines("        "));
            }
        }
        if !self.changes.is_empty() {
            lines.push(String::new());
            lines.push("To print an object as it was before a change, use: KIND/NAME --before REVISION".to_owned());
        }
        let hint = if args.controllers { "" } else { " To include controllers' writes, add: --controllers" };
        lines.push(format!("Only kinds that you may read are listed.{hint}"));
        lines.iter().map(|line| escape(line) + "\n").collect()
    }
}

fn display_value(value: Option<&str>) -> &str {
    match value {
        None => "(none)",
        Some("") => "\"\"",
        Some(text) => text,
    }
}

impl Change {
    fn heading(&self, shows_namespace: bool) -> String {
        let mut line = format!("Revision {}  {}  {}", self.resource_version, self.time, self.action(shows_namespace));
        line.extend(self.user.as_ref().map(|user| format!(" by {user}")));
        line.extend(self.manager.as_ref().map(|manager| format!(" ({manager})")));
        line
    }

    /// The heading of the operation whose release record this change created.
    fn helm_heading(&self, operation: &Operation<'_>, shows_namespace: bool) -> String {
        let mut line = format!("Revision {}  {}  Helm release {}", self.resource_version, self.time, operation.release);
        line.extend(shows_namespace.then(|| format!(" in {}", self.namespace)));
        line += &match operation.revision {
            1 => "  install".to_owned(),
            revision => format!("  upgrade or rollback (v{revision})"),
        };
        line.extend(self.user.as_ref().map(|user| format!(" by {user}")));
        line
    }

    /// The object, and what was done to it.
    fn action(&self, shows_namespace: bool) -> String {
        let mut line = self.kind.to_lowercase();
        line.extend(self.api_version.split_once('/').map(|(group, _)| format!(".{group}")));
        line += &format!("/{}", self.name);
        if shows_namespace && !self.namespace.is_empty() {
            line += &format!(" in {}", self.namespace);
        }
        line + &match self.operation.as_str() {
            "Terminating" => "  deletion requested".to_owned(),
            operation => format!("  {}", operation.to_lowercase()),
        }
    }

    fn field_lines(&self, indent: &str) -> impl Iterator<Item = String> {
        let fields = self.fields.iter().map(move |Field { path, before, after }| {
            format!("{indent}{path}: {} -> {}", display_value(before.as_deref()), display_value(after.as_deref()))
        });
        fields.chain((self.omitted_fields > 0).then(|| format!("{indent}and {} more", self.omitted_fields)))
    }
}

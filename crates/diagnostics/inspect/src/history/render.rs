//! Formats a history for the terminal.

use std::time::{Duration, Instant};

use diagnosis::{escape, json_text};
use serde_json::Value;
use similar::TextDiff;

use super::{History, Version};

/// After this time, the remaining diffs are correct but not minimal.
const DIFF_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a heading for each version, oldest first, with its differences from the previous one.
pub fn diffs(name: &str, history: &History) -> String {
    let mut lines = vec![format!("History of {name} (kept for {})", history.retention())];
    let (mut previous, deadline) = (String::new(), Instant::now() + DIFF_TIMEOUT);
    for version in &history.versions {
        lines.extend([String::new(), heading(version, previous.is_empty())]);
        let mut object = version.object.clone();
        escape_lines(&mut object);
        let text = serde_saphyr::to_string(&object).unwrap_or_else(|_| json_text(&object));
        if version.operation != "Earliest" {
            let diff = TextDiff::configure().deadline(deadline).diff_lines(&previous, &text);
            lines.extend(diff.unified_diff().to_string().split_terminator('\n').map(str::to_owned));
        }
        previous = text;
    }
    let hint = match history {
        History { redacted: true, .. } => "Secret values are not kept.",
        History { current_uid: None, .. } => "To restore the object, add: --last | kubectl apply -f -",
        History { versions, .. } if versions.len() == 1 => "No changes are recorded.",
        _ => "To print a version as a manifest, add: --revision REVISION",
    };
    lines.extend([String::new(), hint.to_owned()]);
    lines.iter().map(|line| escape(line) + "\n").collect()
}

/// Escapes each line of embedded files. YAML then shows them as blocks, which are compared line by line.
fn escape_lines(value: &mut Value) {
    match value {
        Value::String(text) if text.contains('\n') => *text = Vec::from_iter(text.split('\n').map(escape)).join("\n"),
        Value::Array(items) => items.iter_mut().for_each(escape_lines),
        Value::Object(members) => members.values_mut().for_each(escape_lines),
        _ => {}
    }
}

fn heading(version: &Version, is_first: bool) -> String {
    let action = match (version.operation.as_str(), &version.manager) {
        ("Earliest", Some(manager)) if !is_first => format!("recreated by {manager}"),
        ("Earliest", None) if !is_first => "recreated".to_owned(),
        ("Earliest", Some(manager)) => format!("earliest known version, written by {manager}"),
        ("Earliest", None) => "earliest known version".to_owned(),
        ("Unrecorded", _) => "result of changes that were not recorded".to_owned(),
        (operation, Some(manager)) => format!("{} by {manager}", operation.to_lowercase()),
        (operation, None) => operation.to_lowercase(),
    };
    format!("Revision {}  {}  {action}", version.resource_version, version.time.as_deref().unwrap_or("time unknown"))
}

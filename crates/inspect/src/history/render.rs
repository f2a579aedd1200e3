//! Formats a history for the terminal.

use std::time::{Duration, Instant};

use similar::TextDiff;

use super::{History, Version};
use crate::{escape, json_text};

/// After this time, the remaining diffs are correct but not minimal.
const DIFF_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a heading for each version, oldest first, with its differences from the previous one.
pub fn diffs(name: &str, history: &History) -> String {
    let mut lines = vec![format!("History of {name} (kept for {})", history.retention())];
    let (mut previous, deadline) = (String::new(), Instant::now() + DIFF_TIMEOUT);
    for version in &history.versions {
        lines.extend([String::new(), heading(version)]);
        // Block scalars give a line-by-line diff of embedded files.
        let text = serde_saphyr::to_string(&version.object).unwrap_or_else(|_| json_text(&version.object));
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

fn heading(version: &Version) -> String {
    let action = match (version.operation.as_str(), &version.manager) {
        ("Earliest", Some(manager)) => format!("earliest known version, written by {manager}"),
        ("Earliest", None) => "earliest known version".to_owned(),
        ("Unrecorded", _) => "result of changes that were not recorded".to_owned(),
        (operation, Some(manager)) => format!("{} by {manager}", operation.to_lowercase()),
        (operation, None) => operation.to_lowercase(),
    };
    format!("Revision {}  {}  {action}", version.resource_version, version.time.as_deref().unwrap_or("time unknown"))
}

//! Decides whether `helm rollback` is an exact undo. It reverts a whole upgrade, and also later edits.

use serde_json::Value;

use crate::changes::correlation::{self, Culprit};
use crate::cluster::object::Object as _;
use crate::findings::risk::{self, Harm};
use crate::syntax::text;

pub struct Rollback {
    pub command: String,
    /// The other changes that it reverts.
    pub others: Vec<String>,
    pub harm: Option<Harm>,
}

/// Returns `None` unless the release's latest revision made the change. Helm stores each revision in a new Secret
/// before it writes the objects, and marks it as deployed or failed afterwards.
pub fn find_exact_rollback(changes: &[Value], culprit: &Culprit, release: &str, namespace: &str) -> Option<Rollback> {
    let (prefix, blamed) = (format!("sh.helm.release.v1.{release}.v"), &changes[culprit.position]);
    let is_record = |change: &Value| change["kind"] == "Secret" && change.text("/name").starts_with("sh.helm.release.");
    let revision = |change: &Value| {
        let number = change.text("/name").strip_prefix(&prefix)?.parse::<u32>().ok();
        number.filter(|_| is_record(change) && change["namespace"] == namespace)
    };
    let start = changes.iter().rposition(|change| change["operation"] == "Created" && revision(change).is_some())?;
    let latest = revision(&changes[start]).filter(|latest| *latest > 1)?;
    let end = changes.iter().rposition(|change| revision(change) == Some(latest)).filter(|end| *end > start);
    let upgrade = start..end.unwrap_or(changes.len());
    let is_by_upgrade = |change: &Value| {
        change["user"] == changes[start]["user"] && change["manager"].as_str().is_none_or(|it| it.starts_with("helm"))
    };
    if !upgrade.contains(&culprit.position) || !is_by_upgrade(blamed) {
        return None;
    }
    let written =
        Vec::from_iter(changes[upgrade.clone()].iter().filter(|it| is_by_upgrade(it)).map(correlation::object));
    let (mut others, mut harm) = (Vec::new(), None);
    for (position, change) in changes.iter().enumerate().skip(start).filter(|(_, change)| !is_record(change)) {
        let (object, operation) = (correlation::object(change), correlation::operation(change));
        if !written.contains(&object) || (position == culprit.position && operation != "Updated") {
            continue;
        }
        let is_other = |field: &&Value| {
            let path = field.text("/path");
            !is_generated_metadata(path) && (position != culprit.position || !culprit.paths().contains(&path))
        };
        let fields = Vec::from_iter(change.items("/fields").filter(is_other).cloned());
        others.extend(fields.iter().map(|field| format!("{} of {object}", field.text("/path"))));
        if operation != "Updated" || change.int("/omittedFields") > 0 {
            others.push(object.to_string());
        } else if fields.is_empty() {
            continue;
        }
        harm = harm.or_else(|| risk::undo_harm(&object.kind, operation, &fields, None));
    }
    let command =
        format!("helm rollback {} {} -n {}", text::shell_word(release), latest - 1, text::shell_word(namespace));
    Some(Rollback { command, others, harm })
}

/// Labels and annotations that follow from the chart's version or from other objects.
fn is_generated_metadata(path: &str) -> bool {
    let key = path.split_once("metadata.").unwrap_or_default().1;
    ["checksum", "hash", "helm.sh/chart", "app.kubernetes.io/version"].iter().any(|part| key.contains(part))
}

//! Finds the changes of a timeline that one Helm install, upgrade or rollback made.
//!
//! Helm creates a release record, changes the objects, and then sets the record's status. The dashboard's
//! `model/helm.ts` applies the same rules.

use std::collections::BTreeMap;

use super::change::Change;

/// One revision of a release.
#[derive(Debug, PartialEq)]
pub struct Operation<'a> {
    pub release: &'a str,
    pub revision: u32,
    /// The indexes of the changes to the release's objects.
    pub members: Vec<usize>,
    /// The indexes of the other writes to the release's records.
    pub records: Vec<usize>,
}

/// The release and revision of a record.
fn release_record(change: &Change) -> Option<(&str, u32)> {
    let (release, revision) = change.name.strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?;
    matches!(&*change.kind, "Secret" | "ConfigMap").then_some((release, revision.parse().ok()?))
}

fn is_by_helm(change: &Change) -> bool {
    change.manager.as_ref().is_some_and(|manager| manager.to_lowercase().starts_with("helm"))
}

/// Returns each finished operation by the index of the change that created its record.
pub fn operations(changes: &[Change]) -> BTreeMap<usize, Operation<'_>> {
    let (mut all, mut candidates) = (BTreeMap::new(), BTreeMap::<usize, Vec<usize>>::new());
    for (start, first) in changes.iter().enumerate().filter(|(_, it)| it.operation == "Created") {
        let Some((release, revision)) = release_record(first) else { continue };
        let is_own =
            |it: &Change| it.namespace == first.namespace && release_record(it).is_some_and(|it| it.0 == release);
        let is_end = |it: &Change| {
            is_own(it) && it.name == first.name && it.fields.iter().any(|field| field.path == "metadata.labels.status")
        };
        let rest = changes[start + 1..].iter().take_while(|it| !(is_own(it) && it.operation == "Created"));
        let Some(end) = rest.enumerate().find(|(_, it)| is_end(it)).map(|(offset, _)| start + 1 + offset) else {
            continue;
        };
        // Helm first deletes the records that exceed --history-max.
        let is_pruned = |index: &usize| {
            let it = &changes[*index];
            is_own(it) && it.operation == "Deleted" && revision > 1
        };
        let mut records = Vec::from_iter((0..start).rev().take_while(is_pruned));
        for (index, change) in changes.iter().enumerate().take(end + 1).skip(start + 1) {
            // Creations and deletions have no field manager.
            let is_near = change.manager.is_none() && ["", &first.namespace].contains(&&*change.namespace);
            if is_own(change) {
                records.push(index);
            } else if change.user == first.user && release_record(change).is_none() && (is_near || is_by_helm(change)) {
                candidates.entry(index).or_default().push(start);
            }
        }
        all.insert(start, Operation { release, revision, members: Vec::new(), records });
    }
    for (index, mut starts) in candidates {
        // Among operations that ran at the same time, the namespace and name decide.
        if starts.len() > 1 {
            let change = &changes[index];
            starts.retain(|it| changes[*it].namespace == change.namespace && change.name.contains(all[it].release));
        }
        if let [start] = starts[..] {
            all.entry(start).and_modify(|operation| operation.members.push(index));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each line is `OPERATION NAME [MANAGER [USER]]`. A name with a dot is a release record.
    fn group(lines: &[&str]) -> Vec<(usize, String, Vec<usize>, Vec<usize>)> {
        let changes = Vec::from_iter(lines.iter().map(|line| {
            let words = Vec::from_iter(line.split(' '));
            let prefix = if words[1].contains('.') { "sh.helm.release.v1." } else { "" };
            let change = json!({
                "time": "", "resourceVersion": "", "apiVersion": "v1", "kind": "Secret", "namespace": "n",
                "operation": words[0], "name": format!("{prefix}{}", words[1]), "manager": words.get(2),
                "user": words.get(3).unwrap_or(&"ann"), "omittedFields": 0,
                "fields": [{"path": if words[0] == "Updated" { "metadata.labels.status" } else { "" }}],
            });
            serde_json::from_value(change).expect("a change")
        }));
        let found = operations(&changes).into_iter();
        found.map(|(start, it)| (start, format!("{} {}", it.release, it.revision), it.members, it.records)).collect()
    }

    #[test]
    fn an_upgrade_has_only_helms_writes() {
        let found = group(&[
            "Deleted a.v1",
            "Created a.v3",
            "Created new",
            "Updated settings helm",
            "Updated edited kubectl-edit",
            "Updated other helm bob",
            "Updated a.v2 Helm",
            "Updated a.v3 Helm",
            "Created later",
        ]);
        assert_eq!(found, [(1, "a 3".to_owned(), vec![2, 3], vec![0, 6, 7])]);
    }

    #[test]
    fn unfinished_and_ambiguous_changes_stay_apart() {
        assert_eq!(group(&["Created a.v1", "Created x", "Created a.v2", "Updated a.v1 Helm"]), []);
        let found =
            group(&["Created db.v1", "Created web.v1", "Created web", "Created x", "Updated db.v1", "Updated web.v1"]);
        assert_eq!(found, [(0, "db 1".to_owned(), vec![], vec![4]), (1, "web 1".to_owned(), vec![2], vec![5])]);
    }
}

//! Keeps a summary of each CRD that omits its schemas, which are most of its size. Each revision is decoded only once.

use std::collections::{BTreeMap, BTreeSet};

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use apiserver_storage::cache::{CachedObjectRef, Entry};
use skim::{Fields, Skim};

use super::names;

const SUMMARY: Fields = Fields::Except(&[
    // kubectl keeps the whole definition in another annotation.
    (
        "metadata",
        Fields::Except(&[
            ("managedFields", Fields::None),
            ("annotations", Fields::Only(&[(names::APPROVED, Fields::All)])),
        ]),
    ),
    ("spec", Fields::Except(&[("versions", Fields::Except(&[("schema", Fields::None)]))])),
]);

/// Cached CRDs, and their summaries in the same order.
pub(super) type GroupCrds = (Vec<CachedObjectRef>, Vec<CustomResourceDefinition>);

/// Each cached CRD with its summary, in the order of the last update. `None` marks a decoding error, which has been
/// logged.
#[derive(Default)]
pub struct CrdSummaries(Vec<(CachedObjectRef, Option<Box<CustomResourceDefinition>>)>);

impl CrdSummaries {
    /// Replaces the entries, and returns the groups in which a CRD was added, changed or removed. It relies on the
    /// cache's order by name; entries in another order may be decoded again.
    pub(crate) fn update(&mut self, entries: Vec<CachedObjectRef>) -> BTreeSet<String> {
        let (mut before, mut known) = (std::mem::take(&mut self.0).into_iter().peekable(), Vec::new());
        let mut groups = BTreeSet::new();
        let mut changed =
            |summary: Option<&CustomResourceDefinition>| groups.extend(summary.map(|crd| crd.spec.group.clone()));
        for entry in entries {
            let mut same = None;
            while let Some((old, summary)) = before.next_if(|(old, _)| old.key() <= entry.key()) {
                if old.revision() == entry.revision() && old.key() == entry.key() {
                    same = Some(summary);
                } else {
                    changed(summary.as_deref());
                }
            }
            known.push((entry, same));
        }
        let new = known.iter().filter(|(_, same)| same.is_none()).map(|(entry, _)| entry);
        let new = super::parallel::map(new.collect(), |entry| summarize(&entry.entry()));
        let mut new = new.into_iter().inspect(|summary| changed(summary.as_deref()));
        self.0.extend(known.into_iter().map(|(entry, same)| (entry, same.or_else(|| new.next()).flatten())));
        before.for_each(|(_, summary)| changed(summary.as_deref()));
        groups
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&CachedObjectRef, &CustomResourceDefinition)> {
        self.0.iter().filter_map(|(entry, summary)| Some((entry, summary.as_deref()?)))
    }

    /// Returns the CRDs of each of these groups, even if it has none.
    pub(super) fn in_groups(&self, groups: &BTreeSet<String>) -> BTreeMap<String, GroupCrds> {
        let mut found: BTreeMap<_, _> = groups.iter().map(|group| (group.clone(), GroupCrds::default())).collect();
        for (entry, summary) in self.iter() {
            if let Some((entries, summaries)) = found.get_mut(&summary.spec.group) {
                entries.push(entry.clone());
                summaries.push(summary.clone());
            }
        }
        found
    }
}

/// Returns the `openAPIV3Schema` of each version of a cached CRD.
pub(super) fn schemas(crd: &[u8]) -> Vec<Option<&[u8]>> {
    fn member<'a>(object: &'a [u8], wanted: &str) -> Option<&'a [u8]> {
        let mut found = None;
        let scanned = Skim::<skim::Error>::new(object).members(|json, name| {
            json.skip().map(|value| found = found.or((name == wanted.as_bytes()).then_some(value)))
        });
        scanned.ok().and(found)
    }
    let (versions, mut schemas) = (member(crd, "spec").and_then(|spec| member(spec, "versions")), Vec::new());
    let schema = |version| member(member(version, "schema")?, "openAPIV3Schema").filter(|json| json.starts_with(b"{"));
    // A CRD that has a summary has a list here, or no versions.
    let _ = Skim::<skim::Error>::new(versions.unwrap_or_default())
        .items(|json| json.skip().map(|it| schemas.push(schema(it))));
    schemas
}

fn summarize(entry: &Entry) -> Option<Box<CustomResourceDefinition>> {
    let mut json = Vec::new();
    let pruned = skim::prune(&mut Skim::new(&entry.body), SUMMARY, &mut json).map_err(|error| format!("{error:?}"));
    let summary = pruned.and_then(|()| {
        serde_json::from_slice(&json).and_then(serde_json::from_value).map_err(|error| error.to_string())
    });
    let log = |error: &_| tracing::error!(name = entry.name(), %error, "failed to decode CustomResourceDefinition");
    summary.inspect_err(log).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use apiserver_model::catalog::Catalog;
    use apiserver_model::object::{self, EventType};
    use apiserver_rest::write::crd::{GROUP, PLURAL};
    use serde_json::json;

    use super::*;

    fn entry(revision: u64, group: &str) -> Arc<Entry> {
        named("a", revision, group)
    }

    fn named(name: &str, revision: u64, group: &str) -> Arc<Entry> {
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {}}});
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name},
            "spec": {"group": group, "scope": "Cluster", "names": {"plural": "as", "kind": "A"}, "versions": [version]},
        });
        let kind = Catalog::builtin().find(GROUP, "v1", PLURAL).expect("built in").clone();
        Entry::decode(&kind, EventType::Added, name, &object::encode(&definition), revision).expect("JSON").0.into()
    }

    #[test]
    fn a_revision_is_decoded_once() {
        let mut summaries = CrdSummaries::default();
        let mut spec = |entry: Arc<Entry>| {
            summaries.update(vec![entry.into()]);
            summaries.iter().next().expect("one CRD").1.spec.clone()
        };
        assert_eq!(spec(entry(1, "first")).versions[0].schema, None);
        assert_eq!(spec(entry(1, "not looked at")).group, "first");
        assert_eq!(spec(entry(2, "second")).group, "second");
    }

    #[test]
    fn only_groups_with_a_changed_crd_are_reported() {
        let mut summaries = CrdSummaries::default();
        for (crds, expected) in [
            (&[("a", 1, "x"), ("b", 2, "y"), ("c", 3, "x"), ("d", 4, "z")][..], &["x", "y", "z"][..]),
            (&[("a", 1, "x"), ("b", 2, "y"), ("c", 3, "x"), ("d", 4, "z")], &[]),
            (&[("a", 1, "x"), ("b", 5, "y"), ("c", 3, "x"), ("d", 4, "z")], &["y"]),
            (&[("b", 5, "y"), ("c", 3, "x")], &["x", "z"]),
            (&[("a", 6, "w"), ("b", 5, "y"), ("c", 7, "y")], &["w", "x", "y"]),
        ] {
            let entries = crds.iter().map(|&(name, revision, group)| named(name, revision, group).into()).collect();
            assert_eq!(Vec::from_iter(summaries.update(entries)), expected, "{crds:?}");
        }
        let members = summaries.in_groups(&["x", "y"].map(str::to_owned).into());
        assert_eq!(Vec::from_iter(members.values().map(|(entries, _)| entries.len())), [0, 2]);
    }
}

//! The table of popular operators, whose rows `operators.txt` describes.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::cluster::object::Object as _;
use features::{Features, Version};
use serde_json::Value;

/// The columns after the API group. Absent ones are empty.
pub type Row = [&'static str; 3];

static TABLE: LazyLock<Vec<[&str; 5]>> = LazyLock::new(|| {
    let lines = include_str!("operators.txt").lines().map(str::split_whitespace);
    lines.map(|mut words| std::array::from_fn(|_| words.next().unwrap_or_default())).collect()
});

/// The rows of one type for an API group.
pub fn rows(tag: &str, group: &str) -> impl Iterator<Item = Row> {
    TABLE.iter().filter(move |row| row[0] == tag && [group, "*"].contains(&row[1])).map(|row| [row[2], row[3], row[4]])
}

/// Like [`rows`], but only those whose first column is `*` or a comma-separated list with `item`.
pub fn rows_with(tag: &str, group: &str, item: &str) -> impl Iterator<Item = Row> {
    rows(tag, group).filter(move |row| row[0] == "*" || row[0].split(',').any(|it| it == item))
}

/// The comma-separated name suffixes of the workload that reconciles a known kind.
pub fn controller_name_suffixes(object: &Value) -> Option<&'static str> {
    rows_with("controller", object.group(), object.text("/kind")).next().map(|row| row[1])
}

/// Whether the kind deploys other objects, as those of Flux and Argo CD do.
pub fn is_gitops_deployer(group: &str, kind: &str) -> bool {
    rows_with("deployer", group, kind).next().is_some()
}

pub fn is_built_in(group: &str) -> bool {
    static GROUPS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
        let rows = [api::resources::all(), api::resources::gated(Features::of(Version::LATEST))].concat();
        rows.iter().map(|row| row.group.to_string()).collect()
    });
    GROUPS.contains(group)
}

/// Whether two API groups belong to one project, as `cert-manager.io` and `acme.cert-manager.io` do.
pub fn is_same_project(group: &str, other: &str) -> bool {
    group.rsplit('.').take(2).eq(other.rsplit('.').take(2))
}

pub fn has_custom_owner(object: &Value) -> bool {
    object.items("/metadata/ownerReferences").any(|owner| !is_built_in(owner.group()))
}

//! Resolves resource names through API discovery.

use diagnosis::Resource;
use serde_json::Value;

use crate::transport::{Error, Transport, get_json};

/// Finds a resource type by kind, plural, singular or short name, optionally followed by `.GROUP` or `.VERSION.GROUP`.
///
/// The first match in the server's order of preference wins. An unavailable group is an error only if nothing matches.
pub async fn resolve(api: &dyn Transport, name: &str) -> Result<Resource, Error> {
    let lowercase = name.to_lowercase();
    let (short, qualifier) = lowercase.split_once('.').unwrap_or((&lowercase, ""));
    if matches!(qualifier, "" | "v1" | "v1.")
        && let Some(found) = find(&get_json(api, "/api/v1").await?, "", "v1", short)
    {
        return Ok(found);
    }
    let (groups, mut failure) = (get_json(api, "/apis").await?, None);
    for (group, version) in candidate_group_versions(&groups, qualifier) {
        match get_json(api, &format!("/apis/{group}/{version}")).await.map(|list| find(&list, group, version, short)) {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => {}
            Err(error) => failure = Some(format!(" (discovery of {group}/{version} failed: {error})")),
        }
    }
    Err(Error::Invalid(format!("the server doesn't have a resource type {name:?}{}", failure.unwrap_or_default())))
}

/// The types in an aggregated discovery document that can be listed and watched. `None` for another document.
pub fn watchable_resources(discovery: &Value) -> Option<Vec<Resource>> {
    let mut all = Vec::<Resource>::new();
    for group in discovery.get("items").map(items)? {
        let first = all.len();
        // The preferred version comes first.
        for version in items(&group["versions"]) {
            for resource in items(&version["resources"]) {
                let [group, version, kind, plural] = [
                    &group["metadata"]["name"],
                    &version["version"],
                    &resource["responseKind"]["kind"],
                    &resource["resource"],
                ]
                .map(|text| text.as_str().unwrap_or_default().to_owned());
                let can = |verb: &&str| items(&resource["verbs"]).iter().any(|own| own == verb);
                if ["list", "watch"].iter().all(can) && all[first..].iter().all(|known| known.plural != plural) {
                    all.push(Resource { group, version, kind, plural, namespaced: resource["scope"] == "Namespaced" });
                }
            }
        }
    }
    Some(all)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The group versions to search. As in kubectl, a prefix of the group is enough.
fn candidate_group_versions<'a>(groups: &'a Value, qualifier: &str) -> Vec<(&'a str, &'a str)> {
    let mut all = Vec::new();
    for group in items(&groups["groups"]) {
        let name = group["name"].as_str().unwrap_or_default();
        let mut versions = Vec::from_iter(items(&group["versions"]).iter().filter_map(|it| it["version"].as_str()));
        versions.sort_by_key(|version| group["preferredVersion"]["version"] != *version);
        versions.retain(|version| name.starts_with(qualifier) || qualifier.split_once('.') == Some((version, name)));
        all.extend(versions.into_iter().map(|version| (name, version)));
    }
    all.sort_by_key(|(name, _)| *name != qualifier);
    all
}

fn find(list: &Value, group: &str, version: &str, wanted: &str) -> Option<Resource> {
    items(&list["resources"]).iter().find_map(|resource| {
        let (plural, kind) = (resource["name"].as_str()?, resource["kind"].as_str()?);
        let mut aliases = items(&resource["shortNames"]).iter().chain([&resource["singularName"]]);
        let is_named = plural == wanted || kind.eq_ignore_ascii_case(wanted) || aliases.any(|alias| alias == wanted);
        (is_named && !wanted.is_empty() && !plural.contains('/')).then(|| {
            let [group, version, kind, plural] = [group, version, kind, plural].map(str::to_owned);
            Resource { group, version, kind, plural, namespaced: resource["namespaced"] == true }
        })
    })
}

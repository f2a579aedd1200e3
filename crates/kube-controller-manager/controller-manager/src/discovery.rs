//! API discovery, for garbage collection, namespace deletion and the informers.

use std::collections::{BTreeMap, BTreeSet};

use client::kube::core::discovery::v2::APIVersionDiscovery;
use client::kube::{self, Client};
use controllers::Kind;

/// A served kind in its preferred version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiResourceInfo {
    pub kind: Kind,
    pub namespaced: bool,
    pub verbs: Vec<String>,
}

impl ApiResourceInfo {
    pub fn supports(&self, verbs: &[&str]) -> bool {
        verbs.iter().all(|verb| self.verbs.iter().any(|known| known == verb))
    }
}

/// All served kinds by `plural.group`, and the discovery errors.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    pub kinds: BTreeMap<String, ApiResourceInfo>,
    pub errors: Vec<String>,
    /// The groups for which discovery failed.
    pub failed_groups: BTreeSet<String>,
}

impl Discovery {
    pub fn serves(&self, kind: &Kind) -> bool {
        self.kinds.get(&group_resource(kind)).is_some_and(|served| served.supports(&["list", "watch"]))
    }

    /// Keeps the previous kinds of the groups for which discovery failed, because they probably still exist.
    #[must_use]
    pub fn keeping_failed_groups(mut self, before: &Self) -> Self {
        for (name, served) in before.kinds.iter().filter(|(_, served)| self.failed_groups.contains(&*served.kind.group))
        {
            self.kinds.entry(name.clone()).or_insert_with(|| served.clone());
        }
        self
    }

    /// Finds the kind of an owner reference, which may be in lower case.
    pub fn by_kind(&self, group: &str, kind: &str) -> Option<&ApiResourceInfo> {
        let is_meant = |candidate: &str| candidate == kind || candidate.to_lowercase() == kind;
        self.kinds.values().find(|served| served.kind.group == group && is_meant(&served.kind.kind))
    }
}

/// Returns `plural.group`, such as `deployments.apps` or `pods.`, as upstream prints it in namespace conditions.
pub fn group_resource(kind: &Kind) -> String {
    format!("{}.{}", kind.plural, kind.group)
}

/// Runs aggregated discovery. A stale group version is recorded in the result instead of failing the call.
pub async fn discover(client: &Client) -> Result<Discovery, kube::Error> {
    let (core, groups) =
        futures::try_join!(client.list_core_api_versions_aggregated(), client.list_api_groups_aggregated())?;
    let mut found = Discovery::default();
    for group in core.items.into_iter().chain(groups.items) {
        let name = group.metadata.and_then(|metadata| metadata.name).unwrap_or_default();
        for version in group.versions {
            found.add(&name, version);
        }
    }
    Ok(found)
}

impl Discovery {
    /// The first version of a kind wins, because discovery lists the preferred one first.
    fn add(&mut self, group: &str, found: APIVersionDiscovery) {
        let version = found.version.unwrap_or_default();
        if found.freshness.as_deref() == Some("Stale") {
            self.errors.push(format!("{group}/{version}: stale GroupVersion discovery: {group}/{version}"));
            self.failed_groups.insert(group.to_owned());
            return;
        }
        for resource in found.resources {
            let kind = Kind {
                group: group.to_owned().into(),
                version: version.clone().into(),
                kind: resource.response_kind.and_then(|kind| kind.kind).unwrap_or_default().into(),
                plural: resource.resource.unwrap_or_default().into(),
            };
            let namespaced = resource.scope.as_deref() == Some("Namespaced");
            self.kinds.entry(group_resource(&kind)).or_insert(ApiResourceInfo {
                namespaced,
                verbs: resource.verbs,
                kind,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preferred_version_counts_and_a_stale_one_is_unknown() {
        let version = |version: &str, freshness: &str| APIVersionDiscovery {
            version: Some(version.into()),
            freshness: Some(freshness.into()),
            resources: serde_json::from_value(
                serde_json::json!([{"resource": "tides", "responseKind": {"kind": "Tide"},
                "scope": "Namespaced", "verbs": ["list", "watch"]}]),
            )
            .expect("resources"),
        };
        let mut found = Discovery::default();
        found.add("sea", version("v2", "Current"));
        found.add("sea", version("v1", "Current"));
        found.add("sky", version("v1", "Stale"));
        let served = &found.kinds["tides.sea"];
        assert!(
            served.namespaced
                && served.supports(&["list"])
                && served.kind.version == "v2"
                && served.kind.kind == "Tide"
        );
        assert_eq!(["Tide", "tide", "TIDE"].map(|kind| found.by_kind("sea", kind).is_some()), [true, true, false]);
        assert!(found.kinds.len() == 1 && found.failed_groups.contains("sky"), "{found:?}");
    }
}

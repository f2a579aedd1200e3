//! Merges the resources of aggregated API servers into this server's discovery documents.

use std::cmp::Reverse;

use serde_json::{Map, Value, json};

use super::RoutingTable;
use super::remote::RemoteServer;
use crate::crd::version_rank;

pub fn path(group: &str, version: &str) -> String {
    if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") }
}

/// Returns the URL of a group version's document in a server's OpenAPI v3 index.
pub fn openapi_document_url(index: &Value, group: &str, version: &str) -> Option<String> {
    let path = path(group, version);
    index["paths"][path.trim_start_matches('/')]["serverRelativeURL"].as_str().map(str::to_owned)
}

/// Converts an APIResourceList to aggregated discovery, which nests subresources under their resources.
pub fn resources(list: &Value, group: &str, version: &str) -> Vec<Value> {
    let mut found: Vec<Value> = Vec::new();
    for listed in list["resources"].as_array().into_iter().flatten() {
        let name = listed["name"].as_str().unwrap_or_default();
        let (resource, sub) = name.split_once('/').map_or((name, None), |(resource, sub)| (resource, Some(sub)));
        let at = found.iter().position(|state| state["resource"] == resource).unwrap_or_else(|| {
            // Metrics adapters list only subresources.
            let none = json!({"group": "", "version": "", "kind": ""});
            found.push(
                json!({"resource": resource, "responseKind": none, "scope": scope(listed), "singularResource": ""}),
            );
            found.len() - 1
        });
        let own = |field: &str, instead: &str| match listed[field].as_str() {
            Some(text) if !text.is_empty() => text.to_owned(),
            _ => instead.to_owned(),
        };
        let kind = json!({"group": own("group", group), "version": own("version", version), "kind": listed["kind"]});
        let Some(entry) = found[at].as_object_mut() else { continue };
        match sub {
            Some(sub) => {
                let below = entry.entry("subresources").or_insert_with(|| json!([]));
                if let Some(below) = below.as_array_mut() {
                    below.push(json!({"subresource": sub, "responseKind": kind, "verbs": listed["verbs"]}));
                }
            }
            None => fill_resource_entry(entry, listed, kind),
        }
    }
    found
}

/// Returns the resources of a group version in an APIGroupDiscoveryList, unless it is missing or stale.
pub(super) fn aggregated_resources(list: &Value, group: &str, version: &str) -> Option<Vec<Value>> {
    let item = list["items"].as_array()?.iter().find(|item| DiscoveryFormat::Aggregated.name(item) == group)?;
    let entry = item["versions"].as_array()?.iter().find(|entry| entry["version"] == version)?;
    if entry["freshness"] == "Stale" {
        return None;
    }
    let mut resources = entry["resources"].as_array().cloned().unwrap_or_default();
    for resource in &mut resources {
        default_response_kind(resource)?;
        for subresource in resource.get_mut("subresources").and_then(Value::as_array_mut).into_iter().flatten() {
            default_response_kind(subresource)?;
        }
    }
    Some(resources)
}

/// Older versions of client-go panic without a `responseKind`. Returns `None` if the entry is not an object.
fn default_response_kind(entry: &mut Value) -> Option<()> {
    let kind = entry.as_object_mut()?.entry("responseKind").or_insert(Value::Null);
    if kind.is_null() {
        *kind = json!({"group": "", "version": "", "kind": ""});
    }
    Some(())
}

fn scope(listed: &Value) -> &str {
    if listed["namespaced"] == true { "Namespaced" } else { "Cluster" }
}

fn fill_resource_entry(entry: &mut Map<String, Value>, listed: &Value, kind: Value) {
    entry.insert("responseKind".to_owned(), kind);
    entry.insert("scope".to_owned(), scope(listed).into());
    for (from, to) in [("singularName", "singularResource"), ("verbs", "verbs")] {
        entry.insert(to.to_owned(), listed[from].clone());
    }
    for field in ["shortNames", "categories"] {
        if !listed[field].is_null() {
            entry.insert(field.to_owned(), listed[field].clone());
        }
    }
}

/// The two forms in which groups are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscoveryFormat {
    /// APIGroup
    Plain,
    /// APIGroupDiscovery
    Aggregated,
}

impl DiscoveryFormat {
    fn name(self, group: &Value) -> &str {
        let name = match self {
            Self::Plain => &group["name"],
            Self::Aggregated => &group["metadata"]["name"],
        };
        name.as_str().unwrap_or_default()
    }

    fn group(self, name: &str) -> Value {
        match self {
            Self::Plain => json!({"name": name, "versions": []}),
            Self::Aggregated => json!({"metadata": {"name": name, "creationTimestamp": null}, "versions": []}),
        }
    }

    fn version(self, remote: &RemoteServer) -> Value {
        let version = &remote.version;
        match self {
            Self::Plain => json!({"groupVersion": format!("{}/{version}", remote.group), "version": version}),
            Self::Aggregated => {
                let state = remote.state();
                let freshness = if remote.has_current_discovery() { "Current" } else { "Stale" };
                let mut entry = json!({"version": version, "freshness": freshness});
                if let Some(resources) = state.resources.as_ref().filter(|resources| !resources.is_empty()) {
                    entry["resources"] = resources.clone().into();
                }
                entry
            }
        }
    }
}

/// Adds the aggregated APIs to a list of groups, and sorts all groups by priority.
pub fn merge(groups: &mut Vec<Value>, form: DiscoveryFormat, versions: &RoutingTable) {
    for remote in versions.remotes().filter(|remote| !remote.group.is_empty()) {
        let at = groups.iter().position(|group| form.name(group) == remote.group).unwrap_or_else(|| {
            groups.push(form.group(&remote.group));
            groups.len() - 1
        });
        if let Some(listed) = groups[at]["versions"].as_array_mut() {
            listed.retain(|version| version["version"] != *remote.version);
            listed.push(form.version(remote));
        }
    }
    for group in groups.iter_mut() {
        let name = form.name(group).to_owned();
        let Some(listed) = group["versions"].as_array_mut() else { continue };
        listed.sort_by_cached_key(|version| {
            let version = version["version"].as_str().unwrap_or_default();
            (Reverse((versions.priority(&name, version).version, version_rank(version))), version.to_owned())
        });
        if form == DiscoveryFormat::Plain {
            group["preferredVersion"] = group["versions"][0].clone();
        }
    }
    groups.sort_by_cached_key(|group| {
        let name = form.name(group);
        let listed = group["versions"].as_array().into_iter().flatten();
        let highest =
            listed.map(|version| versions.priority(name, version["version"].as_str().unwrap_or_default()).group);
        (Reverse(highest.max()), name.to_owned())
    });
}

/// Adds the document URLs of aggregated APIs to the OpenAPI v3 index.
pub fn merge_openapi_index(index: &mut Value, versions: &RoutingTable) {
    for remote in versions.remotes() {
        let (state, path) = (remote.state(), path(&remote.group, &remote.version));
        let converted = state.converted.as_ref().map(|document| format!("/openapi/v3{path}?hash={}", document.hash));
        if let Some(url) = state.openapi.clone().or(converted) {
            index["paths"][path.trim_start_matches('/')] = json!({"serverRelativeURL": url});
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;

    use super::*;

    fn service(group: &str, version: &str, priority: i32, local: bool) -> APIService {
        let mut object = json!({"metadata": {"name": format!("{version}.{group}")}, "spec": {"group": group,
            "version": version, "groupPriorityMinimum": priority, "versionPriority": 1}});
        if !local {
            object["spec"]["service"] = json!({"namespace": "n", "name": "s"});
            object["spec"]["insecureSkipTLSVerify"] = true.into();
        }
        serde_json::from_value(object).expect("an APIService")
    }

    #[test]
    fn aggregated_groups_are_merged_by_priority() {
        let objects =
            [service("m.io", "v1", 100, false), service("a.io", "v2", 20, false), service("a.io", "v1", 7, true)];
        let versions = RoutingTable::of(objects.iter().map(|object| (object, false)), &RoutingTable::default(), None);
        let own = |group: &str| json!({"name": group, "versions": [{"groupVersion": format!("{group}/v1"), "version": "v1"}]});
        let mut groups = vec![own("a.io"), own("apps")];
        merge(&mut groups, DiscoveryFormat::Plain, &versions);
        let listed: Vec<String> = groups
            .iter()
            .map(|group| {
                format!(
                    "{} {} {}",
                    group["name"], group["preferredVersion"]["version"], group["versions"][1]["version"]
                )
            })
            .collect();
        assert_eq!(listed, [r#""apps" "v1" null"#, r#""m.io" "v1" null"#, r#""a.io" "v2" "v1""#]);
        let mut groups = Vec::new();
        merge(&mut groups, DiscoveryFormat::Aggregated, &versions);
        assert_eq!(groups[0]["versions"], json!([{"version": "v1", "freshness": "Stale"}]));
    }

    #[test]
    fn subresources_stand_below_their_resources() {
        let list = json!({"resources": [
            {"name": "as/status", "singularName": "", "namespaced": true, "kind": "A", "verbs": ["get"]},
            {"name": "as", "singularName": "a", "namespaced": true, "kind": "A", "verbs": ["list"], "shortNames": ["x"]},
        ]});
        let kind = json!({"group": "g", "version": "v1", "kind": "A"});
        let expected = json!([{"resource": "as", "responseKind": kind, "scope": "Namespaced", "singularResource": "a",
            "verbs": ["list"], "shortNames": ["x"],
            "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["get"]}]}]);
        assert_eq!(Value::from(resources(&list, "g", "v1")), expected);
    }

    #[test]
    fn a_parent_that_is_not_listed_has_the_scope_of_its_subresource() {
        let list = json!({"resources": [{"name": "pods/cpu", "namespaced": true}]});
        assert_eq!(resources(&list, "g", "v1")[0]["scope"], "Namespaced");
    }

    #[test]
    fn resources_are_read_from_aggregated_discovery() {
        let list = json!({"items": [{"metadata": {"name": "g"}, "versions": [
            {"version": "v1", "resources": [{"resource": "as"}]},
            {"version": "v2", "freshness": "Stale"},
            {"version": "v3", "resources": [1]},
        ]}]});
        let expected = json!({"resource": "as", "responseKind": {"group": "", "version": "", "kind": ""}});
        let found = ["v1", "v2", "v3", "v4"].map(|version| aggregated_resources(&list, "g", version));
        assert_eq!(found, [Some(vec![expected]), None, None, None]);
    }

    #[test]
    fn an_available_version_is_stale_until_its_resources_are_known() {
        let remote = RemoteServer::new(&service("m.io", "v1", 100, false), true, None).expect("it has a Service");
        assert_eq!(DiscoveryFormat::Aggregated.version(&remote)["freshness"], "Stale");
    }
}

//! The OpenAPI paths of the discovery endpoints. Generated clients have a method for each.

use std::sync::Arc;

use api::table::Resource;
use serde_json::{Map, Value, json};

use super::paths::{camel_case_group, capitalized, responses};
use super::{Dialect, document_path};

const RESOURCES: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.APIResourceList";
const GROUP: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.APIGroup";
const GROUPS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.APIGroupList";
const VERSIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.APIVersions";
pub(super) const VERSION_INFO: &str = "io.k8s.apimachinery.pkg.version.Info";

/// Returns the response types. A v3 document covers one group version, and omits the endpoints above it.
pub(super) fn definitions(dialect: Dialect) -> &'static [&'static str] {
    match dialect {
        Dialect::V2 => &[RESOURCES, GROUP, GROUPS, VERSIONS, VERSION_INFO],
        Dialect::V3 => &[RESOURCES],
    }
}

/// Returns whether a definition is a discovery response. Those are kinds of the core group.
pub(super) fn is_kind(definition: &str) -> bool {
    [RESOURCES, GROUP, GROUPS, VERSIONS].contains(&definition)
}

/// Returns the path item of `/version/`.
pub(super) fn version_path(dialect: Dialect) -> Value {
    path_item(dialect, "version", "getCodeVersion", VERSION_INFO)
}

fn path_item(dialect: Dialect, tag: &str, id: &str, response_type: &str) -> Value {
    let responses = responses(dialect, Some(response_type), "get", &[super::paths::JSON]);
    json!({"get": {"tags": [tag], "operationId": id, "responses": responses}})
}

pub(super) fn paths(dialect: Dialect, rows: &[&Arc<Resource>]) -> Map<String, Value> {
    let mut paths = Map::new();
    let mut add = |path: &str, tag: &str, id: &str, response_type: &str| {
        if definitions(dialect).contains(&response_type) {
            paths.insert(format!("/{path}/"), path_item(dialect, tag, id, response_type));
        }
    };
    add("api", "core", "getCoreAPIVersions", VERSIONS);
    add("apis", "apis", "getAPIVersions", GROUPS);
    add("version", "version", "getCodeVersion", VERSION_INFO);
    for row in rows.iter().filter(|row| row.custom.is_none()) {
        let (word, version) = (camel_case_group(row), &row.version);
        let id = format!("get{}{}APIResources", capitalized(&word), capitalized(version));
        add(&document_path(&row.group, version), &format!("{word}_{version}"), &id, RESOURCES);
        if !row.group.is_empty() {
            add(&format!("apis/{}", row.group), &word, &format!("get{}APIGroup", capitalized(&word)), GROUP);
        }
    }
    paths
}

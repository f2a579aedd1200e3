use super::*;

const RELEASE: Release<'_> = Release("v1.36.0");

fn document(group: &str, version: &str) -> Value {
    let bytes = RELEASE.v3(Schemas::builtin(), &Table::builtin(), group, version);
    serde_json::from_slice(&bytes).expect("JSON")
}

/// Every `$ref` of a document.
fn references(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            if let Some(target) = map.get("$ref").and_then(Value::as_str) {
                found.push(target.to_owned());
            }
            map.values().for_each(|v| references(v, found));
        }
        Value::Array(items) => items.iter().for_each(|v| references(v, found)),
        _ => {}
    }
}

#[test]
fn every_reference_of_every_document_leads_somewhere() {
    let table = Table::builtin();
    let check = |document: &Value| {
        let mut found = Vec::new();
        references(document, &mut found);
        assert!(!found.is_empty());
        for target in found {
            let pointer = target.strip_prefix('#').expect("a local reference");
            assert!(document.pointer(pointer).is_some(), "{target}");
        }
    };
    for (group, version) in table.group_versions() {
        check(&document(group, version));
    }
    check(&serde_json::from_slice(&RELEASE.v2(Schemas::builtin(), &table, &[])).expect("JSON"));
    assert!(!RELEASE.v2_protobuf(Schemas::builtin(), &table, &[]).is_empty());
}

#[test]
fn a_small_kind() {
    let document = document("scheduling.k8s.io", "v1");
    // Another crate of the build may make JSON objects keep the order in which they were filled.
    insta::with_settings!({sort_maps => true}, {
        insta::assert_json_snapshot!(document["components"]["schemas"]["io.k8s.api.scheduling.v1.PriorityClass"]);
        insta::assert_json_snapshot!(document["paths"]["/apis/scheduling.k8s.io/v1/priorityclasses/{name}"]["patch"]);
    });
}

#[test]
fn merge_facts_stand_where_clients_look_for_them() {
    let document = document("apps", "v1");
    let pod_spec = &document["components"]["schemas"]["io.k8s.api.core.v1.PodSpec"];
    let volumes = &pod_spec["properties"]["volumes"];
    assert_eq!(volumes["x-kubernetes-patch-strategy"], "merge,retainKeys");
    assert_eq!(volumes["x-kubernetes-patch-merge-key"], "name");
    assert_eq!(volumes["x-kubernetes-list-type"], "map");
    assert_eq!(volumes["x-kubernetes-list-map-keys"], json!(["name"]));
    assert_eq!(volumes["items"]["allOf"][0]["$ref"], "#/components/schemas/io.k8s.api.core.v1.Volume");
}

#[test]
fn the_index_names_each_document_with_its_hash() {
    let index = v3_index([(document_path("", "v1"), "AB"), (document_path("apps", "v1"), "CD")]);
    let index: Value = serde_json::from_slice(&index).expect("JSON");
    assert_eq!(
        index,
        json!({"paths": {
            "api/v1": {"serverRelativeURL": "/openapi/v3/api/v1?hash=AB"},
            "apis/apps/v1": {"serverRelativeURL": "/openapi/v3/apis/apps/v1?hash=CD"}}})
    );
    assert_eq!(hash(b"").len(), 128);
}

#[test]
fn what_can_be_done_and_what_comes_back() {
    let document = document("", "v1");
    let operation = |path: &str, method: &str| document["paths"][path][method].clone();
    let watch = operation("/api/v1/watch/namespaces/{namespace}/pods/{name}", "get");
    assert_eq!(
        (&watch["operationId"], &watch["x-kubernetes-action"]),
        (&json!("watchCoreV1NamespacedPod"), &json!("watch"))
    );
    let all = operation("/api/v1/watch/pods", "get");
    assert_eq!(all["operationId"], "watchCoreV1PodListForAllNamespaces");
    assert_eq!(operation("/api/v1/watch/nodes", "get")["operationId"], "watchCoreV1NodeList");
    let codes = |path: &str, method: &str| {
        let responses = operation(path, method)["responses"].as_object().cloned().unwrap_or_default();
        responses.keys().cloned().collect::<std::collections::BTreeSet<_>>()
    };
    let expected = |codes: &[&str]| codes.iter().map(ToString::to_string).collect();
    assert_eq!(codes("/api/v1/nodes", "post"), expected(&["200", "201", "202", "401"]));
    assert_eq!(codes("/api/v1/nodes/{name}", "delete"), expected(&["200", "202", "401"]));
}

#[test]
fn what_generated_clients_go_by() {
    let check = |group: &str, path: &str, method: &str, id: &str| {
        assert_eq!(document(group, "v1")["paths"][path][method]["operationId"], id);
    };
    check("", "/api/v1/namespaces/{namespace}/pods", "delete", "deleteCoreV1CollectionNamespacedPod");
    check("", "/api/v1/nodes/{name}/proxy/{path}", "head", "connectCoreV1HeadNodeProxyWithPath");
    check("apps", "/apis/apps/v1/", "get", "getAppsV1APIResources");
    let rbac = "rbac.authorization.k8s.io";
    check(rbac, &format!("/apis/{rbac}/v1/clusterroles"), "get", "listRbacAuthorizationV1ClusterRole");
    let schemas = &document("", "v1")["components"]["schemas"];
    assert_eq!(schemas["io.k8s.api.core.v1.ContainerPort"]["properties"]["protocol"]["default"], "TCP");
    assert_eq!(schemas["io.k8s.api.core.v1.SecretKeySelector"]["required"], json!(["key"]));
}

#[test]
fn parameters_and_list_items_have_descriptions() {
    let document = document("", "v1");
    for (path, item) in document["paths"].as_object().expect("paths") {
        let owners = item.as_object().expect("a path item").values().chain([item]);
        for parameter in owners.filter_map(|owner| owner["parameters"].as_array()).flatten() {
            assert!(parameter["description"].is_string(), "{path}: {parameter}");
        }
    }
    // Upstream's test/cmd searches for these phrases.
    let text = document.to_string();
    for phrase in ["list of returned", "List of services", "Watch for changes to the described resources"] {
        assert!(text.contains(phrase), "{phrase}");
    }
}
